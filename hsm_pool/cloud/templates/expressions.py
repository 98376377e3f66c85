"""Evaluates the expressions in a template's values."""

from __future__ import annotations

from collections.abc import Callable, Mapping, Sequence
from typing import Any

from hsm_pool import limits
from hsm_pool.cloud.templates import placeholders, propagation
from hsm_pool.cloud.templates.budget import TOO_DEEP, Budget
from hsm_pool.cloud.templates.errors import TemplateError
from hsm_pool.cloud.templates.functions import FUNCTIONS
from hsm_pool.cloud.templates.signatures import Function
from hsm_pool.cloud.templates.syntax import FunctionCall, Index, Node, is_expression, parse
from hsm_pool.cloud.templates.type_checks import join
from hsm_pool.cloud.templates.values import Placeholder, field, is_secure, kind

_MISSING = object()
_PARSING_STEPS = 8
"""The cost of parsing a call, an argument or an index."""
_Variables = Mapping[str, Any]


def evaluate(value: Any, functions: Mapping[str, Function], budget: Budget, place: str = "") -> Any:
    """Return a JSON value with each expression, also in field names, replaced by its result.

    Args:
        value: A part of a template. ``copy`` fields have no special meaning here.
        functions: Additional functions by lower-case name, or ``namespace.name``. They may call ``evaluate``,
            and their own exceptions pass through. A ``__missing__`` method can supply ``list*``.
        budget: Shared by all evaluations of a deployment.
        place: The path of ``value`` in the template, for errors.

    Raises:
        TemplateError: An expression is invalid or exceeds a limit.
    """
    try:
        result = _Evaluator(functions, budget).value(value, place)
        budget.scan(result)
    except RecursionError:  # the additional functions can add any number of frames to each level
        raise TemplateError(TOO_DEEP, place) from None
    except TemplateError as error:
        error.place = error.place or place
        raise
    return result


