"""A store that fills up: clients are rejected first, and a pool that hit its quota recovers (G1).

The node settings lower the quota to a few MiB, so that filling it takes seconds.
"""

from __future__ import annotations

import contextlib
import json
import threading
import uuid
from collections.abc import Callable, Iterator
from pathlib import Path

import grpc
import pytest

from hsm_pool.cli.pool.up.pool_start import PoolStart
from hsm_pool.client.pool import Pool
from hsm_pool.errors import MHSMError, StoreFull
from mhsm.etcd.v3 import rpc_pb2, rpc_pb2_grpc
from mhsm.keys.v1 import keys_pb2
from tests.support.running_pool import RunningPool, TestOfficer, mhsm, until

pytestmark = [pytest.mark.pool, pytest.mark.slow, pytest.mark.timeout(900)]
QUOTA_BYTES = 24 * 1024 * 1024
VALUE_BYTES = 64 * 1024
"""Small, like the pool's records. Larger values leave free pages, so etcd's file would not look full."""
FAT = {f"{number:02d}" + "\U0001f600" * 254: "\U0001f511" * 256 for number in range(14)}


def start_with_stored_quota(pool: RunningPool) -> None:
    """Start a pool without ``mhsm up``, which would raise its quota."""
    start = PoolStart(pool.directory)
    start.begin()
    start.await_ready()


def start_small_pool(make_pool: Callable[..., RunningPool], officers: list[TestOfficer]) -> RunningPool:
    """Start a pool whose store members have a small quota."""
    pool = make_pool(attended=False)
    pool.down()
    for index in range(3):
        for name, part in (("partition.json", "store"), ("node.json", "store_member")):
            file = pool.directory / "nodes" / str(index) / name
            document = json.loads(file.read_text())
            document[part]["quota_bytes"] = QUOTA_BYTES
            file.write_text(json.dumps(document))
    start_with_stored_quota(pool)
    pool.activate(officers, 2)
    return pool


@pytest.fixture(scope="module")
def small(make_pool: Callable[..., RunningPool], officers: list[TestOfficer]) -> RunningPool:
    return start_small_pool(make_pool, officers)


@contextlib.contextmanager
def store_channel(pool: RunningPool) -> Iterator[grpc.Channel]:
    store = pool.connection.store
    credentials = grpc.ssl_channel_credentials(
        Path(store["ca_file"]).read_bytes(),
        Path(store["key_file"]).read_bytes(),
        Path(store["certificate_file"]).read_bytes(),
    )
    with grpc.secure_channel(pool.connection.partitions[0].store_endpoint, credentials) as channel:
        yield channel


def store_status(pool: RunningPool) -> rpc_pb2.StatusResponse:
    with store_channel(pool) as channel:
        stub = rpc_pb2_grpc.MaintenanceStub(channel)
        return stub.Status(rpc_pb2.StatusRequest(), timeout=60, wait_for_ready=True)


def fill(pool: RunningPool) -> None:
    """Overwrite one key outside the pool's data until its history fills etcd's quota."""
    with store_channel(pool) as channel:
        stub = rpc_pb2_grpc.KVStub(channel)
        for _ in range(4 * QUOTA_BYTES // VALUE_BYTES):
            try:
                stub.Put(rpc_pb2.PutRequest(key=b"/not-the-pool", value=bytes(VALUE_BYTES)), timeout=60)
            except grpc.RpcError as error:
                assert "space exceeded" in error.details()
                return
    raise AssertionError("the quota was not met")


def await_free_space(pool: RunningPool) -> None:
    """Wait until all partitions serve, and report free space again."""
    until(lambda: not store_status(pool).errors, 120, "the end of the quota alarm")
    pool.await_states(["SERVING"] * 3)
    until(
        lambda: not any(pool.status(index).store_full for index in range(3)), 240, "free space in the store"
    )


@pytest.mark.full
def test_a_restart_heals_a_pool_whose_store_hit_its_quota(small: RunningPool) -> None:
    """G1: no lease can be renewed, but compaction, defragmentation and clearing the alarm need no write."""
    with small.client() as client:
        created = client.create_key("kept", key_type=keys_pb2.KEY_TYPE_EC, curve=keys_pb2.CURVE_P256)
    with contextlib.ExitStack() as stopped:
        for index in range(3):
            stopped.enter_context(small.paused(index, "partition"))  # they would free space
        fill(small)
        small.down()
    start_with_stored_quota(small)
    await_free_space(small)
    with small.client() as client:
        assert client.get_key("keys/kept").name == created.name
        client.create_key("after", key_type=keys_pb2.KEY_TYPE_EC, curve=keys_pb2.CURVE_P256)
    status = store_status(small)
    assert not list(status.errors)
    assert status.db_size < QUOTA_BYTES


@pytest.mark.full
def test_a_pool_heals_without_a_restart_too(small: RunningPool) -> None:
    with contextlib.ExitStack() as stopped:
        for index in range(3):
            stopped.enter_context(small.paused(index, "partition"))
        fill(small)
    await_free_space(small)
    with small.client() as client:
        client.create_key("later", key_type=keys_pb2.KEY_TYPE_EC, curve=keys_pb2.CURVE_P256)


@pytest.mark.full
def test_a_write_flood_is_rejected_without_stopping_the_pool(
    make_pool: Callable[..., RunningPool], officers: list[TestOfficer]
) -> None:
    """G8: the client gets a typed, definite error; leases, reads, cryptography and deletions still work."""
    small = start_small_pool(make_pool, officers)  # the flood leaves its store full
    with small.client() as client:
        for key_id in ("flooded", "other", "steady"):
            client.create_key(key_id, key_type=keys_pb2.KEY_TYPE_EC, curve=keys_pb2.CURVE_P256)
    stop, refused, others = threading.Event(), list[StoreFull](), list[MHSMError]()

    def flood() -> None:
        with small.client() as client:
            while not stop.is_set():
                try:
                    client.update_key("keys/flooded", tags={**FAT, "more": str(uuid.uuid4())})
                except StoreFull as error:
                    refused.append(error)
                    stop.wait(0.05)
                except MHSMError as error:
                    if error.definite:  # otherwise a response was late; the next change is rejected
                        others.append(error)

    threads = [threading.Thread(target=flood) for _ in range(6)]
    for thread in threads:
        thread.start()
    try:
        shown = ("status", "--data-dir", str(small.directory))
        until(
            lambda: "the store is nearly full" in mhsm(*shown, check=False).stdout, 120, "the status says so"
        )
        with small.client() as client:
            client.sign("keys/steady", "ES256", bytes(32))
            assert client.get_key("keys/other").name
            until(lambda: _is_refused(client), 120, "another client's growth is refused")
            client.delete_key("keys/other")
            client.purge_deleted_key("keys/other")
    finally:
        stop.set()
        for thread in threads:
            thread.join()
    assert (refused[0].code, refused[0].definite) == ("RESOURCE_EXHAUSTED", True)
    assert not others
    assert "raise its quota to 2 GiB" in refused[0].message
    small.await_states(["SERVING"] * 3)
    small.down()
    small.up()  # raises the quota, because no purge frees the responses that the flood has cached
    await_free_space(small)
    with small.client() as client:
        assert not _is_refused(client)


def _is_refused(client: Pool) -> bool:
    try:
        client.update_key("keys/steady", tags={"a": str(uuid.uuid4())})
    except StoreFull:
        return True
    except MHSMError as error:
        if error.definite:
            raise
    return False
