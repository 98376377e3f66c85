"""Idle periods of a chaos run: the order of pauses, faults and first requests, and what is reported."""

from __future__ import annotations

import random
import threading
import time
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from types import SimpleNamespace
from typing import Any, cast

import pytest

from hsm_pool.errors import KeyNotFound
from hsm_pool.tools.chaos import under_test
from hsm_pool.tools.chaos.checkers.linearizability import Verdict
from hsm_pool.tools.chaos.faults.fault import ActiveFault, Fault
from hsm_pool.tools.chaos.gate import Gate
from hsm_pool.tools.chaos.idle import IdlePeriods, LoadNotPaused
from hsm_pool.tools.chaos.injector import FaultInjector
from hsm_pool.tools.chaos.machine_set import MachineSet
from hsm_pool.tools.chaos.observations import Findings, Observations
from hsm_pool.tools.chaos.on_hosts import PoolOnHosts
from hsm_pool.tools.chaos.plan import Plan, PlanRefused
from hsm_pool.tools.chaos.report import page
from hsm_pool.tools.chaos.result import FaultRecord, IdleRecord, Result
from hsm_pool.tools.chaos.run import _Run
from hsm_pool.tools.chaos.workloads.workload import WorkloadContext
from hsm_pool.tools.chaos.workloads.writes import Writes

PLAN = Plan(("writes",), seed=1, idle_seconds=15)


class Simulation:
    """Plays the pool, the gate and the stop event. Waiting advances a clock and takes no time."""

    def __init__(self) -> None:
        self.now, self.paused_at = 0.0, 0.0
        self.sleeps_after: float | None = 13.0
        self.drains = True
        self.events: list[str] = []
        self.requested = threading.Event()
        self.requested.set()
        fake = cast("Any", self)
        seen = Observations()
        seen.now = lambda: self.now
        self.injector = FaultInjector(fake, [Fault("pause", "", self.inject)], 1, fake, now=seen.now)
        self.periods = IdlePeriods(PLAN, fake, seen, fake, self.is_asleep, self.first_requests)

    def wait(self, seconds: float) -> bool:
        self.now += seconds
        return False

    def is_set(self) -> bool:
        return False

    def close(self) -> None:
        self.paused_at = self.now
        self.events.append("pause")

    def wait_until_empty(self, _seconds: float) -> bool:
        return self.drains

    def open(self) -> None:
        self.events.append("resume")
        self.requested.set()

    def is_asleep(self) -> bool | None:
        if self.sleeps_after is None:
            return None
        asleep = self.now - self.paused_at >= self.sleeps_after
        if asleep and "asleep" not in self.events:
            self.events.append("asleep")
        return asleep

    def first_requests(self, _rng: random.Random) -> None:
        self.events.append("first requests")

    def inject(self, *_: object) -> ActiveFault:
        self.events.append("inject")
        return ActiveFault("partition 0", self.revert, was_observed=lambda: True)

    def revert(self) -> None:
        assert self.requested.wait(30)
        self.events.append("revert")

    def regions(self) -> list[Simulation]:
        return [self]

    def wait_for_all_regions(self) -> None:
        self.events.append("status")


def test_faults_begin_at_the_end_of_a_pause_during_it_and_before_it() -> None:
    pool = Simulation()
    pool.requested.clear()  # the first fault does not end until the load has resumed
    for timing, events in (
        ("end", ["pause", "asleep", "inject", "first requests", "resume", "revert", "status"]),
        ("during", ["pause", "asleep", "inject", "revert", "first requests", "resume", "status"]),
        ("before", ["inject", "pause", "revert", "asleep", "first requests", "resume", "status"]),
    ):
        pool.events.clear()
        record = pool.periods.run(pool.injector)
        assert (record.timing, record.asleep, pool.events) == (timing, True, events)
        assert record.fault is pool.injector.injected[-1]


@pytest.mark.parametrize(
    ("sleeps_after", "shortest", "longest", "asleep"),
    [(13, 15, 45, True), (None, 15, 45, None), (50, 50, 50, True), (999, 60, 90, False)],
)
def test_a_pause_varies_in_length_and_is_extended_for_a_limited_time_until_the_pool_sleeps(
    sleeps_after: float | None, shortest: float, longest: float, asleep: bool | None
) -> None:
    pool = Simulation()
    pool.sleeps_after = sleeps_after
    records = [pool.periods.run(None) for _ in range(100)]
    lengths = [record.ended - record.began for record in records]
    assert shortest <= min(lengths) < shortest + 3
    assert longest - 3 < max(lengths) <= longest
    assert {record.asleep for record in records} == {asleep}


def test_the_load_resumes_if_a_worker_does_not_pause() -> None:
    pool = Simulation()
    pool.drains = False
    with pytest.raises(LoadNotPaused):
        pool.periods.run(pool.injector)
    assert pool.events == ["pause", "resume"]


