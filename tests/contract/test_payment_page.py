"""docs/reference/payment-commands.md matches the table of host commands."""

from __future__ import annotations

import runpy

from tests.support.running_pool import ROOT


def test_the_host_command_reference_is_up_to_date() -> None:
    script = runpy.run_path(str(ROOT / "scripts/generators/generate-payment-reference"))
    assert script["TARGET"].read_text().splitlines() == script["render"]().splitlines(), (
        "docs/reference/payment-commands.md is out of date: run scripts/generate payment-reference"
    )
