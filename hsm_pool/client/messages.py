"""Builds protobuf messages from callers' arguments, with errors that name the invalid field."""

from __future__ import annotations

import functools
import inspect
import uuid
from collections.abc import Callable
from typing import Any, NoReturn, ParamSpec, TypeVar, cast

from google.protobuf.message import Message

from hsm_pool.errors import InvalidField

P = ParamSpec("P")
R = TypeVar("R")
M = TypeVar("M", bound=Message)


def message(kind: type[M], **fields: Any) -> M:
    """Build a protobuf message of type ``kind`` from ``fields``. Fields whose value is None are left unset.

    Raises:
        InvalidField: A value has the wrong type or is out of range. The error names the field but never the
            value, because the value may be key material, which must stay secret (guarantee G3).
    """
    try:
        return kind(**fields)
    except (TypeError, ValueError):
        # protobuf's own error message does not name the field.
        for name, value in fields.items():
            try:
                kind(**{name: value})
            except (TypeError, ValueError):
                text = f"{name} in {kind.DESCRIPTOR.name} has the wrong type or is out of range"
                raise InvalidField(text, field=name) from None
        raise InvalidField(f"a field of {kind.DESCRIPTOR.name} has the wrong type") from None


def request_id_or_new(request_id: str | None) -> str:
    return request_id or str(uuid.uuid4())


def named_fields(function: Callable[P, R]) -> Callable[P, R]:
    """Make an unknown keyword argument raise InvalidField, which lists the valid ones, instead of TypeError.

    A coroutine function raises the error when it is awaited, like its other errors.
    """
    known = inspect.signature(function).parameters

    def reject(name: str, arguments: tuple[Any, ...], fields: dict[str, Any]) -> NoReturn:
        # A missing or extra positional argument takes precedence, and is a TypeError.
        positional = [item for item in known.values() if item.kind is not item.KEYWORD_ONLY]
        named = {item.name: fields[item.name] for item in positional if item.name in fields}
        inspect.Signature(positional).bind(*arguments, **named)
        valid = ", ".join(field for field in known if field != "self")
        raise InvalidField(f"{function.__name__} has no field {name}; it has {valid}", field=name)

    @functools.wraps(function)
    def checked(*arguments: P.args, **fields: P.kwargs) -> Any:
        for name in fields:
            if name not in known:
                reject(name, arguments, fields)
        return function(*arguments, **fields)

    if not inspect.iscoroutinefunction(function):
        return checked

    @functools.wraps(function)
    async def awaited(*arguments: P.args, **fields: P.kwargs) -> Any:
        return await checked(*arguments, **fields)

    return cast("Callable[P, R]", awaited)
