"""The benchmarks that have targets can fail."""

from __future__ import annotations

import importlib.util
import itertools
import json
import subprocess
import sys
from contextlib import nullcontext
from types import ModuleType, SimpleNamespace
from unittest.mock import MagicMock

import pytest

from benchmarks.summaries import interleave
from tests.support.in_process.pool import InProcessPool


@pytest.fixture(autouse=True)
def importable_pycurl(monkeypatch: pytest.MonkeyPatch) -> None:
    """Only the load generators use pycurl, and the test requirements do not include it."""
    if importlib.util.find_spec("pycurl") is None:
        monkeypatch.setitem(sys.modules, "pycurl", ModuleType("pycurl"))


@pytest.mark.parametrize("ratio", [0.9, 1.0, 1.1])
@pytest.mark.parametrize("drift", [-0.01, 0.0, 0.05])
def test_a_ratio_does_not_depend_on_a_drift_of_the_machine(ratio, drift):
    speeds = itertools.count(1.0, drift)

    def measure(factor):
        rate = factor * next(speeds)
        return rate, 1 / rate

    (rate, cpu), (baseline_rate, baseline_cpu) = interleave(lambda: measure(ratio), lambda: measure(1), 20)
    assert rate / baseline_rate == pytest.approx(ratio)
    assert baseline_cpu / cpu == pytest.approx(ratio)


def test_one_slow_turn_changes_the_result():
    turns = iter([(100, 1), (10, 10), (100, 1)])
    result, _ = interleave(lambda: next(turns), lambda: (100, 1), 3)
    assert result == pytest.approx((70, 300 / 210))


@pytest.mark.parametrize(("work", "verdict"), [(0.9, "met"), (1.09, "met"), (1.11, "missed"), (2, "missed")])
def test_the_machine_s_speed_never_reverses_the_verdict_on_the_gate(work, verdict):
    from benchmarks.gate import Run, compare

    for speed, waiting in itertools.product([0.5, 0.95, 1, 1.05, 2], [0, 0.1, 0.5, 1]):
        seconds = work * (waiting + (1 - waiting) / speed)
        found = compare([(Run("now", seconds, speed), Run("earlier", 1, 1))])["verdict"]
        assert found == verdict or (found == "inconclusive" and speed != 1)


@pytest.mark.parametrize(
    ("exit_codes", "runs"), [((0, 0), "now earlier earlier now"), ((1, 0), "now earlier"), ((0, 1), "now")]
)
def test_each_gate_runs_in_a_fresh_clone_until_one_fails(exit_codes, runs, tmp_path, monkeypatch, capsys):
    from benchmarks import earlier, gate

    root = tmp_path / "repository"
    script = root / ".ci/run"
    script.parent.mkdir(parents=True)
    script.touch(0o755)
    git = ["git", "-C", root, "-c", "user.name=test", "-c", "user.email=test@example.com"]
    for name, code in zip(("earlier", "now"), exit_codes, strict=True):
        script.write_text(f"#!/bin/sh\nmkdir .venv && echo {name}\nexit {code}\n")
        for command in (["init"], ["add", "."], ["commit", "--no-gpg-sign", "--message", name]):
            subprocess.run(git + command, check=True, capture_output=True)
    for module in (earlier, gate):
        monkeypatch.setattr(module, "_ROOT", root)
    monkeypatch.setattr(gate, "_RATIO_MAX", 1e9)  # these gates are too short to time
    arguments = [str(tmp_path / "runs"), "--against", "HEAD~", "--json"]

    assert gate.main(arguments) == max(exit_codes)
    assert json.loads(capsys.readouterr().out)["verdict"] == ("gate-failed" if any(exit_codes) else "met")
    for rejected in (tmp_path / "runs", root / "inside"):
        with pytest.raises(SystemExit, match="2"):
            gate.main([str(rejected), *arguments[1:]])
    logs = [log.read_text().strip() for log in sorted(tmp_path.glob("runs/*.log"))]
    assert logs == runs.split()
    assert len(list(tmp_path.glob("runs/*/.venv"))) == sum(exit_codes)


