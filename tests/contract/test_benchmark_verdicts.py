"""The overload and client benchmarks can fail."""

from __future__ import annotations

import importlib.util
import sys
from contextlib import nullcontext
from types import ModuleType, SimpleNamespace
from unittest.mock import MagicMock

import pytest

from tests.in_process.pool import InProcessPool


@pytest.fixture(autouse=True)
def importable_pycurl(monkeypatch: pytest.MonkeyPatch) -> None:
    """Only the load generators use pycurl, and the test requirements do not include it."""
    if importlib.util.find_spec("pycurl") is None:
        monkeypatch.setitem(sys.modules, "pycurl", ModuleType("pycurl"))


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
