"""Builds protobuf messages from callers' arguments, with errors that name the invalid field."""

from __future__ import annotations

import functools
import inspect
import uuid
from collections.abc import Callable
from typing import Any, ParamSpec, TypeVar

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


def named_fields(build: Callable[P, R]) -> Callable[P, R]:
    """Decorate a call builder so that an unknown keyword argument raises InvalidField.

    Client methods pass their keyword arguments on to a call builder. Without this check, an unknown keyword
    would raise a TypeError that names the internal builder function instead of listing the valid fields.

    Raises:
        InvalidField: A keyword is unknown; the message lists the valid ones.
    """
    known = inspect.signature(build).parameters

    @functools.wraps(build)
    def checked(*arguments: P.args, **fields: P.kwargs) -> R:
        for name in fields:
            if name not in known:
                text = f"{build.__name__} has no field {name}; it has {', '.join(known)}"
                raise InvalidField(text, field=name)
        return build(*arguments, **fields)

    return checked
