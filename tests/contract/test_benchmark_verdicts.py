"""The benchmarks that have targets can fail."""

from __future__ import annotations

import importlib.util
import itertools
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


@pytest.mark.parametrize(("now", "is_met"), [(96, True), (94, False)])
def test_writers_fails_for_a_lower_rate(now: int, is_met: bool) -> None:
    from benchmarks.writers import Sample, compare

    assert compare("HEAD", {"one_writer": [(Sample(now), Sample(100))]})["within_target"] is is_met


def test_the_entry_point_lists_every_part_and_rejects_unknown_options(capsys):
    from benchmarks import run

    with pytest.raises(SystemExit, match="0"):
        run.main(["--help"])
    listed = "".join(capsys.readouterr().out.split())
    for part in (*run.PARTS, *run.PARTS_WITH_OWN_OPTIONS):
        assert part in listed
        with pytest.raises(SystemExit, match="0"):
            run.main([part, "--help"])
        with pytest.raises(SystemExit, match="2"):
            run.main([part, "--unknown"])