def test_overload_fails_on_a_lost_write_or_without_writes(
    api_pool: InProcessPool, monkeypatch: pytest.MonkeyPatch
) -> None:
    from benchmarks import overload, run

    with api_pool.client() as client:
        stored = client.create_key("stored", key_type="EC", curve="P-256").name
        pool = SimpleNamespace(client=lambda **_: nullcontext(client))
        assert overload._lost(pool, [stored, "keys/absent"]) == 1
        with pytest.raises(RuntimeError, match="lost writes were not checked"):
            overload._lost(pool, [])
    for lost in (0, 1):
        result = {"overload": {"writes": {"lost": lost}}}
        monkeypatch.setitem(run.PARTS, "overload", MagicMock(return_value=result))
        assert run.main(["overload", "--json"]) == lost


@pytest.mark.parametrize(
    ("name", "now", "is_met"),
    [("Pool writes", 96, True), ("Pool writes", 94, False), ("kill, ms", 50, True), ("kill, ms", 111, False)],
)
def test_clients_fails_for_a_lower_rate_or_a_longer_failover(name: str, now: int, is_met: bool) -> None:
    from benchmarks.clients import compare

    assert compare({name: [(now, 100)]})[name]["within_target"] is is_met


@pytest.mark.parametrize(
    ("beside_failures", "after_kill", "exit_code"),
    [
        ([[0.01], [0.02]], [5.0], 0),
        ([[0.03], [0.01]], [0.01], 1),
        ([[0.01], [0.03]], [0.01], 1),
        ([[0.01, 0.01, None], [0.01]], [0.01], 1),
        ([[0.01], [0.01]], [None], 1),
    ],
)
def test_failing_key_fails_if_the_healthy_key_is_slower_or_fails(
    monkeypatch, beside_failures, after_kill, exit_code
):
    from benchmarks import failing_key

    phases = iter([[0.01], *beside_failures, after_kill])

    async def offer(_, name, *__):
        return next(phases) if name == "healthy" else []

    for name in ("BenchmarkPool", "temporary_data_directory"):
        monkeypatch.setattr(failing_key, name, MagicMock())
    monkeypatch.setattr(failing_key, "_offer", offer)
    monkeypatch.setattr(sys, "argv", ["failing-key", "--clients", "threads", "--operations", "read"])
    assert failing_key.main() == exit_code


@pytest.mark.parametrize(("paused_seconds", "exit_code"), [([1.0, 2.0, 0.9], 0), ([1.0, 2.1, 0.9], 1)])
def test_paused_run_fails_if_any_partition_doubles_the_duration(monkeypatch, paused_seconds, exit_code):
    from benchmarks import paused_run

    for name in ("BenchmarkPool", "temporary_data_directory"):
        monkeypatch.setattr(paused_run, name, MagicMock())
    monkeypatch.setattr(paused_run, "_time_run", lambda _: 1.0)
    monkeypatch.setattr(paused_run, "_time_paused_run", lambda _, partition: paused_seconds[partition])
    monkeypatch.setattr(sys, "argv", ["paused-run"])
    assert paused_run.main() == exit_code


@pytest.mark.parametrize(("seconds", "exit_code"), [(1.1, 0), (1.2, 1)])
def test_status_time_fails_if_the_command_is_over_a_tenth_slower(monkeypatch, seconds, exit_code):
    from benchmarks import status_time

    for name in ("BenchmarkPool", "temporary_data_directory", "earlier"):
        monkeypatch.setattr(status_time, name, MagicMock())
    monkeypatch.setattr(status_time, "unpack", MagicMock(side_effect=[seconds, 1.0]))
    monkeypatch.setattr(status_time, "_time_status", lambda program, **_: program)
    monkeypatch.setattr(sys, "argv", ["status-time", "--against", "earlier"])
    assert status_time.main() == exit_code


@pytest.mark.parametrize(
    ("before", "now", "is_slower"),
    [(1.0, 1.9, False), (1.0, 2.1, True), (0.05, 0.2, False), (9.0, 1.0, False)],
)
def test_under_faults_reports_an_action_that_takes_twice_as_long(before, now, is_slower):
    from benchmarks.under_faults import slower_actions

    assert bool(slower_actions({"action": [now]}, {"action": [before]})) is is_slower
