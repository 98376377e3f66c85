"""G1, G6: a loaded pool equals the written pool, even though most records are decrypted lazily."""

from __future__ import annotations

import pytest

from hsm_pool.common.secret import SecretBytes
from hsm_pool.partition.core.idempotency import find_stored_request
from hsm_pool.partition.core.model import (
    POOL,
    ObjectRecord,
    Record,
    RecordName,
    RequestRecord,
    name_of,
    object_name,
    request_name,
    version_name,
)
from hsm_pool.partition.core.state import Overlay
from hsm_pool.partition.store import chain, lazy_records
from hsm_pool.partition.store.sealing import PoolKeys
from tests.support.core_commands import oid
from tests.unit.partition.store.store_history import (
    POOL_ID,
    StoreHistory,
    header_of,
    loaded,
    pool_of,
    revision_of,
    version,
)

RESPONSES = 12


def request_record(number: int, reply: bytes = b"reply") -> RequestRecord:
    return RequestRecord(bytes([number]) * 32, b"d" * 32, reply, number)


@pytest.fixture
def history() -> StoreHistory:
    """Three keys with one version each, and as many stored responses as one eviction would remove."""
    keys = PoolKeys.generate(POOL_ID, 1, SecretBytes(bytes(32)))
    history = StoreHistory(keys, keys)
    history.commit({POOL: pool_of(1)}, header_of(1))
    for number in range(3):
        records: tuple[Record, ...] = (ObjectRecord(oid(f"key-{number}"), ("a" * 32,)), version(number))
        history.commit({name_of(record): record for record in records})
    for number in range(RESPONSES):
        history.commit({name_of(request_record(number)): request_record(number)})
    return history


@pytest.fixture
def opened(monkeypatch: pytest.MonkeyPatch) -> list[RecordName]:
    """The names of the records that are decrypted from now on."""
    found: list[RecordName] = []
    open_as_record = lazy_records.open_as_record

    def noted(*arguments: object) -> tuple[int, RecordName, Record]:
        result = open_as_record(*arguments)  # type: ignore[arg-type]
        found.append(result[1])
        return result

    monkeypatch.setattr(lazy_records, "open_as_record", noted)
    return found


def test_retry_gets_the_stored_response_and_decrypts_only_that_record(
    history: StoreHistory, opened: list[RecordName]
) -> None:
    """G1: a request is retried after the partition has restarted."""
    state = loaded(history).snapshot.state
    assert opened == []
    assert (state.request_count(), state.get(request_name(b"other"))) == (RESPONSES, None)
    for _ in range(2):
        assert find_stored_request(Overlay(state), bytes([7]) * 32, b"d" * 32) == request_record(7)
    assert opened == [name_of(request_record(7))]
    assert state.get(name_of(request_record(7))) is state.get(name_of(request_record(7)))
    assert state.oldest_requests(9) == [request_record(number) for number in range(9)]
    assert len(opened) == 9


def test_stored_responses_keep_their_eviction_order(history: StoreHistory) -> None:
    """Holds for a partition that loaded the responses and for one that applied them all."""
    replicas = [history.replica(history.new), loaded(history)]
    new = request_record(99)
    history.commit({name_of(request_record(0)): None, name_of(request_record(5)): None, name_of(new): new})
    kept = [request_record(number) for number in range(RESPONSES) if number not in (0, 5)]
    for replica in replicas:
        replica.apply(
            revision_of(
                dict(history.transactions[-1].puts) | dict.fromkeys(history.transactions[-1].deletes), 101
            )
        )  # type: ignore[arg-type]
        assert replica.snapshot.state.oldest_requests(99) == [*kept, new]
        assert replica.snapshot.state.request_count() == len(kept) + 1
        assert replica.snapshot.state.get(name_of(request_record(5))) is None
        assert replica.snapshot.state.bytes_held("request") > 0


def test_a_changed_version_is_the_new_one_and_a_purged_one_is_gone(history: StoreHistory) -> None:
    """G2: holds whether or not the old version was already decrypted."""
    for look in (True, False):
        removed: list[RecordName] = []
        replica = loaded(history, on_removed=removed.append)
        state = replica.snapshot.state
        names = [version_name(oid(f"key-{number}"), "a" * 32) for number in range(3)]
        if look:
            assert [state.get(name) for name in names] == [version(number) for number in range(3)]
        changed = version(0, {"changed": "yes"})
        puts = chain.build_transaction(
            history.new,
            0,
            history.head,
            history.table,
            {names[0]: changed, names[1]: None, object_name(oid("key-1")): None},
            [b"audit"],
        )
        replica.apply(revision_of(dict(puts.puts) | dict.fromkeys(puts.deletes), 101))  # type: ignore[arg-type]
        assert [replica.snapshot.state.get(name) for name in names] == [changed, None, version(2)]
        assert sorted(removed) == sorted([names[1], object_name(oid("key-1"))])
        assert replica.snapshot.state.object_count() == 2
        assert [state.get(name) for name in names] == [version(number) for number in range(3)]
        assert state.get(names[2]) is replica.snapshot.state.get(names[2])
        assert names[1] not in replica.snapshot.state.names()


def test_reloading_a_table_reports_removed_records(history: StoreHistory) -> None:
    """Cached private keys are evicted together with their versions."""
    removed: list[RecordName] = []
    replica = loaded(history, on_removed=removed.append)
    name = version_name(oid("key-1"), "a" * 32)
    assert replica.snapshot.state.get(name)
    for gone in (name, object_name(oid("key-1"))):
        history.commit({gone: None})
        del history.store[chain.record_key(history.new.opaque_id(gone))]
    replica.load(200, history.store, (replica.snapshot.head.sequence, replica.snapshot.head.digest))
    assert sorted(removed) == sorted([name, object_name(oid("key-1"))])


def test_threads_that_decrypt_a_record_concurrently_get_one_object(
    history: StoreHistory, monkeypatch: pytest.MonkeyPatch
) -> None:
    """A second object would look like a change to a request that holds the first."""
    state, name = loaded(history).snapshot.state, name_of(version(1))
    open_as_record = lazy_records.open_as_record
    first: list[Record | None] = []

    def overtaken(*arguments: object) -> tuple[int, RecordName, Record]:
        monkeypatch.undo()
        first.append(state.get(name))
        return open_as_record(*arguments)  # type: ignore[arg-type]

    monkeypatch.setattr(lazy_records, "open_as_record", overtaken)
    assert state.get(name) is first[0] is state.get(name)
