"""Every way to call a client method of 1.3 sends the same requests, and has the same result or error."""

from __future__ import annotations

import json
from collections.abc import Callable
from pathlib import Path

import pytest

from tests.upgrade.released import CURRENT, VERSION_1_3, Program

pytestmark = pytest.mark.slow

SCRIPT = str(Path(__file__).with_name("call_forms.py"))
ADDED_FIELDS = ("response_latency",)
"""The error for an unknown keyword lists a method's fields, including those that 1.3 did not have."""


def test_every_call_form_has_the_same_outcome(program_of: Callable[..., Program]) -> None:
    old = json.loads(program_of(VERSION_1_3, compiled=False).python(SCRIPT, given="null"))
    new = json.loads(CURRENT.python(SCRIPT, given=json.dumps(old["methods"])))
    assert old["source"] != new["source"]
    assert len(old["methods"]) == 111
    for form, outcome in old["outcomes"].items():
        if form.endswith((": required", " is valid")):
            assert outcome[-1].startswith(("returns", "raises VersionsDiffer")), form
        found = new["outcomes"][form]
        for field in ADDED_FIELDS:
            found = [line.replace(f" {field},", "") for line in found]
        assert found == outcome, form