class _Evaluator:
    def __init__(self, functions: Mapping[str, Function], budget: Budget) -> None:
        self._functions = functions
        self._budget = budget

    def value(self, value: Any, place: str) -> Any:
        self._budget.spend()
        if isinstance(value, list):
            return [self.value(item, f"{place}[{index}]") for index, item in enumerate(value)]
        if isinstance(value, dict):
            return self._object(value, place)
        if not isinstance(value, str) or is_secure(value):  # an error could quote a part of an expression
            return value
        if not is_expression(value):
            return value[1:] if value.startswith("[[") and value.endswith("]") else value
        try:
            if value not in self._budget.parsed:
                self._budget.parsed[value] = parse(value)
                self._budget.spend(_PARSING_STEPS * sum(map(value.count, "(,.[")))
            return self._node(self._budget.parsed[value], {})
        except TemplateError as error:
            error.place = error.place or place
            raise

    def _object(self, fields: dict[str, Any], place: str) -> dict[str, Any]:
        result = {}
        for key, item in fields.items():
            inner = join(place, key)
            name = self.value(key, inner) if key.startswith("[") else key
            if not isinstance(name, str):
                raise TemplateError(f"a field name must be a string, got {kind(name)}", inner)
            if name in result:
                raise TemplateError("field names must be unique", inner)
            result[name] = self.value(item, inner)
        return result

    def _node(self, node: Node, variables: _Variables) -> Any:
        budget = self._budget
        budget.spend()
        if not isinstance(node, FunctionCall | Index):
            return node
        budget.depth += 1
        try:
            if budget.depth > limits.TEMPLATE_EXPRESSION_DEPTH_MAX:
                raise TemplateError(TOO_DEEP)
            return (
                self._call(node, variables)
                if isinstance(node, FunctionCall)
                else self._index(node, variables)
            )
        finally:
            budget.depth -= 1

    def _index(self, node: Index, variables: _Variables) -> Any:
        target, key = self._node(node.target, variables), self._node(node.key, variables)
        if isinstance(target, Placeholder) or isinstance(key, Placeholder):
            self._budget.scan([target, key])
            return placeholders.select(target, key)
        if isinstance(target, list) and kind(key) == "int":
            if missing := placeholders.for_missing(target, key):
                return missing
            if not 0 <= key < len(target):
                raise TemplateError(f"the index is out of bounds for an array of length {len(target)}")
            return target[key]
        # A computed key could be secret.
        name = (
            f"property '{node.key[:100]}'" if isinstance(node.key, str) else "the computed property or index"
        )
        if not (isinstance(target, dict) and isinstance(key, str)):
            raise TemplateError(f"{name} cannot be read from a value of type {kind(target)}")
        self._budget.lookup(target, key)
        if (found := field(target, key, _MISSING)) is _MISSING:
            if missing := placeholders.for_missing(target, key):
                return missing
            raise TemplateError(f"{name} does not exist")
        return found

    def _call(self, node: FunctionCall, variables: _Variables) -> Any:
        name = self._lower(node.name)
        if name in ("if", "and", "or"):
            return self._conditional(name, node.arguments, variables)
        if name == "lambda":
            raise TemplateError("function 'lambda' must be an argument of a function such as 'map'")
        if name == "lambdavariables":
            match [self._node(argument, variables) for argument in node.arguments]:
                case [str(variable)] if self._lower(variable) in variables:
                    return variables[variable.lower()]
            raise TemplateError("function 'lambdaVariables': the argument must name a lambda's parameter")
        try:
            function = FUNCTIONS.get(name) or self._functions[name]
        except KeyError:
            raise TemplateError(f"function '{node.name[:100]}' is unknown or not allowed here") from None
        arguments = [
            self._lambda(argument, variables)
            if isinstance(argument, FunctionCall) and self._lower(argument.name) == "lambda"
            else self._node(argument, variables)
            for argument in node.arguments
        ]
        return propagation.call(function, node.name, arguments, self._budget)

    def _lower(self, name: str) -> str:
        if len(name) > 64:
            self._budget.scan(name)
        return name.lower()

    def _conditional(self, name: str, arguments: Sequence[Node], variables: _Variables) -> Any:
        """Evaluate ``if``, ``and`` or ``or``, and only the arguments that decide the result."""
        if len(arguments) < 2 or (name == "if" and len(arguments) != 3):
            count = "3" if name == "if" else "at least 2"
            raise TemplateError(f"function '{name}': the number of arguments must be {count}")
        guessed: list[Placeholder] = []
        for position, argument in enumerate(arguments, 1):
            condition = self._after(guessed, argument, variables)
            if isinstance(condition, Placeholder):
                guessed.append(condition)
            elif not isinstance(condition, bool):
                problem = f"argument {position} must be of type bool, got {kind(condition)}"
                raise TemplateError(f"function '{name}': {problem}")
            if name == "if":
                branch = arguments[1 if placeholders.guess_as(condition, "bool") else 2]
                result = self._after(guessed, branch, variables)
                break
            if condition is (name == "or"):  # it decides the result, whatever the placeholders are
                return condition
        else:
            result = (any if name == "or" else all)(placeholders.guess_as(item, "bool") for item in guessed)
        if not guessed:
            return result
        self._budget.scan(result)
        return placeholders.derive(result, placeholders.origins_of(guessed))

    def _after(self, guessed: list[Placeholder], node: Node, variables: _Variables) -> Any:
        """Evaluate an argument. After a guessed condition it may fail, because Azure might not reach it."""
        try:
            return self._node(node, variables)
        except TemplateError:
            if not guessed:
                raise
            return placeholders.opaque(*placeholders.origins_of(guessed))

    def _lambda(self, node: FunctionCall, variables: _Variables) -> Callable[..., Any]:
        self._budget.spend(len(node.arguments))
        names = [self._lower(name) for name in node.arguments[:-1] if isinstance(name, str)]
        if not names or len(names) != len(node.arguments) - 1:
            raise TemplateError("function 'lambda': the arguments must be parameter names and an expression")

        def run(*arguments: Any) -> Any:
            if len(names) > len(arguments):
                raise TemplateError(
                    f"function 'lambda': at most {len(arguments)} parameters are allowed here"
                )
            return self._node(node.arguments[-1], {**variables, **dict(zip(names, arguments, strict=False))})

        return run
