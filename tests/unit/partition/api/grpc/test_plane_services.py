"""G3, G5, G6: checks that the pool's internal services apply in addition to the interceptor's."""

from __future__ import annotations

import math
import threading
import time
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from contextlib import nullcontext
from dataclasses import replace
from pathlib import Path
from types import SimpleNamespace
from typing import Any
from unittest.mock import Mock

import pytest

from hsm_pool import errors
from hsm_pool.common.health.disk_reports import DiskReport
from hsm_pool.common.health.member_health import MemberHealth
from hsm_pool.common.health.node_condition import NodeCondition, Obstacle
from hsm_pool.partition.api.grpc import plane_services
from hsm_pool.partition.api.grpc.enclave_service import EnclaveService
from hsm_pool.partition.api.grpc.plane_services import NodeService, PeerService
from hsm_pool.partition.audit.record import Operation
from hsm_pool.partition.core.cluster import membership
from hsm_pool.partition.core.model import POOL, Admission, PoolRecord
from hsm_pool.partition.deadline import Deadline
from hsm_pool.partition.firmware.failures import Failure
from hsm_pool.partition.runtime.command_counter import CommandCounter
from hsm_pool.partition.runtime.node_conditions import NodeConditions
from hsm_pool.partition.runtime.status import PartitionState
from hsm_pool.partition.services.admin import controller
from hsm_pool.partition.services.pipeline.authorization import Caller
from hsm_pool.partition.services.pipeline.operations import Kind
from mhsm.enclave.v1 import enclave_pb2
from mhsm.node.v1 import node_pb2
from mhsm.peer.v1 import peer_pb2
from tests.support.states import MutableState

CALL: Any = SimpleNamespace(
    caller=Caller("spiffe://pool/fabric", Kind.FABRIC),
    record=Operation("", "spiffe://pool/fabric"),
    deadline=Deadline(math.inf),
    context=SimpleNamespace(auth_context=lambda: {"x509_pem_cert": [b"certificate"]}),
)


class Partition:
    """A stub of partition 0 with a configurable drain state and lease."""

    def __init__(self) -> None:
        self.settings = SimpleNamespace(index=0, store=SimpleNamespace(member_peer_urls=()))
        self.state = PartitionState.DRAINED
        self.lease = 3.0
        self.commit: Callable[[], None] = lambda: None
        self.core = MutableState()
        self.submitted: list[Any] = []
        # The three sets of partitions differ, to show which one a command's decision uses.
        replica = SimpleNamespace(
            snapshot=SimpleNamespace(state=self.core, head=SimpleNamespace(sequence=7)),
            lease=SimpleNamespace(
                drained=True,
                deferred_drain=nullcontext,
                remaining=lambda: self.lease,
                is_available=lambda: bool(self.lease),
            ),
            peers=SimpleNamespace(
                await_awake=lambda _: None,
                await_serving=lambda: frozenset({1, 2}),
                serving=lambda: frozenset({0}),
                available=lambda: frozenset({0}),
                lease_holders=lambda: frozenset({0, 1, 2}),
                is_housekeeper=lambda: True,
                incarnation=lambda _: 3,
                boot_count_min=lambda _: 0,
                half_replaced=frozenset,
            ),
            clock=SimpleNamespace(agreed_time_ms=lambda: None),
        )
        committer = SimpleNamespace(submit=self._submit)
        self._serving = SimpleNamespace(
            replica=replica,
            committer=committer,
            keyring=object,
            real_time_ms=lambda: time.time_ns() // 1_000_000,
        )
        self.state_directory = SimpleNamespace(incarnation=1)
        self.firmware = SimpleNamespace(
            refresh=lambda: None, note_restart=lambda: None, confirmed=True, failure=Failure.UNSPECIFIED
        )
        self.node_conditions = NodeConditions()
        self.peer_disks = SimpleNamespace(recent=dict)
        self.faults = SimpleNamespace(fault=None)
        self.key_provider = SimpleNamespace(begin=lambda: b"nonce", give=self.give)
        self.on_giving: Callable[[], None] = lambda: None

    @property
    def status(self) -> Any:
        return SimpleNamespace(state=self.state, quarantine_cause=None)

    def _submit(self, mutation: Any, _: float) -> None:
        self.submitted.append(mutation.command)
        self.commit()

    def serving(self) -> Any:
        return self._serving

    store = None

    def give(self, *_: object) -> peer_pb2.HealResponse:
        self.on_giving()
        return peer_pb2.HealResponse()

    def holding_keys(self) -> Any:
        return self._serving

    def serving_or_unconfirmed(self) -> Any:
        return self._serving


