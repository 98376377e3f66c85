"""The pool keeps its guarantees under load and faults, as checked by `mhsm chaos` (G1, G2, G3, G6, G7).

The seeds are fixed, so the next run looks for the same failure that one run has seen. With --soak, each plan
runs ten times as long and derives its seed from the run's seed.
"""

from __future__ import annotations

import dataclasses
import json
import shlex
import subprocess
import sys
from pathlib import Path

import pytest

from hsm_pool.tools.chaos import Plan, Verdict, hosts, injector, own_disk, run
from tests.chaos import totals
from tests.selection import default_cases

pytestmark = [pytest.mark.chaos, pytest.mark.pool, pytest.mark.timeout(3600), pytest.mark.independent]

PLANS = {
    "short": Plan(
        ("keys", "writes", "changes", "cryptography"),
        ("kill-partition", "kill-store-leader", "kill-node", "pause-partition"),
        seconds=15,
        every_seconds=1,
        rate=100,
        seed=7,
    ),
    "kills": Plan(
        ("keys", "writes", "changes", "cryptography"),
        (
            "kill-partition",
            "kill-two-partitions",
            "kill-store",
            "kill-store-leader",
            "kill-two-stores",
            "kill-node",
            "kill-pool",
        ),
        seconds=50,
        every_seconds=1,
        seed=1,
    ),
    "pauses": Plan(
        ("keys", "changes", "roles", "cryptography"),
        (
            "pause-partition",
            "pause-store",
            "pause-store-leader",
            "pause-node",
            "pause-agent",
            "pause-issuer",
            "pause-supervisor",
            "isolate-partition",
            "clock-jump",
        ),
        seconds=40,
        every_seconds=1,
        seed=2,
    ),
    "long-pauses": Plan(
        ("changes",), ("pause-partition", "pause-node"), seconds=25, every_seconds=1, seed=3016
    ),
    "operators": Plan(
        ("writes", "rest", "backups", "ceremonies", "roll-outs"),
        ("kill-controller", "pause-controller", "kill-issuer", "kill-partition", "failing-writes"),
        seconds=40,
        every_seconds=1,
        rate=100,
        seed=3,
    ),
    "vaults": Plan(
        ("secrets", "certificates", "ceremonies"),
        ("kill-partition", "kill-store-leader", "kill-node", "pause-partition", "pause-store-leader"),
        seconds=20,
        every_seconds=1,
        rate=100,
        seed=8,
    ),
    "events": Plan(
        ("events",),
        ("kill-issuer", "pause-issuer", "kill-partition", "kill-store-leader", "kill-pool"),
        seconds=15,
        every_seconds=1,
        rate=100,
        seed=10,
    ),
    "idle": Plan(seconds=60, every_seconds=1, rate=100, seed=9, idle_seconds=15),
    "disks": Plan(
        ("keys", "writes", "cryptography"),
        ("lost-disk", "flipped-octets", "damaged-log", "failing-writes"),
        seconds=40,
        every_seconds=1,
        rate=100,
        seed=4,
        auto_heal=False,
    ),
    "auto-heal": Plan(
        ("keys", "writes", "cryptography"),
        ("lost-disk", "kill-partition", "pause-partition"),
        seconds=40,
        every_seconds=1,
        rate=100,
        seed=4,
    ),
    "power": Plan(
        ("keys", "writes", "cryptography"),
        ("power-cut", "full-disk", "failing-sync"),
        seconds=40,
        every_seconds=1,
        rate=100,
        seed=5,
    ),
}
HOSTS = Plan(
    ("keys", "writes", "changes"),
    (
        "cut-link",
        "slow-link",
        "stalled-link",
        "corrupted-link",
        "isolate-host",
        "power-off-host",
        "pause-node",
    ),
    seconds=60,
    every_seconds=1,
    seed=6,
    hosts=True,
)


@pytest.mark.longer_with_soak
@pytest.mark.parametrize("name", default_cases(PLANS, "short", others=pytest.mark.soak))
def test_the_pool_keeps_its_promises(
    name: str, soak: bool, seed: int, tmp_path: Path, record_property, monkeypatch
) -> None:
    plan = PLANS[name]
    if name == "long-pauses":
        # A stale read needs a pause that outlasts a lease and a client's timeout.
        monkeypatch.setattr(injector, "_DURATION_SECONDS", (4.5, 5.0))
    if name == "power" and (lacking := own_disk.why_unavailable() or own_disk.missing_programs("strace")):
        pytest.skip(lacking)
    if soak:
        plan = dataclasses.replace(plan, seconds=10 * plan.seconds, seed=seed)
    print(f"\nreplay: {plan.command()}")
    result = run(plan, output=tmp_path, say=print)
    assert result.verdict is Verdict.VALID, "\n".join([*result.reasons, f"report: {tmp_path}"])
    assert result.faults_injected  # on a busy machine, recovering from one fault may take most of the time
    assert result.operations > 100
    record_property(totals.PROPERTY, (result.faults_injected, result.operations))
    if plan.idle_seconds:
        assert result.periods_asleep
        assert result.details["writes"]["reads_after_idle"]


@pytest.mark.soak
def test_the_pool_keeps_its_promises_on_three_hosts(
    soak: bool, seed: int, tmp_path: Path, record_property
) -> None:
    """Runs as a subprocess, because this process has threads in the host's network namespace."""
    try:
        hosts.as_root()
    except hosts.NoHosts as lacking:
        pytest.skip(str(lacking))
    plan = dataclasses.replace(HOSTS, seconds=400, seed=seed) if soak else HOSTS
    arguments = shlex.split(plan.command())[1:]
    done = subprocess.run(
        [sys.executable, "-m", "hsm_pool.cli", *arguments, "--output", str(tmp_path / "report"), "--json"],
        capture_output=True,
        text=True,
        check=False,
    )
    assert done.returncode == 0, done.stdout + done.stderr
    report = json.loads(done.stdout.splitlines()[-1])
    assert (report["verdict"], report["acknowledged_writes_lost"], report["stale_operations"]) == (
        "valid",
        0,
        0,
    )
    assert report["faults"] >= 1
    record_property(totals.PROPERTY, (report["faults"], report["operations"]))
