"""The node agent's long poll for the admission of a replacement."""

from __future__ import annotations

import select
import threading
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing
from dataclasses import replace
from pathlib import Path

import grpc
import pytest

from hsm_pool.common import settings
from hsm_pool.common.settings import NodeSettings, PartitionSettings
from hsm_pool.node.etcd.disk_rule import Membership
from hsm_pool.node.node_agent import partition_admission
from hsm_pool.node.node_agent.partition_admission import Admission, AdmissionWatch
from hsm_pool.node.provisioning.layout import NewPool, provision
from mhsm.node.v1 import node_pb2_grpc
from mhsm.node.v1.node_pb2 import GetAdmissionRequest, GetAdmissionResponse

SECONDS_MAX = 20.0


class Peer(node_pb2_grpc.NodeServiceServicer):
    """Partition 1 of a new pool. It reports admission 1, and holds the calls of an agent that knows it."""

    def __init__(self, directory: Path) -> None:
        provision(directory, NewPool(attended=True, recoverable_days=7, etcd_binary="/etcd"))
        self._settings = settings.load(PartitionSettings, directory / "nodes/1/partition.json")
        agent = settings.load(NodeSettings, directory / "nodes/0/node.json")
        self.agent = replace(agent, peer_node_endpoints=(self._settings.node_endpoint,))
        self.holding, self.cancelled = threading.Event(), threading.Event()
        self.number = 1
        self.start()

    def start(self) -> None:
        self._server = grpc.server(ThreadPoolExecutor(2))
        node_pb2_grpc.add_NodeServiceServicer_to_server(self, self._server)
        own = self._settings.node_plane
        pair = Path(own.key_file).read_bytes(), Path(own.certificate_file).read_bytes()
        credentials = grpc.ssl_server_credentials([pair], Path(own.ca_file).read_bytes(), True)
        self._server.add_secure_port(self._settings.node_endpoint, credentials)
        self._server.start()

    def stop(self) -> None:
        self._server.stop(None).wait(SECONDS_MAX)

    def GetAdmission(  # noqa: N802
        self, request: GetAdmissionRequest, context: grpc.ServicerContext
    ) -> GetAdmissionResponse:
        ended = threading.Event()
        if request.known_number == self.number and request.wait_seconds and context.add_callback(ended.set):
            self.holding.set()
            if ended.wait(SECONDS_MAX):
                self.cancelled.set()
        return GetAdmissionResponse(number=self.number, incarnation=7)


@pytest.fixture
def peer(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Iterator[Peer]:
    monkeypatch.setattr(partition_admission, "_PAUSE_SECONDS", 0.01)
    started = Peer(tmp_path / "pool")
    yield started
    started.stop()


def test_an_admission_is_reported_once_and_closing_cancels_the_wait_for_the_next(peer: Peer) -> None:
    results = [Membership.ADDED, Membership.NO_MAJORITY]
    twice = replace(peer.agent, peer_node_endpoints=peer.agent.peer_node_endpoints * 2)
    with closing(AdmissionWatch(twice, 0, results.pop, pytest.fail)) as watch:
        assert select.select([watch.reader], [], [], SECONDS_MAX)[0]
        assert watch.take() == Admission(1, 7, done=False)
        assert results == [], "it must wait for a majority"
        assert peer.holding.wait(SECONDS_MAX)
        assert watch.take() is None
    assert peer.cancelled.wait(SECONDS_MAX)


def test_an_admission_whose_member_has_run_is_not_applied_again(peer: Peer) -> None:
    """G1: the node would join with an empty disk under a live member's ID."""
    used = []
    with closing(AdmissionWatch(peer.agent, 0, lambda: Membership.USED, used.append)) as watch:
        assert peer.holding.wait(SECONDS_MAX)
        assert (watch.take(), used) == (None, [1])


def test_an_admission_does_not_take_the_member_of_its_successor(peer: Peer) -> None:
    taken = []

    def query():
        peer.number = 2
        taken.append(watch.take())
        return Membership.ADDED

    peer.stop()
    with closing(AdmissionWatch(peer.agent, 0, query, pytest.fail)) as watch:
        peer.start()
        assert peer.holding.wait(SECONDS_MAX)
        assert [*taken, watch.take()] == [None, None, Admission(2, 7, done=False)]


def test_the_watch_continues_after_the_partition_restarts(peer: Peer) -> None:
    with closing(AdmissionWatch(peer.agent, 1, pytest.fail, pytest.fail)):
        assert peer.holding.wait(SECONDS_MAX)
        peer.stop()
        peer.holding.clear()
        peer.start()
        assert peer.holding.wait(SECONDS_MAX)
