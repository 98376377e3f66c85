"""G1, G6: a loaded pool equals the written pool, even though most records are decrypted lazily."""

from __future__ import annotations

import pytest

from hsm_pool.common.secret import SecretBytes
from hsm_pool.partition.core.idempotency import find_stored_request
from hsm_pool.partition.core.model import (
    POOL,
    Curve,
    KeyPayload,
    KeyType,
    ObjectRecord,
    ObjectVersion,
    Record,
    RecordName,
    RequestRecord,
    SealedMaterial,
    name_of,
    object_name,
    request_name,
    version_name,
)
from hsm_pool.partition.core.state import Overlay
from hsm_pool.partition.store import chain, lazy_records
from hsm_pool.partition.store.replica import Replica
from hsm_pool.partition.store.sealing import PoolKeys
from tests.support.core_commands import oid
from tests.unit.partition.store.epoch_story import POOL_ID, Story, header_of, pool_of, revision_of

ANSWERS = 12


def answer(number: int, reply: bytes = b"reply") -> RequestRecord:
    return RequestRecord(bytes([number]) * 32, b"d" * 32, reply, number)


def version(number: int, tags: dict[str, str] | None = None) -> ObjectVersion:
    return ObjectVersion(
        oid(f"key-{number}"),
        "a" * 32,
        KeyPayload(KeyType.EC, Curve.P256, 0, public_key_der=b"public"),
        SealedMaterial(1, b"n" * 12, b"c" * 32),
        created_ms=1,
        updated_ms=1,
        tags=tags or {},
    )


@pytest.fixture
def story() -> Story:
    """Three keys with one version each, and as many stored responses as one eviction would remove."""
    keys = PoolKeys.generate(POOL_ID, 1, SecretBytes(bytes(32)))
    told = Story(keys, keys)
    told.commit({POOL: pool_of(1)}, header_of(1))
    for number in range(3):
        records: tuple[Record, ...] = (ObjectRecord(oid(f"key-{number}"), ("a" * 32,)), version(number))
        told.commit({name_of(record): record for record in records})
    for number in range(ANSWERS):
        told.commit({name_of(answer(number)): answer(number)})
    return told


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


def loaded(story: Story) -> Replica:
    replica = Replica(story.new, 0, 1)
    # As read from the store, in the order of the ids, which are random.
    replica.load(100, dict(sorted(story.store.items())), (story.head.sequence, story.head.digest))
    return replica


def test_retry_gets_the_stored_response_and_decrypts_only_that_record(
    story: Story, opened: list[RecordName]
) -> None:
    """G1: a request is retried after the partition has restarted."""
    state = loaded(story).state
    assert opened == []
    assert (state.request_count(), state.get(request_name(b"other"))) == (ANSWERS, None)
    for _ in range(2):
        assert find_stored_request(Overlay(state), bytes([7]) * 32, b"d" * 32) == answer(7)
    assert opened == [name_of(answer(7))]
    assert state.get(name_of(answer(7))) is state.get(name_of(answer(7)))
    assert state.oldest_requests(9) == [answer(number) for number in range(9)]
    assert len(opened) == 9


def test_stored_responses_keep_their_eviction_order(story: Story) -> None:
    """Holds for a partition that loaded the responses and for one that applied them all."""
    replicas = [story.replica(story.new), loaded(story)]
    new = answer(99)
    story.commit({name_of(answer(0)): None, name_of(answer(5)): None, name_of(new): new})
    kept = [answer(number) for number in range(ANSWERS) if number not in (0, 5)]
    for replica in replicas:
        replica.apply(revision_of(dict(story.made[-1].puts) | dict.fromkeys(story.made[-1].deletes), 101))  # type: ignore[arg-type]
        assert replica.state.oldest_requests(99) == [*kept, new]
        assert replica.state.request_count() == len(kept) + 1
        assert replica.state.get(name_of(answer(5))) is None
        assert replica.state.bytes_held("request") > 0


def test_a_changed_version_is_the_new_one_and_a_purged_one_is_gone(story: Story) -> None:
    """G2: holds whether or not the old version was already decrypted."""
    for look in (True, False):
        replica = loaded(story)
        state = replica.state
        names = [version_name(oid(f"key-{number}"), "a" * 32) for number in range(3)]
        if look:
            assert [state.get(name) for name in names] == [version(number) for number in range(3)]
        removed: list[RecordName] = []
        replica.on_removed = removed.append
        changed = version(0, {"changed": "yes"})
        puts = chain.build_transaction(
            story.new,
            0,
            story.head,
            story.table,
            {names[0]: changed, names[1]: None, object_name(oid("key-1")): None},
            [b"audit"],
        )
        replica.apply(revision_of(dict(puts.puts) | dict.fromkeys(puts.deletes), 101))  # type: ignore[arg-type]
        assert [replica.state.get(name) for name in names] == [changed, None, version(2)]
        assert sorted(removed) == sorted([names[1], object_name(oid("key-1"))])
        assert replica.state.key_count() == 2
        assert [state.get(name) for name in names] == [version(number) for number in range(3)]
        assert state.get(names[2]) is replica.state.get(names[2])
        assert names[1] not in replica.state.names()


def test_reloading_a_table_reports_removed_records(story: Story) -> None:
    """Cached private keys are evicted together with their versions."""
    replica = loaded(story)
    name = version_name(oid("key-1"), "a" * 32)
    assert replica.state.get(name)
    removed: list[RecordName] = []
    replica.on_removed = removed.append
    for gone in (name, object_name(oid("key-1"))):
        story.commit({gone: None})
        del story.store[chain.record_key(story.new.opaque_id(gone))]
    replica.load(200, story.store, (replica.head.sequence, replica.head.digest))
    assert sorted(removed) == sorted([name, object_name(oid("key-1"))])


def test_threads_that_decrypt_a_record_concurrently_get_one_object(
    story: Story, monkeypatch: pytest.MonkeyPatch
) -> None:
    """A second object would look like a change to a request that holds the first."""
    state, name = loaded(story).state, name_of(version(1))
    open_as_record = lazy_records.open_as_record
    first: list[Record | None] = []

    def overtaken(*arguments: object) -> tuple[int, RecordName, Record]:
        monkeypatch.undo()
        first.append(state.get(name))
        return open_as_record(*arguments)  # type: ignore[arg-type]

    monkeypatch.setattr(lazy_records, "open_as_record", overtaken)
    assert state.get(name) is first[0] is state.get(name)
