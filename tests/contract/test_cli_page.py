"""docs/reference/cli.md matches the commands of mhsm."""

from __future__ import annotations

import runpy

from tests.support.running_pool import ROOT


def test_the_cli_reference_is_up_to_date() -> None:
    script = runpy.run_path(str(ROOT / "scripts/generators/generate-cli-reference"))
    page = script["TARGET"].read_text(encoding="utf-8")
    assert page.splitlines() == script["render"]().splitlines(), (
        "docs/reference/cli.md is out of date: run scripts/generate cli-reference"
    )
