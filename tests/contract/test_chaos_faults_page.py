"""The manual lists every fault and event of mhsm chaos."""

import runpy

from tests.support.running_pool import ROOT


def test_the_page_is_up_to_date():
    script = runpy.run_path(str(ROOT / "scripts/generators/generate-chaos-faults"))
    assert script["PAGE"].read_text() == script["page"](), "run scripts/generate chaos-faults"
