"""Two regions are each linearizable, converge and lose no key version, as checked by `mhsm chaos`."""

from __future__ import annotations

from collections import Counter
from dataclasses import replace
from pathlib import Path

import pytest

from hsm_pool.tools.chaos import Plan, Result, Verdict, injector, run
from hsm_pool.tools.chaos.plan import REGION_FAULTS
from tests.chaos import totals

pytestmark = [pytest.mark.chaos, pytest.mark.pool(count=2), pytest.mark.timeout(3600)]

PLAN = Plan(
    ("regions", "keys", "writes"),
    (*REGION_FAULTS, "kill-partition"),
    seconds=45,
    every_seconds=0.5,
    rate=25,
    seed=11,
)


def run_valid(plan: Plan, output: Path, record_property) -> Result:
    print(f"\nreplay: {plan.command()}")
    result = run(plan, output=output, say=print)
    assert result.verdict is Verdict.VALID, "\n".join([*result.reasons, f"report: {output}"])
    record_property(totals.PROPERTY, (result.faults_injected, result.operations))
    return result


@pytest.mark.soak
def test_two_regions_keep_their_promises(tmp_path: Path, record_property) -> None:
    result = run_valid(PLAN, tmp_path, record_property)
    for name in ("regions", "keys", "keys_in_other_region"):
        assert result.details[name]["histories"]["valid"]
    assert result.details["writes_in_other_region"]["keys_compared"]


@pytest.mark.soak
def test_two_regions_keep_their_promises_through_100_faults(
    seed: int, tmp_path: Path, record_property, monkeypatch
) -> None:
    """A slower machine needs more runs for as many faults."""
    monkeypatch.setattr(injector, "_DURATION_SECONDS", (0.1, 3.5))  # the longest still outlasts a lease
    monkeypatch.setitem(run.__globals__, "_LOAD_MIN", 10)
    link_faults = ("cut-region-link", "kill-region-link", "region-lag")
    faults = ("kill-region", "pause-region", "kill-partition", *link_faults * 3)
    injected: Counter[str] = Counter()
    for number in range(5):
        output = tmp_path / str(number)
        output.mkdir()
        result = run_valid(
            replace(PLAN, faults=faults, seconds=540, seed=seed + number), output, record_property
        )
        injected.update(fault.name for fault in result.faults if fault.had_victims)
        if sum(injected[name] for name in REGION_FAULTS) >= 100:
            break
    assert sum(injected[name] for name in REGION_FAULTS) >= 100
    assert injected.keys() == set(faults)
