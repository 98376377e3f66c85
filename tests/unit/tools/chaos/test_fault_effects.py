"""A fault counts only if its effect was observed."""

from __future__ import annotations

import random
import signal
import subprocess
import sys
import threading
from pathlib import Path
from types import SimpleNamespace

import pytest

from hsm_pool.node.process_control.processes import state_of
from hsm_pool.testing.managed_hsm import Chaos
from hsm_pool.tools.chaos import Plan, Verdict
from hsm_pool.tools.chaos.faults import FAULTS, effects
from hsm_pool.tools.chaos.injector import FaultInjector
from hsm_pool.tools.chaos.result import FaultRecord
from hsm_pool.tools.chaos.run import _Run
from hsm_pool.tools.chaos.under_test import PoolUnderTest
from hsm_pool.tools.harness.local_pool import PARTS, LocalPool
from tests.support.running_pool import until

SIGNALS = ["kill-partition", "kill-all-partitions", "pause-node", "kill-controller", "pause-issuer"]
SYNCS_FOR_EACH_LINE = """
import contextlib, os, sys
for _ in sys.stdin:
    with contextlib.suppress(OSError): os.fsync(0)
"""


@pytest.fixture
def child():
    with subprocess.Popen(
        [sys.executable, "-c", SYNCS_FOR_EACH_LINE], stdin=subprocess.PIPE, bufsize=0
    ) as process:
        yield process
        process.kill()


@pytest.fixture
def pool(child, tmp_path, monkeypatch):
    """A pool in which one child process plays every part."""
    node = SimpleNamespace(process_ids=dict.fromkeys(PARTS, child.pid), data_directory=tmp_path)
    connection = SimpleNamespace(
        partitions=[node] * 3,
        attended=False,
        supervisor_process_id=child.pid,
        fabric_controller={"process_id": child.pid},
        token_issuer={"process_id": child.pid},
    )

    def send(_pool, _process_id, number):
        child.send_signal(number)
        return True

    monkeypatch.setattr(LocalPool, "connection", connection)
    monkeypatch.setattr(LocalPool, "signal_process", send)
    return PoolUnderTest(tmp_path)


def inject(pool, name):
    stop = threading.Event()
    stop.set()
    with FaultInjector(pool, [FAULTS[name]], 1, stop).active() as record:
        return record


@pytest.mark.parametrize("name", SIGNALS)
def test_a_process_that_exited_or_stopped_counts(pool, child, name):
    assert inject(pool, name).had_victims
    assert state_of(child.pid) != "T"


@pytest.mark.parametrize("name", SIGNALS)
@pytest.mark.parametrize("is_sent", [False, True])
def test_a_signal_without_effect_does_not_count(pool, monkeypatch, name, is_sent):
    monkeypatch.setattr(effects, "_SIGNAL_SECONDS", 0)
    monkeypatch.setattr(LocalPool, "signal_process", lambda *_: is_sent)
    assert not inject(pool, name).had_victims


@pytest.mark.parametrize("name", [*SIGNALS, "lost-disk", "flipped-octets", "damaged-log", "failing-writes"])
def test_a_process_that_had_already_exited_does_not_count(pool, child, name):
    child.send_signal(signal.SIGKILL)
    child.wait()
    assert not inject(pool, name).had_victims


def test_the_fixture_reports_a_signal_that_was_not_sent(pool, child):
    notes = []
    chaos = Chaos(pool, notes.append)
    chaos.kill(0)
    child.wait()
    chaos.pause(0)
    assert notes == ["chaos: SIGSTOP was not sent: partition 0 is not running"]


@pytest.mark.needs("test")
def test_a_failing_sync_counts_only_after_a_sync_has_failed(pool, child):
    fault = FAULTS["failing-sync"]
    if reason := fault.missing(pool):
        pytest.skip(reason)
    active = fault.inject(pool, random.Random(1))
    try:
        assert not active.was_observed()
        until(lambda: child.stdin.write(b"\n") and active.was_observed(), 30, "a failed sync")
    finally:
        active.revert()


def test_a_healthy_partition_shows_no_disk_or_clock_fault(target):
    assert not effects.cannot_write(target, 1)
    assert not effects.clock_is_shifted(target, 1, 10)
    until(lambda: effects.clock_is_shifted(target, 1, 0), 30, "a record with the real time")


@pytest.mark.parametrize(
    ("victims", "reasons"),
    [
        ([], ["the load ended before the first fault"]),
        ([False], ["no fault had an observed effect"]),
        ([False, True], []),
    ],
)
def test_a_run_with_planned_faults_needs_one_that_was_observed(victims, reasons):
    chaos = _Run(Plan(("writes",)), PoolUnderTest(Path()), print)
    chaos._injected += [FaultRecord("kill-partition", "partition 0", 0, had_victims=each) for each in victims]
    assert chaos._verdict() is (Verdict.UNKNOWN if reasons else Verdict.VALID)
    assert chaos._inconclusive == reasons
