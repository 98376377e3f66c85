"""G1: maintenance never blocks two etcd members at once.

The members are stubs of etcd's API, because a test cannot control how long a real defragmentation takes.
"""

from __future__ import annotations

import contextlib
import threading
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from dataclasses import replace
from pathlib import Path
from types import SimpleNamespace
from typing import Any, cast

import grpc
import pytest

from hsm_pool.common import settings
from hsm_pool.common.settings import Identity, NodeSettings, PartitionSettings, StoreSettings
from hsm_pool.node.provisioning.layout import NewPool, provision
from hsm_pool.partition.core.cluster.store_space import StoreRoom
from hsm_pool.partition.runtime.jobs import store_maintenance
from hsm_pool.partition.runtime.jobs.store_maintenance import StoreMaintenance
from hsm_pool.partition.store import etcd_client
from hsm_pool.partition.store.etcd_client import EtcdClient, EtcdError
from mhsm.etcd.v3 import rpc_pb2, rpc_pb2_grpc

SECONDS_MAX = 20.0
QUOTA_BYTES = 2**30
LARGE_BYTES = QUOTA_BYTES - 1


class Member(rpc_pb2_grpc.MaintenanceServicer, rpc_pb2_grpc.KVServicer, rpc_pb2_grpc.ClusterServicer):
    """A member whose database file is too large until it is defragmented.

    Unless it is quick, calls fail at once with DEADLINE_EXCEEDED from then until :meth:`finish`.
    """

    def __init__(self, identity: Identity) -> None:
        self.version = "3.4.23"
        self.errors: list[str] = []
        self.size_bytes = LARGE_BYTES
        self.in_use_bytes = 0
        self.revision = 0
        self.begun = threading.Event()
        self.ended = threading.Event()
        self.quick = False
        self._server = grpc.server(ThreadPoolExecutor(8))
        rpc_pb2_grpc.add_MaintenanceServicer_to_server(self, self._server)
        rpc_pb2_grpc.add_KVServicer_to_server(self, self._server)
        rpc_pb2_grpc.add_ClusterServicer_to_server(self, self._server)
        pair = (Path(identity.key_file).read_bytes(), Path(identity.certificate_file).read_bytes())
        port = self._server.add_secure_port("127.0.0.1:0", grpc.ssl_server_credentials([pair]))
        self.endpoint = f"127.0.0.1:{port}"
        self._server.start()

    def Status(self, _request: Any, _context: Any) -> rpc_pb2.StatusResponse:  # noqa: N802
        """Respond even during defragmentation, as etcd does."""
        return rpc_pb2.StatusResponse(
            header=rpc_pb2.ResponseHeader(revision=self.revision),
            db_size=self.size_bytes,
            db_size_in_use=self.in_use_bytes,
            version=self.version,
            errors=self.errors,
        )

    def MemberList(self, _request: Any, _context: Any) -> rpc_pb2.MemberListResponse:  # noqa: N802
        return rpc_pb2.MemberListResponse()

    def Compact(self, _request: Any, _context: Any) -> rpc_pb2.CompactionResponse:  # noqa: N802
        return rpc_pb2.CompactionResponse()

    def Defragment(self, _request: Any, context: grpc.ServicerContext) -> Any:  # noqa: N802
        self.begun.set()
        if self.quick:
            self.finish()
        self._check(context)
        return rpc_pb2.DefragmentResponse()

    def Range(self, _request: Any, context: grpc.ServicerContext) -> Any:  # noqa: N802
        self._check(context)
        return rpc_pb2.RangeResponse()

    def _check(self, context: grpc.ServicerContext) -> None:
        if self.begun.is_set() and not self.ended.is_set():
            context.abort(grpc.StatusCode.DEADLINE_EXCEEDED, "")

    def finish(self) -> None:
        """Complete the defragmentation."""
        self.size_bytes = 0
        self.ended.set()

    def stop(self) -> None:
        self._server.stop(None).wait(SECONDS_MAX)


@pytest.fixture(scope="module")
def pool(tmp_path_factory: pytest.TempPathFactory) -> tuple[StoreSettings, Identity]:
    """Return the store settings and a member's TLS identity."""
    directory = tmp_path_factory.mktemp("pool") / "data"
    provision(directory, NewPool(attended=True, recoverable_days=7, etcd_binary="/etcd"))
    node = directory / "nodes" / "0"
    member = settings.load(NodeSettings, node / "node.json").store_member
    assert member
    return settings.load(PartitionSettings, node / "partition.json").store, member.client_identity


@pytest.fixture
def members(pool: tuple[StoreSettings, Identity]) -> Iterator[list[Member]]:
    members = sorted((Member(pool[1]) for _ in range(3)), key=lambda member: member.endpoint)
    yield members
    for member in members:
        member.stop()


@pytest.fixture
def upkeep(
    pool: tuple[StoreSettings, Identity], members: list[Member], monkeypatch: pytest.MonkeyPatch
) -> Iterator[StoreMaintenance]:
    """The upkeep of a partition whose own member is the last one, with timeouts for a busy machine."""
    monkeypatch.setattr(etcd_client, "CALL_SECONDS", SECONDS_MAX)
    options = dict(etcd_client.CHANNEL_OPTIONS) | {"grpc.min_reconnect_backoff_ms": 60_000}  # the handshake
    monkeypatch.setattr(etcd_client, "CHANNEL_OPTIONS", tuple(options.items()))
    monkeypatch.setattr(store_maintenance, "_DEFRAGMENT_PAUSE_SECONDS", 0.0)
    endpoints = tuple(member.endpoint for member in reversed(members))
    store = replace(pool[0], endpoints=endpoints, quota_bytes=QUOTA_BYTES)
    # The members are fakes, so only the maintenance treats them as the pool's own.
    with contextlib.closing(EtcdClient(replace(store, member_peer_urls=()))) as client:
        yield StoreMaintenance(client, store, cast("Any", None), cast("Any", None))


