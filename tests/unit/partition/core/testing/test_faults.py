"""The list of injected faults, and which request gets which."""

from __future__ import annotations

import itertools
from dataclasses import replace

import pytest

from hsm_pool import limits
from hsm_pool.errors import LimitExceeded
from hsm_pool.partition.core.commands import AddFault, ClearFaults, DrawFault, FaultCommand
from hsm_pool.partition.core.model import ConnectionReset, CountedCall, Fault, FaultsRecord, estimated_bytes
from hsm_pool.partition.core.state import State
from hsm_pool.partition.core.testing import faults
from hsm_pool.partition.store import codec

GET = DrawFault("SecretGet", on_objects=True, vault="kv1")


class Pool:
    def __init__(self, *added: Fault) -> None:
        self.state = State()
        for fault in added:
            self.apply(AddFault(fault))

    def apply(self, command: FaultCommand) -> list[int]:
        reply, changes = faults.apply(command, self.state)
        self.state = self.state.apply(changes)
        return [fault.fault_id for fault in reply.faults]


def test_the_oldest_active_fault_takes_a_request() -> None:
    pool = Pool(Fault(status=429, count=2), Fault(status=500, count=1))
    assert [pool.apply(GET) for _ in range(4)] == [[1], [1], [2], []]


def test_a_fault_selects_by_operation_and_vault() -> None:
    pool = Pool(
        Fault(status=500, vault="kv2"), Fault(status=500, operations=("VaultPut",)), Fault(status=500)
    )
    assert pool.apply(replace(GET, vault="kv2")) == [1]
    assert pool.apply(DrawFault("VaultPut", on_objects=False, vault="")) == [2]
    assert pool.apply(GET) == [3]
    assert pool.apply(DrawFault("VaultGet", on_objects=False, vault="")) == []


def test_a_fault_selects_one_occurrence_of_a_request_for_one_object() -> None:
    pool = Pool(Fault(status=500, name="db", skip=1, count=1))
    names = ("db", "other", "", "db", "db")
    assert [pool.apply(replace(GET, name=name)) for name in names] == [[], [], [], [1], []]


def test_a_rate_selects_its_share_of_requests_by_the_seed() -> None:
    def hits(seed: int) -> list[int]:
        pool = Pool(Fault(status=500, rate=0.1, seed=seed))
        return [position for position in range(1000) if pool.apply(GET)]

    assert 70 < len(hits(1)) < 130
    assert hits(1) == hits(1) != hits(2)


def test_a_request_that_a_rate_skips_is_offered_to_the_next_fault() -> None:
    pool = Pool(Fault(status=500, rate=0.5, count=3), Fault(latency_ms=1))
    drawn = [pool.apply(GET) for _ in range(40)]
    assert (drawn.count([1]), drawn.count([2])) == (3, 37)


def test_a_full_list_drops_a_finished_fault_but_never_an_active_one() -> None:
    pool = Pool(*[Fault(status=500, count=1)] * limits.FAULTS_MAX)
    with pytest.raises(LimitExceeded):
        pool.apply(AddFault(Fault(status=500)))
    pool.apply(GET)
    pool.apply(AddFault(Fault(status=500)))
    assert pool.apply(ClearFaults(None)) == list(range(2, limits.FAULTS_MAX + 2))


@pytest.mark.parametrize("status", [401, 403])
@pytest.mark.parametrize("skip", range(3))
def test_a_denial_reaches_every_attempt_of_one_call_in_any_order(status: int, skip: int) -> None:
    for attempts in set(itertools.permutations("aabbcc")):
        pool = Pool(Fault(status=status, skip=skip, count=1))
        denied = [call_id for call_id in attempts if pool.apply(replace(GET, call_id=call_id))]
        assert denied == [list(dict.fromkeys(attempts))[skip]] * 2
        assert [(fault.matched, fault.injected) for fault in faults.listed(pool.state)] == [(skip + 1, 1)]


def test_each_attempt_counts_towards_a_fault_that_clients_retry() -> None:
    pool = Pool(Fault(status=503, count=2), Fault(status=403, count=1))
    assert [pool.apply(replace(GET, call_id="a")) for _ in range(4)] == [[1], [1], [2], [2]]


def test_only_the_latest_calls_are_remembered(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(faults, "_COUNTED_CALLS_MAX", 2)
    pool = Pool(Fault(status=403))
    for call_id in "abc":
        pool.apply(replace(GET, call_id=call_id))
    assert [call.call_id for call in faults.stored(pool.state).counted_calls] == ["b", "c"]


def test_ids_are_not_reused() -> None:
    pool = Pool(Fault(status=500))
    assert [pool.apply(ClearFaults(1)), pool.apply(ClearFaults(1))] == [[1], []]
    assert pool.apply(AddFault(Fault(status=500))) == [2]


def test_faults_are_stored_unchanged() -> None:
    full = Fault(7, 429, 2, 3, ConnectionReset.AFTER, 4, 0.1, 2**64 - 1, ("KeySign",), "v" * 24, 6, 5)
    record = FaultsRecord(
        (full, Fault(8, latency_ms=1, skip=10**6, name="n" * 127)),
        9,
        "r" * 36,
        (CountedCall("c" * 16, 2**64 - 1),) * 50,
    )
    kind, body = codec.encode(record)
    assert codec.decode(kind, body) == record
    assert len(body) <= estimated_bytes(record)
