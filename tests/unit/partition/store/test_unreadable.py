"""G6: an unreadable record is tolerated only if it is an object version that the hash chain covers."""

from __future__ import annotations

from dataclasses import replace

import pytest

from hsm_pool.common.secret import SecretBytes
from hsm_pool.errors import VersionUnreadable
from hsm_pool.partition.core.model import POOL, ObjectRecord, PrincipalRecord, name_of
from hsm_pool.partition.core.objects.unreadable import placeholder
from hsm_pool.partition.store import chain, codec
from hsm_pool.partition.store.sealing import PoolKeys, Tampered, open_version, seal_material
from tests.unit.partition.store.store_history import (
    POOL_ID,
    StoreHistory,
    header_of,
    loaded,
    pool_of,
    revision_of,
    version,
)

PRINCIPAL = PrincipalRecord("someone", ())


@pytest.fixture
def history():
    keys = PoolKeys.generate(POOL_ID, 1, SecretBytes(bytes(32)))
    history = StoreHistory(keys, keys)
    history.commit({POOL: pool_of(1), name_of(PRINCIPAL): PRINCIPAL}, header_of(1))
    add_keys(history, 2)
    return history


def add_keys(history, count):
    versions = [version(number) for number in range(count)]
    objects = [ObjectRecord(entry.object_id, (entry.version_id,)) for entry in versions]
    history.commit({name_of(record): record for record in (*versions, *objects)})


def commit_garbage(history, record, record_type):
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(codec, "encode", lambda _: (record_type, b"\xff"))
        history.commit({name_of(record): record})


def apply_last(history, replica):
    last = history.transactions[-1]
    replica.apply(revision_of({**last.puts, **dict.fromkeys(last.deletes)}, replica.revision + 1))


def test_the_previous_value_is_not_served_and_the_version_can_be_replaced(history):
    replicas = [history.replica(), loaded(history)]
    name = name_of(version(0))
    commit_garbage(history, version(0), codec.KEY_VERSION)
    for replica in replicas:
        apply_last(history, replica)
    replicas.append(loaded(history))
    for replica in replicas:
        assert replica.snapshot.state.get(name) is None
        assert replica.snapshot.state.get(name_of(version(1))) == version(1)
        assert replica.unreadable.count() == 1
    for record in (None, version(0)):
        history.commit({name: record})
        for replica in replicas:
            apply_last(history, replica)
            assert replica.snapshot.state.get(name) == record
    assert [replica.unreadable.count() for replica in replicas] == [0, 0, 0]


def test_successive_counts_search_the_whole_pool(history):
    add_keys(history, 500)
    commit_garbage(history, version(99), codec.KEY_VERSION)  # its name sorts last
    replica = loaded(history)
    assert [replica.unreadable.count() for _ in range(4)] == [0, 0, 1, 1]


@pytest.mark.parametrize(("record", "record_type"), [(PRINCIPAL, codec.PRINCIPAL), (pool_of(1), codec.POOL)])
@pytest.mark.parametrize("read", [StoreHistory.replica, loaded])
def test_an_unreadable_role_or_pool_record_fails_closed(history, record, record_type, read):
    commit_garbage(history, record, record_type)
    with pytest.raises(Tampered, match="firmware is faulty"):
        read(history)


def test_a_role_that_is_labelled_as_a_version_fails_closed(history):
    commit_garbage(history, PRINCIPAL, codec.KEY_VERSION)
    with pytest.raises(Tampered, match="firmware is faulty"):
        history.replica()


@pytest.mark.parametrize("record", [version(0), PRINCIPAL])
@pytest.mark.parametrize("read", [StoreHistory.replica, loaded])
def test_bytes_that_the_chain_does_not_cover_are_tampering(history, record, read):
    history.commit({name_of(record): record})
    key = chain.record_key(history.new.opaque_id(name_of(record)))
    history.store[key] = history.store[key][:-8] + bytes(8)
    history.transactions[-1].puts[key] = history.store[key]
    with pytest.raises(Tampered) as caught:
        read(history)
    assert "firmware" not in str(caught.value)


@pytest.mark.parametrize("read", [StoreHistory.replica, loaded])
def test_any_exception_of_the_decoder_affects_only_the_versions(history, monkeypatch, read):
    monkeypatch.setattr(codec, "decode_version", lambda _: [].pop())
    assert read(history).unreadable.count() == 2


def test_a_placeholder_is_unreadable_although_its_material_decrypts() -> None:
    keys = PoolKeys.generate(POOL_ID, 1, SecretBytes(bytes(32)))
    empty = placeholder(version(1).object_id, version(1).version_id)
    sealed = seal_material(keys, empty.object_id, empty.version_id, empty.payload, SecretBytes(b""))
    assert open_version(keys, replace(empty, sealed_material=sealed, created_ms=1)).reveal() == b""
    with pytest.raises(VersionUnreadable):
        open_version(keys, replace(empty, sealed_material=sealed))
