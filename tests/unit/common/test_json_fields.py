"""Type errors name the field, the expected type and the received type, but never the value."""

from __future__ import annotations

import pytest

from hsm_pool.common.json_fields import JsonFields
from hsm_pool.errors import InvalidField


@pytest.mark.parametrize(
    ("value", "kind", "expected"),
    [
        (5, str, "a string, got a number"),
        (True, int, "an integer, got a boolean"),
        (1.5, int, "an integer, got a floating-point number"),
        ("hunter2", bool, "true or false, got a string"),
        (["hunter2"], dict, "an object, got an array"),
        ({"a": "hunter2"}, list, "an array, got an object"),
    ],
)
def test_type_error_names_both_types(value: object, kind: type, expected: str) -> None:
    with pytest.raises(InvalidField) as raised:
        JsonFields({"env": value}, "tags").find("env", kind)
    assert raised.value.message == f"tags.env must be {expected}"
