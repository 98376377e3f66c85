"""Each code of a finding is documented, and a state of the scripted operator's test shows it."""

from __future__ import annotations

import re

import pytest

from hsm_pool.status.findings import Code, Effect, Manual
from tests.support.running_pool import ROOT


def test_the_guide_has_one_section_for_each_code_in_their_order():
    guide = (ROOT / "docs/guides/operating/trouble.md").read_text()
    assert re.findall(r"(?m)^## ([A-Z_]+)$", guide) == list(Code)


def test_the_reference_names_each_effect_and_manual_step():
    reference = (ROOT / "docs/reference/status.md").read_text()
    assert [name for name in (*Effect, *Manual) if f"`{name}`" not in reference] == []


@pytest.mark.slow
def test_each_code_has_a_state():
    from tests.integration.status.states import STATES

    assert {code for state in STATES.values() for code in state.codes.split()} == set(Code)
