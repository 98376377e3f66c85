"""G1, G2: in any order of events, the pool behaves like one machine and loses nothing."""

from __future__ import annotations

import re

import pytest

from tests.simulation.process import simulate

pytestmark = [pytest.mark.slow, pytest.mark.timeout(3000)]
SCHEDULES = {"quick": 100, "default": 160, "soak": 10_000}
"""A fixed number, so that a seed means the same schedules on every machine. 1,000 take about 80 seconds."""


@pytest.mark.longer_with_soak
def test_no_schedule_breaks_a_guarantee(request: pytest.FixtureRequest, seed: int, soak: bool) -> None:
    """G1, G2, G7: linearizable, no acknowledged write lost, one chain, no response without a lease.

    Seeds that have failed before run first.
    """
    size = "soak" if soak else "quick" if request.config.getoption("--quick") else "default"
    done = simulate("--replay", "--seed", str(seed), "--schedules", str(SCHEDULES[size]))
    print(done.stdout)
    assert done.returncode == 0, f"{done.stdout}{done.stderr[-4000:]}"
    signed = re.search(r"(\d+) sign ok", done.stdout)
    assert signed and int(signed[1]) > 100, "the partitions hardly served: nothing was proved"
    assert "bursts at a sleeping pool" in done.stdout, "the pool never slept"
    assert "waits for a turn" in done.stdout, "the committers never took turns"
    for event in ("receipts delivered", "receipts lost", "misleading receipts"):
        assert event in done.stdout
    assert "carried renewals" in done.stdout
    vault_events = ("rotations", "starts from a peer", "starts from a seal", "merge ok", "cancel ok")
    missing = [event for event in vault_events if event not in done.stdout]
    assert size == "quick" or not missing, "the vault scenario did not reach these events"


@pytest.mark.full
def test_no_vault_schedule_breaks_a_guarantee(seed: int) -> None:
    """G1, G2: enough vault schedules to catch the mutants with races in vaults, whatever the seed."""
    done = simulate("--vaults", "--seed", str(seed), "--schedules", "300")
    assert done.returncode == 0, f"{done.stdout}{done.stderr[-4000:]}"


def events_of(*arguments: str) -> list[str]:
    done = simulate(*arguments, "--trace")
    assert done.returncode == 0, f"{done.stdout[-2000:]}{done.stderr[-4000:]}"
    return re.findall(r"^ +\d+\.\d{4} .*", done.stdout, re.MULTILINE)


def test_a_seed_reproduces_its_schedule() -> None:
    """A failure can be replayed without the schedules before it. Seed 10 runs the vault scenario."""
    longer, shorter = (
        events_of("--seed", "7", "--schedules", "4"),
        events_of("--seed", "8", "--schedules", "3"),
    )
    assert len(shorter) > 50
    assert any("verify vault" in event for event in shorter)
    assert longer[-len(shorter) :] == shorter


@pytest.mark.full
def test_a_seed_reproduces_its_vault_schedule() -> None:
    """Keys, signatures and caches must not make a schedule depend on anything but its seed."""
    longer = events_of("--vaults", "--seed", "10", "--schedules", "30")
    shorter = events_of("--vaults", "--seed", "110", "--schedules", "20")
    assert len(shorter) > 500
    assert longer[-len(shorter) :] == shorter