def test_member_is_defragmented_only_after_the_previous_one_finishes(
    upkeep: StoreMaintenance, members: list[Member]
) -> None:
    """Regression: a deadline ends the wait but not the work, so two of three members were blocked."""
    first, second, third = members
    second.quick = third.quick = True
    for _ in range(2):
        with contextlib.suppress(EtcdError):
            upkeep._make_room()
        assert first.begun.is_set()
        assert not second.begun.is_set()
    first.finish()
    upkeep._make_room()
    assert second.ended.is_set()
    assert third.ended.is_set()


def test_member_is_not_defragmented_while_another_one_is_defragmenting(
    upkeep: StoreMaintenance, members: list[Member]
) -> None:
    first, second, third = members
    second.quick = third.quick = True
    first.size_bytes = 0
    first.begun.set()
    upkeep._make_room()
    assert not second.begun.is_set()
    assert not third.begun.is_set()
    first.finish()
    upkeep._make_room()
    assert second.ended.is_set()
    assert third.ended.is_set()


def test_a_member_is_not_defragmented_while_another_one_is_down(
    upkeep: StoreMaintenance, members: list[Member]
) -> None:
    """Unless the quota is exceeded: then writes fail anyway, and only defragmenting restores the store."""
    first, second, third = members
    third.stop()
    first.quick = second.quick = True
    upkeep._make_room()
    assert not first.begun.is_set()
    for member in (first, second):
        member.errors = ["memberID:1 alarm:NOSPACE "]
    with contextlib.suppress(EtcdError):  # this stub cannot disarm the alarm
        upkeep._make_room()
    assert first.ended.is_set()
    assert second.ended.is_set()


def test_a_corrupt_store_is_left_as_it_is(upkeep: StoreMaintenance, members: list[Member]) -> None:
    """It is not compacted, defragmented or disarmed: it is evidence, and an operator must decide."""
    upkeep._replica = cast("Any", SimpleNamespace(lease=SimpleNamespace(stopped=False)))
    for member in members:
        member.errors = ["memberID:1 alarm:CORRUPT ", "memberID:1 alarm:NOSPACE "]
    upkeep._pass()
    assert not any(member.begun.is_set() for member in members)


def test_compaction_leaves_a_starting_partition_a_minute_to_load(monkeypatch: pytest.MonkeyPatch) -> None:
    """Even if the starting partition was the housekeeper and another one has just taken over."""
    clock, compacted = [1_000.0], list[int]()
    replica = SimpleNamespace(peers=SimpleNamespace(compaction_revision=lambda: int(clock[0])))
    store = SimpleNamespace(compact=compacted.append)
    monkeypatch.setattr(store_maintenance, "boot_time", lambda: clock[0])
    about = SimpleNamespace(quota_bytes=QUOTA_BYTES, member_peer_urls=())
    upkeep = StoreMaintenance(*cast("Any", (store, about, replica, None)))
    for clock[0] in (5_000.0, 5_059.0, 5_060.0, 5_120.0):
        upkeep._compact(StoreRoom(1, 1, QUOTA_BYTES))
    assert compacted == [4_999, 5_059]
    clock[0] = 5_121.0  # when space is short, compaction takes priority
    upkeep._compact(StoreRoom(QUOTA_BYTES // 2, QUOTA_BYTES // 2, QUOTA_BYTES))
    upkeep._compact(StoreRoom(QUOTA_BYTES, QUOTA_BYTES, QUOTA_BYTES))
    assert compacted[2:] == [5_120]


def test_the_housekeeper_defragments_another_member_although_its_own_has_room(
    upkeep: StoreMaintenance, members: list[Member]
) -> None:
    """Otherwise the partition beside that member rejects new objects indefinitely."""
    upkeep._replica = cast(
        "Any",
        SimpleNamespace(
            lease=SimpleNamespace(stopped=False),
            peers=SimpleNamespace(is_housekeeper=lambda: True, compaction_revision=lambda: 0),
        ),
    )
    upkeep._committer = cast("Any", SimpleNamespace())
    other, second, own = members
    own.size_bytes = second.size_bytes = 0
    other.quick = True
    upkeep._pass()
    assert other.ended.is_set()
    assert not own.begun.is_set()


def test_under_the_alarm_each_compaction_is_followed_by_one_defragmentation(
    upkeep: StoreMaintenance, members: list[Member], monkeypatch: pytest.MonkeyPatch
) -> None:
    """Regression: etcd kept reporting the compacted history as in use, so the pool never recovered."""
    monkeypatch.setattr(store_maintenance, "_DEFRAGMENT_PAUSE_SECONDS", 3600.0)
    peers = SimpleNamespace(is_housekeeper=lambda: True)
    upkeep._replica = cast("Any", SimpleNamespace(lease=SimpleNamespace(stopped=False), peers=peers))
    upkeep._committer = cast("Any", SimpleNamespace())
    for revision, defragments in ((10, True), (10, False), (20, True)):
        for member in members:
            member.revision = revision
            member.errors = ["memberID:1 alarm:NOSPACE "]
            member.size_bytes = LARGE_BYTES
            member.in_use_bytes = LARGE_BYTES
            member.quick = True
            member.begun.clear()
        with contextlib.suppress(EtcdError):  # this stub cannot disarm the alarm
            upkeep._pass()
        assert [member.begun.is_set() for member in members] == [defragments] * 3
