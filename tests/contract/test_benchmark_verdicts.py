"""Each benchmark that gives a verdict can fail."""

from __future__ import annotations

import importlib.util
import json
import sys
from contextlib import nullcontext
from types import ModuleType, SimpleNamespace
from unittest.mock import MagicMock

import pytest

from benchmarks import burst, failover
from benchmarks.key_creation import Sample
from tests.in_process.pool import InProcessPool

RELEASE_1_1_0 = "19e825690f1d62ba7b3a285148affd035951a14c"
OTHER_COMMIT = "0" * 40
FIGURES = ("one_writer", "rotating_writer", "eight_writers", "signatures")


@pytest.fixture(autouse=True)
def importable_pycurl(monkeypatch: pytest.MonkeyPatch) -> None:
    """Only the load generators use pycurl, and the test requirements do not include it."""
    if importlib.util.find_spec("pycurl") is None:
        monkeypatch.setitem(sys.modules, "pycurl", ModuleType("pycurl"))


@pytest.mark.parametrize(
    ("commit", "rates", "missed"),
    [
        (RELEASE_1_1_0, {"eight_writers": 150}, []),
        (RELEASE_1_1_0, {"eight_writers": 149}, ["eight_writers"]),
        (OTHER_COMMIT, dict.fromkeys(FIGURES, 95), []),
        *((OTHER_COMMIT, {name: 94}, [name]) for name in FIGURES),
    ],
)
def test_writers_fails_if_a_median_ratio_is_below_its_target(
    monkeypatch: pytest.MonkeyPatch,
    capsys: pytest.CaptureFixture[str],
    commit: str,
    rates: dict[str, int],
    missed: list[str],
) -> None:
    from benchmarks import writers

    samples = {
        name: [(Sample(rate), Sample(100)) for rate in (1, rates.get(name, 100), 1_000)] for name in FIGURES
    }
    monkeypatch.setattr(writers, "measure", lambda *_: writers.compare(commit, samples))
    exit_code = writers.main(["--against", commit])
    result = json.loads(capsys.readouterr().out.splitlines()[-1])
    assert [name for name, figure in result["figures"].items() if not figure["within_target"]] == missed
    assert (exit_code, result["within_target"]) == (len(missed), not missed)


@pytest.mark.parametrize(("milliseconds", "exit_code"), [(5_000, 0), (5_001, 1)])
def test_regions_fails_if_one_failover_is_too_slow(
    monkeypatch: pytest.MonkeyPatch, milliseconds: int, exit_code: int
) -> None:
    from benchmarks import run

    times = iter([milliseconds])
    monkeypatch.setattr(failover, "_fail_over", lambda *_: {"new_client_signs_ms": (next(times, 100), 0)})
    monkeypatch.setattr(failover, "Regions", MagicMock())
    monkeypatch.setattr(failover, "_sdk_client", MagicMock())
    monkeypatch.setattr(run, "BenchmarkPool", MagicMock())
    assert run.main(["regions"]) == exit_code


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
    ("case", "figures", "code"),
    [
        ("all", {"seconds": 1.24}, 0),
        ("all", {"seconds": 1.26}, 1),
        ("all", {"ok": 99}, 1),
        ("half", {"ok": 40}, 0),
        ("half", {"ok": 39}, 1),
        ("half", {"next_call": 0.3}, 1),
        ("kill", {}, 0),
        ("kill", {"ok": 99}, 1),
        ("pause", {"versions": 101}, 1),
    ],
)
def test_burst_fails_if_a_case_misses_its_target(monkeypatch, case, figures, code):
    def send(_pool, _client, run):
        chosen = {} if run.is_loop else figures
        run.outcomes = ["ok"] * chosen.get("ok", 100)
        run.seconds = chosen.get("seconds", 1.0)
        run.next_call_seconds = chosen.get("next_call", 0.01)
        return run

    for name in ("BenchmarkPool", "PoolUnderTest", "temporary_data_directory"):
        monkeypatch.setattr(burst, name, MagicMock())
    monkeypatch.setattr(burst, "_send", send)
    monkeypatch.setattr(burst, "_stored_versions", lambda *_: figures.get("versions", 100))
    monkeypatch.setattr(sys, "argv", ["burst", "--sizes=100", f"--cases={case}"])
    assert burst.main() == code


@pytest.mark.parametrize(
    ("name", "now", "is_met"),
    [("Pool writes", 96, True), ("Pool writes", 94, False), ("kill, ms", 50, True), ("kill, ms", 111, False)],
)
def test_clients_fails_for_a_lower_rate_or_a_longer_failover(name: str, now: int, is_met: bool) -> None:
    from benchmarks.clients import compare

    assert compare({name: [(now, 100)]})[name]["within_target"] is is_met
