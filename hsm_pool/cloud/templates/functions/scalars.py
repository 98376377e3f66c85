"""Numeric, logical and comparison functions."""

from __future__ import annotations

import functools
import math
import operator
import re
from collections.abc import Callable
from typing import Any, NoReturn

from hsm_pool.cloud.templates.budget import Budget
from hsm_pool.cloud.templates.functions import text
from hsm_pool.cloud.templates.signatures import ArgumentError, Function, check_items
from hsm_pool.cloud.templates.values import identity, redact

_INTEGER = re.compile(r"[-+]?[0-9]{1,64}")


def _divide(dividend: int, divisor: int) -> int:
    """Round towards zero."""
    if not divisor:
        raise ArgumentError("the divisor must not be zero")
    return abs(dividend) // abs(divisor) * (1 if (dividend < 0) == (divisor < 0) else -1)


def _int(value: str | int) -> int:
    if not _INTEGER.fullmatch(digits := str(value).strip()):
        raise ArgumentError("the argument must be an integer")
    return int(digits)


def _float(value: str | float) -> float:
    try:
        number = float(value)
    except ValueError:
        number = math.nan
    if not math.isfinite(number) or "_" in str(value):
        raise ArgumentError("the argument must be a finite number")
    return number


def _bool(value: str | int) -> bool:
    if isinstance(value, int):
        return bool(value)
    if (word := value.strip().lower()) not in ("true", "false"):
        raise ArgumentError("a string must be 'true' or 'false'")
    return word == "true"


def _extreme(choose: Callable[[Any], Any], *arguments: Any) -> Any:
    numbers = arguments[0] if len(arguments) == 1 and isinstance(arguments[0], list) else arguments
    check_items(numbers, "int|float")
    if not numbers:
        raise ArgumentError("the array must not be empty")
    return choose(numbers)


def _comparison(compare: Callable[[Any, Any], bool]) -> Function:
    def run(budget: Budget, left: Any, right: Any) -> bool:
        if isinstance(left, str) != isinstance(right, str):
            raise ArgumentError("the arguments must be two numbers or two strings")
        budget.spend(len(f"{left}{right}") // 12)
        return compare(
            *(text.collation_key(value) if isinstance(value, str) else value for value in (left, right))
        )

    return Function(run, "int|float|string int|float|string", budgeted=True)


def _fail(message: str) -> NoReturn:
    raise ArgumentError(redact(message)[:1000])


FUNCTIONS = {
    "add": Function(operator.add, "int int"),
    "sub": Function(operator.sub, "int int"),
    "mul": Function(operator.mul, "int int"),
    "div": Function(_divide, "int int"),
    "mod": Function(lambda dividend, divisor: dividend - divisor * _divide(dividend, divisor), "int int"),
    "int": Function(_int, "string|int"),
    "float": Function(_float, "string|int|float"),
    "min": Function(functools.partial(_extreme, min), "array|int|float int|float*"),
    "max": Function(functools.partial(_extreme, max), "array|int|float int|float*"),
    "bool": Function(_bool, "string|int|bool"),
    "true": Function(lambda: True),
    "false": Function(lambda: False),
    "null": Function(lambda: None),
    "not": Function(operator.not_, "bool"),
    "equals": Function(lambda left, right: identity(left) == identity(right), "any any", derives=False),
    "less": _comparison(operator.lt),
    "lessOrEquals": _comparison(operator.le),
    "greater": _comparison(operator.gt),
    "greaterOrEquals": _comparison(operator.ge),
    "fail": Function(_fail, "string"),
}
