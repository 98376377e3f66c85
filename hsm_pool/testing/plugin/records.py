"""Copies a dataclass instance to a process that cannot import its class."""

from __future__ import annotations

import dataclasses
from functools import cache
from typing import Any, Final

_CLASS: Final = "_class"


def describe(record: Any) -> dict[str, Any]:
    """Return the values of the fields and properties, and the definition of the class."""
    members = {name: getattr(record, name) for name in dir(record) if not name.startswith("_")}
    attributes = {name: member for name, member in members.items() if not callable(member)}
    fields = tuple((field.name, field.repr, field.compare) for field in dataclasses.fields(record))
    return {**attributes, _CLASS: (type(record).__name__, record.__dataclass_params__.frozen, fields)}


def rebuild(description: dict[str, Any]) -> Any:
    """Return an object that compares, hashes and prints like the original."""
    attributes = dict(description)
    record: Any = object.__new__(_create_class(*attributes.pop(_CLASS)))
    vars(record).update(attributes)
    return record


@cache  # only instances of the same class are equal
def _create_class(name: str, frozen: bool, fields: tuple[tuple[str, bool, bool], ...]) -> type:
    return dataclasses.make_dataclass(
        name,
        [(field, Any, dataclasses.field(repr=shown, compare=compared)) for field, shown, compared in fields],
        frozen=frozen,
        namespace={"__reduce__": lambda record: (rebuild, (describe(record),))},  # pickle cannot import it
    )
