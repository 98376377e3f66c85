"""G5: an unfinished replacement is visible, and the old partition is permanently rejected."""

from __future__ import annotations

import time
from pathlib import Path
from types import SimpleNamespace
from typing import Any, cast

import pytest

from hsm_pool.common.secret import SecretBytes
from hsm_pool.errors import NotFresh, PartitionReplaced
from hsm_pool.partition.api.grpc.enclave_service import EnclaveService
from hsm_pool.partition.core.cluster.membership import half_replaced
from hsm_pool.partition.core.model import POOL, Admission, PoolRecord
from hsm_pool.partition.deadline import Deadline
from hsm_pool.partition.firmware.failures import Failure
from hsm_pool.partition.runtime.command_counter import CommandCounter
from hsm_pool.partition.runtime.node_conditions import NodeConditions
from hsm_pool.partition.runtime.partition import Partition
from hsm_pool.partition.runtime.status import PartitionState
from hsm_pool.partition.services.admin.controller import Commands
from hsm_pool.partition.store import chain
from hsm_pool.partition.store.replica import Replica
from hsm_pool.partition.store.sealing import PoolKeys
from mhsm.enclave.v1 import enclave_pb2
from tests.support.states import new_replica, publish
from tests.unit.partition.store.store_history import POOL_ID, StoreHistory, header_of

ADMITTED = 2**20


def replica_of(index: int, incarnation: int) -> Replica:
    """Return a partition's replica of a pool that has admitted a new partition 2."""
    keys = PoolKeys.generate(POOL_ID, 1, SecretBytes(bytes(32)))
    history = StoreHistory(keys, keys)
    pool = PoolRecord(
        epoch=1,
        header_digest=chain.value_digest(header_of(1)),
        drained=frozenset({2}),
        admissions={2: Admission(1, ADMITTED, 77)},
    )
    history.commit({POOL: pool}, header_of(1))
    replica = new_replica(keys, index, incarnation)
    history_replica = history.replica(keys)
    publish(replica, state=history_replica.snapshot.state, head=history_replica.snapshot.head)
    return replica


def service_of(replica: Replica, directory: Path, *, healthy: bool = False) -> EnclaveService:
    """Return the enclave service of a partition that is drained and holds no lease."""

    def decide_without_a_lease(*_: object) -> bytes:
        raise NotFresh("this partition holds no freshness lease at the moment")

    serving = SimpleNamespace(
        replica=replica,
        committer=SimpleNamespace(submit=decide_without_a_lease),
        real_time_ms=lambda: time.time_ns() // 1_000_000,
    )
    replica.lease.drained = True
    partition = SimpleNamespace(
        settings=SimpleNamespace(index=replica.index),
        holding_keys=lambda: serving,
        state=PartitionState.DRAINED,
        status=SimpleNamespace(state=PartitionState.DRAINED, quarantine_cause=None),
        firmware=SimpleNamespace(confirmed=True, failure=Failure.UNSPECIFIED),
        faults=SimpleNamespace(fault=None),
        node_conditions=NodeConditions(),
        state_directory=SimpleNamespace(incarnation=replica.renewals.incarnation),
    )
    commands = Commands(cast("Partition", cast("Any", partition)), CommandCounter(directory))
    return EnclaveService(commands, lambda: healthy)


def resume(service: EnclaveService) -> None:
    now_ms = time.time_ns() // 1_000_000
    call: Any = SimpleNamespace(record=None, deadline=Deadline.after(1))
    service.Resume(enclave_pb2.ResumeRequest(counter=now_ms, expires_ms=now_ms + 10_000), call)


def status(service: EnclaveService) -> enclave_pb2.GetStatusResponse:
    call: Any = None
    return service.GetStatus(enclave_pb2.GetStatusRequest(), call)


@pytest.mark.parametrize(
    ("seen", "expected"),
    [({}, {2}), ({2: ADMITTED - 1}, {2}), ({2: ADMITTED}, set()), ({2: ADMITTED + 5}, set())],
)
def test_a_replacement_has_ended_when_the_new_partition_was_seen(
    seen: dict[int, int], expected: set[int]
) -> None:
    pool = PoolRecord(admissions={2: Admission(1, ADMITTED, 77, ready=True)})
    assert half_replaced(pool, seen) == expected


@pytest.mark.parametrize("healthy", [False, True])
def test_the_status_always_includes_the_health(tmp_path: Path, healthy: bool) -> None:
    """Without the field, the controller makes a second call in every polling round."""
    response = status(service_of(replica_of(2, 3), tmp_path, healthy=healthy))
    assert (response.HasField("healthy"), response.healthy) == (True, healthy)


def test_replaced_partition_rejects_resume_definitely_without_a_lease(tmp_path: Path) -> None:
    """It will never hold a lease again, so a "not fresh" error would be retried forever."""
    service = service_of(replica_of(2, 3), tmp_path)
    with pytest.raises(PartitionReplaced) as refused:
        resume(service)
    assert refused.value.definite
    assert refused.value.code == "FAILED_PRECONDITION"
    assert status(service).replaced


def test_the_new_partition_and_the_others_are_not_replaced(tmp_path: Path) -> None:
    for index, incarnation in ((2, ADMITTED), (0, 3)):
        directory = tmp_path / str(index)
        directory.mkdir()
        service = service_of(replica_of(index, incarnation), directory)
        assert not status(service).replaced
        with pytest.raises(NotFresh):
            resume(service)
    assert replica_of(0, 3).peers.half_replaced() == {2}, (
        "one that serves tells of it when the old one is dead"
    )
