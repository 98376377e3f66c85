"""G2: the store client and an external cluster of real etcd members."""

from __future__ import annotations

import shutil
from contextlib import ExitStack, closing, suppress
from dataclasses import replace

import pytest

from hsm_pool.common.health.member_health import MemberHealth
from hsm_pool.data_directory import node_settings
from hsm_pool.partition.store.etcd_client import EtcdClient, EtcdError
from tests.support import etcd_by_hand as by_hand
from tests.support.running_pool import until
from tests.unit.node.etcd.members import SECONDS_MAX, Members

pytestmark = [pytest.mark.slow, pytest.mark.full, pytest.mark.needs("etcdctl")]


class Cluster:
    def __init__(self, directory, stack):
        self._directory = directory
        self._stack = stack
        self.processes = stack.enter_context(closing(Members(directory)))
        self.members = [node_settings.agent(directory / "data", index).store_member for index in range(3)]
        self.processes.start(0, 1, 2)
        self.processes.write(b"")

    def client(self, **changes):
        """Return the client of a new process of a partition."""
        store = replace(node_settings.partition(self._directory / "data", 0).store, member_peer_urls=())
        client = EtcdClient(replace(store, **changes), 0, self._directory / "store-cluster.json")
        return self._stack.enter_context(closing(client))


@pytest.fixture
def cluster(tmp_path):
    with ExitStack() as stack:
        yield Cluster(tmp_path, stack)


def write(client):
    def is_written():
        with suppress(EtcdError):
            return client.transact(None, None, {"written": b"value"})
        return None

    until(is_written, SECONDS_MAX, "a write")


def test_the_cluster_can_shrink_to_one_member_and_grow_again(cluster):
    last, second, third = cluster.members
    for member in (third, second):
        write(cluster.client())
        by_hand.retry(last, "member", "remove", by_hand.member_ids(last)[member.peer_url])
    write(cluster.client())
    cluster.processes.kill(1, 2)
    shutil.rmtree(f"{second.data_directory}/member")
    by_hand.retry(last, "member", "add", second.name, f"--peer-urls={second.peer_url}")
    both = ",".join(f"{each.name}={each.peer_url}" for each in (last, second))
    with by_hand.running(replace(second, initial_cluster=both), "--initial-cluster-state=existing"):
        client = cluster.client()
        write(client)
        assert client.member_health()[:2] == [MemberHealth.HEALTHY] * 2


@pytest.mark.parametrize("is_restarted", [False, True])
def test_a_restored_member_gets_no_write(cluster, tmp_path, is_restarted):
    client = cluster.client()
    member = cluster.members[0]
    by_hand.retry(member, "snapshot", "save", tmp_path / "snapshot.db")
    assert client.get("written") is None
    cluster.processes.kill(0)
    by_hand.restore(tmp_path / "snapshot.db", member, with_cluster_flags=False)
    with by_hand.running(member):
        client = cluster.client() if is_restarted else client
        write(client)
        assert by_hand.etcdctl(cluster.members[1], "get", "--prefix", "/").stdout.count("written") == 1
        until(lambda: client.member_health()[0] is MemberHealth.FOREIGN, SECONDS_MAX, "a foreign member")
