"""G1, G2: whatever order events come in, the pool is one machine that loses nothing."""

from __future__ import annotations

import os
import re
import subprocess
import sys

import pytest

from tests.support.running_pool import ROOT

pytestmark = pytest.mark.timeout(3000)
SCHEDULES = {"quick": 100, "default": 300, "full": 10_000}
"""A fixed number, so that a seed means the same schedules on every machine. 1,000 take about a minute."""


def simulate(*arguments: str) -> subprocess.CompletedProcess[str]:
    return subprocess.run(
        [sys.executable, "-m", "tests.simulation", *arguments],
        cwd=ROOT,
        env={**os.environ, "PYTHONHASHSEED": "0"},
        capture_output=True,
        text=True,
        check=False,
    )


def test_no_schedule_breaks_a_guarantee(request: pytest.FixtureRequest, seed: int, full: bool) -> None:
    """G1, G2, G7: linearizable, no acknowledged write lost, one chain, no answer without a lease.

    The seeds that once failed come first.
    """
    size = "full" if full else "quick" if request.config.getoption("--quick") else "default"
    done = simulate("--replay", "--seed", str(seed), "--schedules", str(SCHEDULES[size]))
    print(done.stdout)
    assert done.returncode == 0, f"{done.stdout}{done.stderr[-4000:]}"
    signed = re.search(r"(\d+) sign ok", done.stdout)
    assert signed and int(signed[1]) > 100, "the partitions hardly served: nothing was proved"


def test_a_seed_repeats_its_schedule() -> None:
    """Else no failure could be looked into."""
    first, second = (simulate("--seed", "7", "--schedules", "3", "--trace") for _ in range(2))
    assert first.returncode == second.returncode == 0, first.stderr[-4000:]
    events = [re.findall(r"^ +\d+\.\d{4} .*", run.stdout, re.MULTILINE) for run in (first, second)]
    assert len(events[0]) > 50
    assert events[0] == events[1]
