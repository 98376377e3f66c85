"""Limits on the structure of a request (guarantee G8, bounded input).

A size limit alone is not enough. A 2 MB request can hold 700,000 empty objects, and code that inspects each
object before checking their number would run for seconds. These limits are therefore checked before any other
validation. They are higher than the limits of any individual operation.
"""

from __future__ import annotations

from collections.abc import Callable
from typing import Any, Final

from hsm_pool.errors import InvalidField

ITEMS_MAX: Final = 4096
"""The maximum number of items in one list, or fields in one object. The longest valid list is a vault's 1,024
access policies.
"""
VALUES_MAX: Final = 100_000
"""The maximum number of values in a whole request. A vault with 1,024 access policies that grant every
permission has about 70,000.
"""
DEPTH_MAX: Final = 64
"""The maximum nesting depth of JSON arrays and objects. Parts of a request are stored and later returned in
responses, so this must stay below the 254 levels that orjson can serialize.
"""


def load_json(data: bytes, parse: Callable[[bytes], Any], field: str) -> Any:
    """Parse JSON by calling ``parse(data)``, and enforce the limits on its depth and number of values.

    Raises:
        InvalidField: The document exceeds a limit. Errors from ``parse`` pass through.
    """
    if len(data) <= 2 * DEPTH_MAX:  # too short to exceed a limit
        return parse(data)
    # Upper bounds, since these characters can also occur in strings; no accepted string is that long.
    containers, commas = data.count(b"[") + data.count(b"{"), data.count(b",")
    if containers + commas > VALUES_MAX:
        raise too_many_values(field)
    value = parse(data)
    if containers > DEPTH_MAX or commas >= ITEMS_MAX:
        _check_structure(value, field)
    return value


def too_many_items(field: str) -> InvalidField:
    return InvalidField(f"a list or object must have at most {ITEMS_MAX} entries", field=field)


def too_many_values(field: str) -> InvalidField:
    return InvalidField(f"a request must have at most {VALUES_MAX} values", field=field)


def _check_structure(value: Any, field: str) -> None:
    level = [value]
    for _ in range(DEPTH_MAX + 1):
        containers = [container for container in level if isinstance(container, (dict, list))]
        if not containers:
            return
        if any(len(container) > ITEMS_MAX for container in containers):
            raise too_many_items(field)
        level = [
            item
            for container in containers
            for item in (container.values() if isinstance(container, dict) else container)
        ]
    raise InvalidField(f"JSON must be nested at most {DEPTH_MAX} levels deep", field=field)
