"""Every regular expression of the product takes linear time (G8): matching holds the GIL."""

from __future__ import annotations

import re

import pytest

from tests.fuzz.pumping import expressions, slow_input

pytestmark = pytest.mark.slow


def test_no_expression_takes_super_linear_time() -> None:
    found = expressions()
    assert len(found) > 50, "the search for expressions is broken"
    slow = {one.location: slow_input(one.pattern, scans=one.scans) for one in found}
    assert {location: text for location, text in slow.items() if text} == {}


@pytest.mark.parametrize(
    ("pattern", "scans"),
    [
        (r"(a+)+b", False),
        (r'\s*[A-Z]+\s*=\s*(?:"[^"]*"|(?:[^",\\]|\\.)*)\s*(?:,|$)', False),
        (r"x[0-9a-f]*[0-9]*y", False),
        (r"\s+$", True),
        (r"eyJ[\w-]{8,}\.", True),
    ],
)
def test_a_backtracking_expression_is_detected(pattern: str, scans: bool) -> None:
    assert slow_input(re.compile(pattern), scans=scans)
