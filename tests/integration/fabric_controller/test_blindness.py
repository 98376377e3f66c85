"""G3, G5: a real pool's controller has no secret in its memory, its files or the messages it receives.

``./scripts/prove-blind`` runs the whole proof; this module runs a short version and the script itself.
"""

from __future__ import annotations

import json
import subprocess
import sys
from pathlib import Path

import pytest

from tests.blindness.proof import Proof
from tests.support.running_pool import ROOT

pytestmark = [pytest.mark.pool, pytest.mark.slow, pytest.mark.timeout(900)]


@pytest.mark.full
def test_the_controller_sees_no_secret_in_a_short_run(tmp_path: Path) -> None:
    """G3, G5: drains, a failover, a restart and kills; mutants are caught by this test."""
    result = Proof(tmp_path / "proof", print).short()
    findings = [*result.problems, *result.described_hits()]
    # Joined into a string: pytest truncates lists, and the proof reads from it what caught a mutant.
    assert not findings, "\n".join(["", *findings])


@pytest.mark.soak
def test_the_blindness_proof_script_passes() -> None:
    """G3, G5: with its positive control and its five mutants."""
    completed = subprocess.run(
        [sys.executable, "-m", "tests.blindness", "--quick", "--json"],
        cwd=ROOT,
        capture_output=True,
        text=True,
        timeout=880,
        check=False,
    )
    assert completed.returncode == 0, completed.stdout + completed.stderr
    summary = json.loads(completed.stdout.splitlines()[-1])
    assert (summary["ok"], summary["hits"]) == (True, 0)
    assert (summary["mutants_caught"], summary["mutants"]) == (5, 5)
    assert summary["positive_control_hits"] > 1000
    assert summary["not_seen"], "what leaks through an allowed number is not seen: the page says so"
    assert sum(kind["secrets"] for kind in summary["by_kind"].values()) == summary["secrets"]
    assert summary["tested"]["distribution_measurement"]
