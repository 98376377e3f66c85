"""A real single-member etcd with the certificates and flags that a pool uses."""

from __future__ import annotations

import contextlib
import shutil
import subprocess
from collections.abc import Iterator
from dataclasses import replace
from pathlib import Path

from hsm_pool.common import settings
from hsm_pool.common.settings import NodeSettings, PartitionSettings, StoreSettings
from hsm_pool.node.etcd import store_member
from hsm_pool.node.provisioning.layout import NewPool, provision
from hsm_pool.partition.store.etcd_client import EtcdClient
from tests.support.running_pool import until

START_SECONDS_MAX = 60.0


@contextlib.contextmanager
def running_etcd(directory: Path) -> Iterator[StoreSettings]:
    """Run etcd and yield the settings that a partition needs to reach it. Its log is in the directory."""
    binary = shutil.which("etcd")
    assert binary
    provision(directory / "data", NewPool(attended=True, recoverable_days=7, etcd_binary=binary))
    node = directory / "data" / "nodes" / "0"
    member = settings.load(NodeSettings, node / "node.json").store_member
    assert member
    alone = replace(member, initial_cluster=f"{member.name}={member.peer_url}")
    store = settings.load(PartitionSettings, node / "partition.json").store
    store = replace(store, endpoints=store.endpoints[:1], member_peer_urls=())
    with (directory / "etcd.log").open("wb") as log:
        process = subprocess.Popen(store_member.command(alone, joining=False), stderr=log)
    try:
        with contextlib.closing(EtcdClient(store)) as client:
            until(client.nearest_status, START_SECONDS_MAX, (directory / "etcd.log").read_text)
        yield store
    finally:
        process.kill()
        process.wait()
