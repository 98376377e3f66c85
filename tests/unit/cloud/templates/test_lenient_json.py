"""The reader of template files and of az's request bodies."""

from __future__ import annotations

import json

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from hsm_pool import limits
from hsm_pool.cloud.templates.errors import TemplateError
from hsm_pool.cloud.templates.lenient_json import loads


@pytest.mark.parametrize(
    ("text", "value"),
    [
        ('{"mode": "a", template: {"b": true}}', {"mode": "a", "template": {"b": True}}),
        ('// a "\r\n{"a": /* \' * */ "https://b/*c*/"} // d', {"a": "https://b/*c*/"}),
        ("{$a /* b */ : [1e2/**/, null // c\n, /* d */ ], }", {"$a": [100.0, None]}),
        ("""{'a': 'it\\'s "b" \\\\', "c": "\\'"}""", {"a": 'it\'s "b" \\', "c": "'"}),
        ('["two\r\n\tlines"]', ["two\r\n\tlines"]),
        ('\ufeff["\\ud83d\\udd11"]', ["🔑"]),
    ],
)
@pytest.mark.parametrize("encoding", ["utf-8", "utf-16"])
def test_lenient_forms(text: str, value: object, encoding: str) -> None:
    assert loads(text) == loads(text.encode(encoding)) == value


@pytest.mark.parametrize(
    ("source", "message"),
    [
        ('/* a\nb */ {\n"a": hunter2}', "invalid JSON in line 3: Expecting value"),
        ("[1] /* a", "invalid JSON in line 1"),
        ("[1/**/2]", "invalid JSON in line 1"),
        ("['a]", "invalid JSON in line 1"),
        ("", "invalid JSON in line 1"),
        ("[NaN]", "a number must be finite"),
        ("[1e999]", "a number must be finite"),
        ("9223372036854775808", "an integer must fit in 64 bits"),
        (b'"\xe9"', "valid Unicode"),
        ('"\\ud800"', "valid Unicode"),
        pytest.param("[" * 100_000, "nested more than", id="deep"),
    ],
)
def test_an_error_has_the_cause_but_no_text(source: str | bytes, message: str) -> None:
    with pytest.raises(TemplateError, match=message) as caught:
        loads(source, "main.json")
    assert (caught.value.place, "hunter2" in str(caught.value)) == ("main.json", False)


def test_the_depth_limit() -> None:
    deepest = "[" * limits.TEMPLATE_JSON_DEPTH_MAX + "]" * limits.TEMPLATE_JSON_DEPTH_MAX
    assert loads(deepest) == json.loads(deepest)
    with pytest.raises(TemplateError, match="nested more than"):
        loads(f"[{deepest}]")


_TEXT = st.text("a'\"\\/*,:]}\n é", max_size=8)


@settings(max_examples=40)
@given(st.dictionaries(_TEXT, st.lists(_TEXT | st.booleans() | st.integers(-9, 9), max_size=3), max_size=3))
def test_comments_between_tokens_change_nothing(value: dict[str, object]) -> None:
    assert loads(json.dumps(value, separators=("/*'*/, //\"\n", "/**/:")) + "//") == value
