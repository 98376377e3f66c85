"""docs/reference/policy-rules.md matches the table of definitions."""

from __future__ import annotations

import runpy

from tests.support.running_pool import ROOT


def test_the_policy_reference_is_up_to_date() -> None:
    script = runpy.run_path(str(ROOT / "scripts/generators/generate-policy-reference"))
    assert script["TARGET"].read_text().splitlines() == script["render"]().splitlines(), (
        "docs/reference/policy-rules.md is out of date: run scripts/generate policy-reference"
    )