def test_a_closed_gate_waits_for_steps_in_progress_and_admits_no_others() -> None:
    gate = Gate()

    def step() -> None:
        with gate.admit():
            pass

    with gate.admit():
        gate.close()
        assert not gate.wait_until_empty(0)
    assert gate.wait_until_empty(0)
    with ThreadPoolExecutor(1) as thread:
        waiting = thread.submit(step)
        try:
            with pytest.raises(TimeoutError):
                waiting.result(0.05)
        finally:
            gate.open()
        waiting.result(30)


def test_a_pause_is_not_an_outage_but_a_wait_after_it_is(monkeypatch: pytest.MonkeyPatch) -> None:
    now = 0.0
    monkeypatch.setattr(time, "monotonic", lambda: now)
    seen = Observations()
    seen.record_success("write", now)
    seen.pause()
    now = 19.0
    seen.record_success("write", now)
    now = 20.0
    seen.resume()
    now = 22.0
    seen.record_success("write", now)
    assert seen.longest_gap_ms("write") == 2000
    assert seen.availability("write") == {21: False, 22: True}


def test_the_first_write_is_read_from_both_other_partitions_and_a_stale_read_is_found() -> None:
    calls: list[tuple[str, int]] = []

    def client(partition: int, **_: object) -> SimpleNamespace:
        def create_key(*_: object, **__: object) -> SimpleNamespace:
            calls.append(("write", partition))
            return SimpleNamespace(public_key_der=b"key")

        def get_key(name: str) -> None:
            calls.append(("read", partition))
            raise KeyNotFound(name)

        return SimpleNamespace(create_key=create_key, get_key=get_key)

    findings, pool = Findings(threading.Event()), cast("Any", SimpleNamespace(client=client))
    writes = Writes(WorkloadContext(pool, Observations(), findings, 1, "", "", threading.Event()))
    writes.prepare()
    writes.after_idle(random.Random(1))
    assert [verb for verb, _ in calls] == ["write", "read", "read"]
    assert {partition for _, partition in calls} == {0, 1, 2}
    assert findings.counts == {"stale operation": 2}


@pytest.mark.parametrize(
    ("asleep", "verdict"),
    [([], "unknown"), ([False], "unknown"), ([False, True], "valid"), ([None], "valid")],
)
def test_a_run_in_which_the_pool_never_slept_is_inconclusive(asleep: list[bool | None], verdict: str) -> None:
    run = _Run(PLAN, cast("Any", Simulation()), print)
    run._injected.append(FaultRecord("kill-node", "node agent 1", 0))
    run._idle.records += [IdleRecord(0, 15, one) for one in asleep]
    assert run._verdict().value == verdict


def test_sleep_is_unknown_on_simulated_hosts(monkeypatch: pytest.MonkeyPatch, tmp_path: Path) -> None:
    """Their partitions look local, but the metrics ports are in other network namespaces."""

    def refuse(*_) -> str:
        raise ConnectionRefusedError

    connection = SimpleNamespace(partitions=[SimpleNamespace(is_here=True, metrics_endpoint="loopback")] * 3)
    monkeypatch.setattr(under_test.PoolUnderTest, "connection", connection)
    monkeypatch.setattr(PoolOnHosts, "connection", connection)
    monkeypatch.setattr("hsm_pool.tools.harness.local_pool.read_metrics", refuse)
    assert under_test.PoolUnderTest(tmp_path).is_asleep() is False
    assert PoolOnHosts(MachineSet(tmp_path)).is_asleep() is None


def test_the_report_counts_and_describes_the_periods() -> None:
    fault = FaultRecord("kill-node", "node agent 1", 16, 16, 20)
    periods = [IdleRecord(1, 17, asleep=True, timing="end", fault=fault), IdleRecord(30, 60, asleep=False)]
    result = Result(PLAN, Verdict.VALID, [], 9, [fault], Observations(), [], {}, idle_periods=periods)
    document = result.as_document()
    assert (document["idle_periods"], document["idle_periods_asleep"]) == (2, 1)
    assert "--idle=15" in document["replay"].split()
    assert result.counted == "9 operations, 1 fault, 2 idle periods (1 asleep)"
    assert "<td>idle for 16.0 s, the pool slept; kill-node, node agent 1, at the end</td>" in page(result)
    assert "<title>idle for 30.0 s, the pool did not sleep</title>" in page(result)


@pytest.mark.parametrize("seconds", [-1, 11, 3601, float("nan")])
def test_the_length_of_a_pause_is_limited(seconds: float) -> None:
    with pytest.raises(PlanRefused, match="idle_seconds must be 0 or from 12 to 3600"):
        Plan(idle_seconds=seconds)
