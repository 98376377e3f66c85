"""A running partition that misses a rotation of the key-encryption key fetches the new key (G2, G4, G6)."""

from __future__ import annotations

import threading

import pytest

from hsm_pool.errors import CeremonyState, KeyNotUsable, MHSMError, PartitionStarting
from hsm_pool.partition.runtime.key_transfer import PeerSilent
from hsm_pool.partition.store import chain
from mhsm.keys.v1 import keys_pb2
from mhsm.record.v1 import record_pb2
from tests.support.running_pool import until

pytestmark = pytest.mark.slow
DIGEST = bytes(32)


@pytest.fixture
def own_pool(make_api_pool, officers):
    pool = make_api_pool(attended=False)
    pool.activate(officers, 2)
    yield pool
    pool.down()


def rotate(pool) -> bool:
    try:
        with pool.client("administrator") as client:
            client.rotate_key_encryption_key(0)
    except CeremonyState:
        return False
    return True


def test_a_partition_serves_nothing_until_it_has_fetched_the_missed_keys(own_pool, monkeypatch, request):
    partition = own_pool.servers[2].partition
    runtime = partition.serving()
    fetch = partition.key_search._fetch_from_peers
    apply = runtime.replica.apply
    send = runtime._follower._send
    reaches_peers = threading.Event()
    reaches_store = threading.Event()
    request.addfinalizer(reaches_store.set)

    def fetch_if_reachable(epoch):
        if not reaches_peers.is_set():
            raise PeerSilent
        return fetch(epoch)

    with own_pool.client(partition=0) as user:
        user.create_key("signer", key_type=keys_pb2.KEY_TYPE_EC, curve=keys_pb2.CURVE_P256)
        monkeypatch.setattr(partition.key_search, "_fetch_from_peers", fetch_if_reachable)
        monkeypatch.setattr(
            runtime.replica, "apply", lambda change: reaches_store.wait(120) and apply(change)
        )
        monkeypatch.setattr(
            runtime._follower, "_send", lambda renewal: reaches_store.wait(120) and send(renewal)
        )
        for _ in range(2):
            until(lambda: rotate(own_pool), 60, "a rotation by two partitions")
        user.update_key("keys/signer", key_attributes=keys_pb2.KeyAttributes(enabled=False))
    reaches_store.set()
    own_pool.await_states(["SERVING", "SERVING", "HEALING"], 60)
    assert "missed a rotation" in own_pool.status(2).state_reason
    assert not runtime.replica.lease.remaining()
    with pytest.raises(PartitionStarting):
        partition.serving()

    reaches_peers.set()
    own_pool.await_states(["SERVING"] * 3)
    assert partition.serving() is runtime
    assert own_pool.status(2).state_reason == ""
    assert partition.key_search._seal.read().holds(runtime.keyring().epoch)
    with own_pool.client(partition=2) as user, pytest.raises(KeyNotUsable):
        user.sign("keys/signer", "ES256", DIGEST)


def forge_epoch(pool, transactions: int) -> dict[str, bytes]:
    """Make the head and the header name an unknown epoch, and return their former values."""
    store = pool.servers[0].partition.store
    with store._changed:  # no transaction commits meanwhile
        before = {key: store.get(key) for key in (chain.HEAD_KEY, chain.HEADER_KEY)}
        head = record_pb2.Head.FromString(before[chain.HEAD_KEY])
        header = record_pb2.PoolHeader.FromString(before[chain.HEADER_KEY])
        head.sequence += transactions
        head.epoch = 2
        header.sealed_epoch.epoch = 2
        forged = {chain.HEAD_KEY: head.SerializeToString(), chain.HEADER_KEY: header.SerializeToString()}
        store.transact(None, None, forged)
    return before


def test_an_epoch_that_was_never_proposed_is_tampering(own_pool):
    forge_epoch(own_pool, transactions=1)
    own_pool.await_states(["QUARANTINED"] * 3, 60)
    assert "(epoch) 2, which no partition proposed" in own_pool.status(0).state_reason


def test_a_forged_epoch_that_might_have_been_missed_stops_the_pool_and_cannot_be_unlocked(own_pool):
    before = forge_epoch(own_pool, transactions=5)
    own_pool.await_states(["HEALING"] * 3, 60)
    assert "tampered with" in own_pool.status(0).state_reason
    with own_pool.client("administrator") as client, pytest.raises(MHSMError, match="requires a locked pool"):
        client.init_recovery(0)
    own_pool.servers[0].partition.store.transact(None, None, before)
    own_pool.await_states(["SERVING"] * 3)
