"""docs/reference/compatibility-rules.md describes the current rules."""

from __future__ import annotations

import runpy

from tests.support.running_pool import ROOT


def test_the_page_matches_the_rules() -> None:
    script = runpy.run_path(str(ROOT / "scripts/generators/generate-compatibility-page"))
    assert script["PAGE"].read_text() == script["page"](), "run scripts/generate compatibility-page"
