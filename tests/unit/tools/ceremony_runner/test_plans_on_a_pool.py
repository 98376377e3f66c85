"""The bundled plans, run from the first step to the last on a real pool (G4)."""

from __future__ import annotations

import json
from collections.abc import Callable
from pathlib import Path

import pytest

from hsm_pool.cli.security_domain.ceremony_commands import PLANS
from hsm_pool.tools.ceremony_runner.plan import read_plan
from tests.support.running_pool import RunningPool, mhsm
from tests.unit.tools.ceremony_runner.helpers import ceremony

pytestmark = [pytest.mark.pool, pytest.mark.slow]


def test_a_pools_life_cycle_runs_from_the_bundled_plans(
    make_pool: Callable[..., RunningPool], tmp_path: Path, full: bool
) -> None:
    """Runs the activation plan. With --full, runs every plan and aborts one ceremony after it has begun."""
    pool = make_pool(attended=True)
    at = ("--data-dir", str(pool.directory))
    mhsm("officers", "create", "--output-dir", str(tmp_path / "officers"))

    def hold(name: str) -> None:
        """Hold a ceremony with the plan's own defaults."""
        steps = len(read_plan(PLANS / f"{name}.yaml").steps)
        (tmp_path / "answers.json").write_text(json.dumps({"confirm": ["continue"] * steps}))
        output = ("--output", f"{name}-transcript.json")
        held = ceremony("run", name, *output, *at, "--answers", "answers.json", cwd=tmp_path)
        assert held.returncode == 0, held.stderr
        ca = str(pool.directory / "pki" / "client-ca.crt")
        verified = ceremony("verify", f"{name}-transcript.json", "--ca-file", ca, "--json", cwd=tmp_path)
        assert json.loads(verified.stdout)["steps_done"] == steps

    hold("activation")
    pool.await_states(["SERVING"] * 3)
    if not full:
        return
    mhsm("officers", "create", "--output-dir", str(tmp_path / "new"))
    # Aborted after it began: the output names the pool's ceremony and the correct command to end it.
    (tmp_path / "answers.json").write_text(json.dumps({"confirm": ["continue"] * 4 + ["abort"]}))
    broken = ("ceremony", "run", "officer-change", "--answers", "answers.json", "--output", "t.json", *at)
    aborted = mhsm(*broken, check=False, cwd=tmp_path)
    assert aborted.returncode == 130, aborted.stderr
    assert "a security-domain ceremony is still open at partition 0" in aborted.stdout
    assert f"next: mhsm security-domain cancel --partition 0 {' '.join(at)}" in aborted.stderr
    # A ceremony that was already in progress belongs to someone else.
    (tmp_path / "answers.json").write_text(json.dumps({"confirm": ["abort"]}))
    other = mhsm(*broken[:-4], "--output", "u.json", *at, "--json", check=False, cwd=tmp_path)
    assert json.loads(other.stdout)["left_open"] == []
    mhsm("security-domain", "cancel", "--partition", "0", *at)
    (tmp_path / "officer-change-attempt.json").unlink()
    hold("yearly-proof")
    pool.kill_everything()
    pool.await_states(["LOCKED"] * 3)
    hold("recovery")
    hold("officer-change")