class Commands:
    """Sends commands with increasing counters to an enclave service."""

    def __init__(self, directory: Path) -> None:
        self.partition = Partition()
        commands = controller.Commands(self.partition, CommandCounter(directory))  # type: ignore[arg-type]
        self.service = EnclaveService(commands, lambda: True)
        self._counter = time.time_ns() // 1_000_000

    def send(self, verb: str, **fields: int) -> Any:
        self._counter += 1
        stamp = {"counter": self._counter, "expires_ms": self._counter + 30_000, **fields}
        return getattr(self.service, verb)(getattr(enclave_pb2, f"{verb}Request")(**stamp), CALL)


@pytest.fixture
def commands(tmp_path: Path) -> Commands:
    return Commands(tmp_path)


@pytest.mark.parametrize("node", [1, 2])
def test_the_controller_learns_which_node_has_an_obstacle(commands: Commands, node: int) -> None:
    commands.partition.node_conditions.record(node, NodeCondition.HEALTHY, Obstacle("NO_SPACE", "full"))
    status = commands.service.GetStatus(enclave_pb2.GetStatusRequest(), CALL)
    assert (status.first_peer_blocked, status.second_peer_blocked) == (node == 1, node == 2)


def test_commands_are_rejected_after_a_restart_command(
    commands: Commands, monkeypatch: pytest.MonkeyPatch
) -> None:
    """G5: a partition that is resumed while its process exits would count as serving and then disappear."""
    ended: list[int] = []
    monkeypatch.setattr(controller.os, "kill", lambda process, _: ended.append(process))
    commands.send("Restart")
    assert len(ended) == 1
    for verb in ("Resume", "Restart"):
        with pytest.raises(errors.PartitionStarting):
            commands.send(verb)
    assert len(ended) == 1


def test_commands_are_obeyed_when_the_clocks_were_set_back(commands: Commands) -> None:
    """The clock for keys never goes back; if commands used it, they would all expire until it caught up."""
    ahead_ms = 2 * 3600 * 1000
    commands.partition.holding_keys().now_ms = lambda: time.time_ns() // 1_000_000 + ahead_ms
    commands.send("Resume")
    assert len(commands.partition.submitted) == 1


@pytest.mark.parametrize("verb", ["Drain", "Relinquish", "Restart", "Heal"])
def test_floor_counts_partitions_that_report_themselves_as_serving(
    verb: str, commands: Commands, monkeypatch: pytest.MonkeyPatch
) -> None:
    """G5: not possible lease holders, nor the set known right after a start. Status reports no more."""
    monkeypatch.setattr(controller.os, "kill", lambda *_: None)
    partition = commands.partition
    partition.holding_keys().replica.lease.drained = verb == "Restart"
    admission = Admission(1, 4, 0, ready=True)
    partition.core.apply({POOL: PoolRecord(admissions={1: admission})})
    commands.send(verb, **({"index": 1} if verb == "Heal" else {}))
    (command,) = partition.submitted
    assert command.serving == {1, 2}
    assert command.index == (1 if verb == "Heal" else 0)
    assert commands.service.GetStatus(enclave_pb2.GetStatusRequest(), CALL).serving_count == 1


@pytest.mark.parametrize(("used", "number"), [(0, 2), (1, 2), (2, 3)])
def test_a_replacement_that_lost_its_disk_before_it_was_seen_gets_a_new_admission(commands, used, number):
    partition = commands.partition
    partition.core.apply({POOL: PoolRecord(admissions={1: Admission(2, 2**21, 0, ready=True)})})
    partition.peer_disks.recent = lambda: {1: DiskReport(used_admission=used)}
    commands.send("Heal", index=1)
    command = replace(partition.submitted[0], serving=frozenset({0, 2}))
    partition.core.apply(membership.apply(command, partition.core))
    assert partition.core.pool().admissions[1].number == number


