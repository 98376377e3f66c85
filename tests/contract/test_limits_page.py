"""The manual states the values of ``hsm_pool/limits.py``. ``documented_limits.py`` says where."""

from __future__ import annotations

import inspect
import re

import pytest

from hsm_pool import limits
from tests.contract import documented_limits
from tests.contract.documented_limits import INTERNAL, PAGES
from tests.support.running_pool import ROOT

SIZES = {"KiB": 2**10, "MiB": 2**20, "GiB": 2**30, "TiB": 2**40, "MB": 10**6}
TIMES = {"ms": 0.001, "minute": 60, "minutes": 60, "hour": 3600, "hours": 3600}
UNITS = {**SIZES, **TIMES, "%": 0.01}
FIGURE = re.compile(r"\b(\d+(?:,\d{3})*(?:\.\d+)?)\b(?: ([A-Za-z%]+))?")


def figures(text: str) -> list[float]:
    """Return the numbers in a text, with sizes in bytes and times in seconds. Days stay days."""
    found = FIGURE.findall(text)
    return [round(float(number.replace(",", "")) * UNITS.get(unit, 1), 6) for number, unit in found]


@pytest.mark.parametrize("page", PAGES)
def test_a_page_has_the_values_of_the_limits(page: str) -> None:
    text = " ".join((ROOT / "docs" / page).read_text().split())
    stated = {}
    for label, values in PAGES[page].items():
        assert text.count(label) == 1, f"{label!r} must occur once in {page}"
        stated[label] = figures(text.partition(label)[2])[: len(values)]
    assert stated == PAGES[page]


def test_every_limit_is_either_documented_or_internal() -> None:
    defined = {name for name in vars(limits) if name.isupper()}
    documented = set(re.findall(r"\blimits\.([A-Z]\w*)", inspect.getsource(documented_limits)))
    internal = set(" ".join(INTERNAL.values()).split())
    assert defined - documented == internal, "list each limit in PAGES or INTERNAL of documented_limits.py"
