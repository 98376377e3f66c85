"""Each check of a chaos run with two regions can fail."""

from __future__ import annotations

import random
import threading
from contextlib import closing, suppress
from pathlib import Path

import pytest

from hsm_pool.errors import AvailabilityError
from hsm_pool.tools.chaos import Plan, Verdict, run
from hsm_pool.tools.chaos.checkers import convergence, history
from hsm_pool.tools.chaos.checkers.linearizability import check
from hsm_pool.tools.chaos.checkers.region_versions import REGION_VERSIONS
from hsm_pool.tools.chaos.observations import Findings, Observations
from hsm_pool.tools.chaos.plan import PlanRefused
from hsm_pool.tools.chaos.result import FaultRecord
from hsm_pool.tools.chaos.run import _Run
from hsm_pool.tools.chaos.under_test import PoolUnderTest
from hsm_pool.tools.chaos.workloads import regions as workload_module
from hsm_pool.tools.chaos.workloads.workload import WorkloadContext
from tests.support.in_process.regions import InProcessRegions

ABSENT = ("error", "KEY_NOT_FOUND")


@pytest.mark.parametrize(
    ("calls", "verdict"),
    [
        ([ABSENT, ("other", 1), 2, ("own", 2), ("other", 4), ("other", 4), 5, ("own", 5)], Verdict.VALID),
        pytest.param([2, ("other", 1)], Verdict.VALID, id="a concurrent version wins"),
        pytest.param([1, ABSENT], Verdict.INVALID, id="a write is not visible"),
        pytest.param([1, 2, ("own", 1)], Verdict.INVALID, id="a stale read"),
        pytest.param([("other", 1), ABSENT], Verdict.INVALID, id="an arrival is undone"),
        pytest.param([("other", 2), ("other", 1)], Verdict.INVALID, id="arrivals are reordered"),
        pytest.param([("other", 1), 2, ("other", 1)], Verdict.INVALID, id="an arrival is repeated"),
        pytest.param([2, ("other", 1), ("own", 2)], Verdict.INVALID, id="a replaced version returns"),
    ],
)
def test_the_other_regions_versions_arrive_once_and_in_order(calls, verdict, tmp_path):
    """A number creates that version, and a tuple is the result of a read."""
    recorded = history.History(1, "", "regions")
    for call in calls:
        if isinstance(call, int):
            recorded.complete(recorded.invoke(0, "k", ("create", call)), ("ok",))
        else:
            recorded.complete(recorded.invoke(0, "k", ("get",)), call)
    recorded.dump(tmp_path / "history")
    assert check(history.load(tmp_path / "history").operations, REGION_VERSIONS).verdict is verdict


@pytest.mark.parametrize(
    ("name", "victims", "verdict"),
    [
        ("kill-region-link", True, Verdict.VALID),
        ("kill-region-link", False, Verdict.UNKNOWN),
        ("kill-partition", True, Verdict.UNKNOWN),
    ],
)
def test_a_run_without_a_region_fault_is_inconclusive(name, victims, verdict):
    chaos = _Run(Plan(("writes",), ("kill-region-link", "kill-partition")), PoolUnderTest(Path()), print)
    chaos._injected.append(FaultRecord(name, "", 0, had_victims=victims))
    assert chaos._verdict() is verdict


@pytest.mark.parametrize("plan", [Plan(("regions",)), Plan(faults=("cut-region-link",))])
def test_a_running_pool_needs_its_second_region(target, plan):
    with pytest.raises(PlanRefused, match="needs a second region"):
        run(plan, target.directory)


@pytest.mark.full
def test_changes_that_did_not_cross_the_link_fail_the_checks(make_api_pool, officers, tmp_path, monkeypatch):
    primary = make_api_pool()
    primary.activate(officers, 2)
    with closing(InProcessRegions(primary, tmp_path / "extension")) as link:
        link.synchronize()
        link.extension.await_states(["SERVING"] * 3)
        pools = [PoolUnderTest(primary.directory), PoolUnderTest(link.extension.directory)]
        monkeypatch.setattr(PoolUnderTest, "regions", lambda _: pools)
        monkeypatch.setattr(PoolUnderTest, "wait_for_all_regions", lambda _: None)
        monkeypatch.setattr(workload_module, "_RETAINED_KEYS", 0)
        stop = threading.Event()
        findings = Findings(stop)
        context = WorkloadContext(pools[0], Observations(), findings, 1, "", "", stop)
        rng = random.Random(1)

        def load(steps: int) -> None:
            for step in range(steps):
                with suppress(AvailabilityError):
                    workload.step(step % workload.workers, rng)

        with closing(workload_module.Regions(context)) as workload:
            workload.prepare()
            load(180)
            assert "no reads of the other region" in workload.why_inconclusive()
            different = "\n".join(convergence.differences(pools[0]))
            for what in ("keys/chaos-contested", "the role chaos-", "the assignment", "the rotation policy"):
                assert f"the regions differ in {what}" in different

            for writer, reader in ((0, 3), (1, 2)):
                workload.step(writer, rng)
                link.synchronize()
                for worker in (reader, 4) * 8:
                    workload.step(worker, rng)
            link.synchronize()
            assert convergence.differences(pools[0]) == []
            assert not workload.why_inconclusive()
            with primary.client() as client:
                assert not any("chaos-shared-1-1-" in key.name for key in client.list_keys())
            assert findings.texts == []

            workload.step(1, rng)
            workload.finish()
            assert findings.counts == {"lost write": 1}
            assert "region 0 does not have" in findings.texts[0]