@pytest.mark.parametrize("failed", range(3))
@pytest.mark.parametrize("health", [MemberHealth.NO_QUORUM, MemberHealth.UNREACHABLE])
@pytest.mark.parametrize("fails_after_commit", [False, True])
def test_a_replacement_needs_both_remaining_etcd_members(commands, failed, health, fails_after_commit):
    """G5: two partitions can serve through the member that the replacement would remove."""
    partition = commands.partition
    partition.settings.store.member_peer_urls = ("a", "b", "c")
    partition.core.apply({POOL: PoolRecord(admissions={1: Admission(1, 4, 0)})})
    faulty = [health if node == failed else MemberHealth.HEALTHY for node in range(3)]
    first = [MemberHealth.HEALTHY] * 3 if fails_after_commit else faulty
    partition.store = Mock(members=dict, member_health=Mock(side_effect=[first, faulty]))
    if failed == 1:
        commands.send("Heal", index=1)
        partition.store.replace_member.assert_called_once()
        return
    with pytest.raises(errors.CommitUnknown if fails_after_commit else errors.FloorOfTwo):
        commands.send("Heal", index=1)
    assert len(partition.submitted) == fails_after_commit
    partition.store.replace_member.assert_not_called()


def test_a_partition_whose_directory_was_deleted_accepts_each_command_once(tmp_path):
    counter = CommandCounter(tmp_path / "deleted")
    counter.accept(5, 2_000, 1_000)
    with pytest.raises(errors.CommandStale):
        counter.accept(5, 2_000, 1_000)


def test_one_command_is_obeyed_at_a_time(commands: Commands) -> None:
    """G5: a second command is rejected immediately and can be retried after the first finishes."""
    begun, proceed = threading.Event(), threading.Event()

    def commit() -> None:
        begun.set()
        assert proceed.wait(20)

    commands.partition.commit = commit
    with ThreadPoolExecutor(1) as other:
        first = other.submit(commands.send, "Resume")
        assert begun.wait(20)
        try:
            with pytest.raises(errors.Overloaded):
                commands.send("Resume")
        finally:
            proceed.set()
        first.result()
    commands.send("Resume")


@pytest.fixture
def caller(monkeypatch: pytest.MonkeyPatch) -> Callable[[int], None]:
    """Return a function that sets the index of the calling partition or node."""
    monkeypatch.setattr(plane_services, "certificate_key", lambda _: b"key")

    def set_to(index: int) -> None:
        monkeypatch.setattr(CALL, "caller", Caller("spiffe://pool/x", Kind.PARTITION, index))

    return set_to


def test_partition_without_a_lease_gives_no_keys(caller: Callable[[int], None]) -> None:
    """G3: after a long isolation it may not know that the requester was replaced or its key revoked."""
    caller(1)
    partition = Partition()
    service = PeerService(partition, None)  # type: ignore[arg-type]
    assert service.BeginHeal(peer_pb2.BeginHealRequest(), CALL).nonce
    service.Heal(peer_pb2.HealRequest(), CALL)
    partition.lease = 0.0
    with pytest.raises(errors.NotFresh):
        service.BeginHeal(peer_pb2.BeginHealRequest(), CALL)
    with pytest.raises(errors.NotFresh):
        service.Heal(peer_pb2.HealRequest(), CALL)


def test_keys_are_not_sent_if_the_lease_expires_during_healing(caller: Callable[[int], None]) -> None:
    """G3: verifying evidence takes time, so the lease is checked again before the response is sent."""
    caller(1)
    partition = Partition()

    def end_the_lease() -> None:
        partition.lease = 0.0

    partition.on_giving = end_the_lease
    with pytest.raises(errors.NotFresh):
        PeerService(partition, None).Heal(peer_pb2.HealRequest(), CALL)  # type: ignore[arg-type]


def test_a_partition_does_not_heal_from_itself(caller: Callable[[int], None]) -> None:
    """G3: an attacker who stole a partition's identity would otherwise get the keys from that partition."""
    caller(0)
    with pytest.raises(errors.PermissionDenied):
        PeerService(Partition(), None).Heal(peer_pb2.HealRequest(), CALL)  # type: ignore[arg-type]


def test_agent_sees_an_admission_only_after_the_etcd_membership_change(
    caller: Callable[[int], None],
) -> None:
    """G1, G6: an etcd member that starts empty before its old ID is removed breaks etcd's guarantees."""
    partition = Partition()
    service = NodeService(partition)  # type: ignore[arg-type]
    caller(2)
    for ready in (False, True):
        admission = Admission(1, 2**20, 77, ready=ready)
        partition.core.apply({POOL: PoolRecord(admissions={2: admission})})
        found = service.GetAdmission(node_pb2.GetAdmissionRequest(), CALL)
        assert (found.number, found.incarnation) == ((1, 2**20) if ready else (0, 0))
    caller(1)
    found = service.GetAdmission(node_pb2.GetAdmissionRequest(), CALL)
    assert found.number == 0, "each agent hears of its own partition only"
