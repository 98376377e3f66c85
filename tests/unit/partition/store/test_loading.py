"""G6, G7: a table loaded at startup is accepted only if it exactly matches the chain.

Unless a test says otherwise, the attacker has no keys, or only those of an old epoch.
"""

from __future__ import annotations

from collections.abc import Mapping
from itertools import pairwise

import pytest

from hsm_pool import limits
from hsm_pool.common.secret import SecretBytes
from hsm_pool.partition.core.model import (
    POOL,
    ObjectRecord,
    PoolRecord,
    Record,
    RecordName,
    RequestRecord,
    name_of,
    object_name,
)
from hsm_pool.partition.store import chain, codec, loading
from hsm_pool.partition.store.lazy_records import open_as_record
from hsm_pool.partition.store.loading import LoadedTable, audit_records, log_slots, read_table
from hsm_pool.partition.store.sealing import PoolKeys, RolledBack, Tampered, seal_record
from mhsm.record.v1 import record_pb2
from tests.support.core_commands import oid
from tests.unit.partition.store.store_history import (
    POOL_ID,
    StoreHistory,
    copy_of,
    digest_of,
    forge,
    header_of,
    pool_of,
    with_recomputed_macs,
)

Changes = dict[RecordName, Record | None]


def key(number: int, version: str = "a") -> Changes:
    record = ObjectRecord(oid(f"key-{number}"), (version * 32,))
    return {name_of(record): record}


@pytest.fixture
def history() -> StoreHistory:
    """Five transactions: the pool, three keys, and the first of these keys once more."""
    keys = PoolKeys.generate(POOL_ID, 1, SecretBytes(bytes(32)))
    history = StoreHistory(keys, keys)
    history.commit({POOL: pool_of(1)}, header_of(1))
    for changes in (key(1), key(2), key(3), key(1, "b")):
        history.commit(changes)
    return history


def known_of(history: StoreHistory, sequence: int) -> tuple[int, bytes]:
    """Return the head that a partition stores after applying a sequence."""
    return sequence, digest_of(history.transactions[sequence - 1])


def entry_of(history: StoreHistory, sequence: int) -> bytes:
    return history.transactions[sequence - 1].puts[chain.log_key(sequence)]


def slot_key(history: StoreHistory, number: int) -> str:
    return chain.record_key(history.new.opaque_id(object_name(oid(f"key-{number}"))))


def tampered(history: StoreHistory, **changes: bytes | None) -> dict[str, bytes]:
    """Return the store with some slots of the log changed, as ``log_3=value``; None removes one."""
    numbers = {chain.log_key(int(name.removeprefix("log_"))): value for name, value in changes.items()}
    merged = {**history.store, **numbers}
    return {name: value for name, value in merged.items() if value is not None}


def refused(
    history: StoreHistory, values: Mapping[str, bytes], known: tuple[int, bytes] | None, match: str
) -> None:
    with pytest.raises(Tampered, match=match):
        read_table(history.new, values, known)


# -- the honest table ---------------------------------------------------------------------


def test_an_honest_table_is_read_whole(history: StoreHistory) -> None:
    """G1, positive control: the table loads from every possible known head, and from none."""
    for known in (None, *(known_of(history, sequence) for sequence in range(1, 6))):
        loaded = read_table(history.new, history.store, known)
        assert loaded.head == history.head
        assert loaded.header == header_of(1)
        assert loaded.table.root() == history.table.root()
        assert loaded.state.get(object_name(oid("key-1"))) == ObjectRecord(oid("key-1"), ("b" * 32,))
        assert loaded.state.object_ids(9) == [oid("key-1"), oid("key-2"), oid("key-3")]
        names = [POOL, *(object_name(oid(f"key-{number}")) for number in (1, 2, 3))]
        assert loaded.names == {history.new.opaque_id(name): name for name in names}
        first = known[0] + 1 if known else 1
        ids = {sequence: history.transactions[sequence - 1].transaction_id for sequence in range(first, 6)}
        assert dict(loaded.recent) == ids
    with pytest.raises(Tampered, match="lost the head"):
        read_table(history.new, {}, None)


def test_records_are_loaded_in_write_order(history: StoreHistory) -> None:
    """Stored responses are evicted oldest first, even after a restart; their order in the store is random."""
    written = [RequestRecord(bytes([number]) * 32, b"d" * 32, b"r", number) for number in range(12)]
    for record in written:
        history.commit({name_of(record): record})
    as_read = dict(sorted(history.store.items()))
    assert read_table(history.new, as_read, None).state.oldest_requests(20) == written


# -- the log ------------------------------------------------------------------------------


def test_slots_of_the_log_are_not_swapped_copied_or_emptied(history: StoreHistory) -> None:
    """G6, G7: detected at any position, even though the records, the head and its entry are intact."""
    for first, second in pairwise(range(1, 6)):
        early, late = entry_of(history, first), entry_of(history, second)
        copied = {f"log_{second}": early}
        swapped = {f"log_{first}": late, f"log_{second}": early}
        refused(history, tampered(history, **copied), None, "does not follow")
        refused(history, tampered(history, **swapped), None, "does not follow")
        refused(history, tampered(history, **{f"log_{first}": None}), None, f"transaction {first} is missing")
    refused(history, tampered(history, log_3=b"\xff"), None, "log entry")


def test_an_entry_that_lost_its_race_does_not_take_the_winners_place() -> None:
    """G6, G7: the entry is authentic and fits its position; only its audit records differ."""
    keys = PoolKeys.generate(POOL_ID, 1, SecretBytes(bytes(32)))
    history = StoreHistory(keys, keys)
    history.commit({POOL: pool_of(1)}, header_of(1))
    lost = []
    for _ in range(3):
        rival = chain.build_transaction(keys, 1, history.head, history.table, {}, [b"another"])
        lost.append(rival.puts[chain.log_key(rival.sequence)])
        history.commit({})
    read_table(keys, history.store, None)
    # In the middle the next entry reveals it; at the end only the head does.
    refused(history, tampered(history, log_3=lost[1]), None, "digest of the previous log entry")
    refused(history, tampered(history, log_4=lost[2]), None, "does not match the digest of its log entry")
    refused(
        history,
        tampered(history, log_4=lost[2]),
        known_of(history, 3),
        "does not match the digest of its log entry",
    )
    refused(history, tampered(history, log_4=lost[2]), known_of(history, 4), "does not contain the head")


def test_store_must_contain_the_applied_head(history: StoreHistory) -> None:
    """G6: covers a fork, a slot with another entry and an empty slot."""
    for sequence in range(1, 6):
        other = (sequence, b"x" * 32)
        refused(history, history.store, other, rf"does not contain the head .*transaction {sequence}\)")
        for value in (None, entry_of(history, 1 + sequence % 5)):
            values = tampered(history, **{f"log_{sequence}": value})
            refused(history, values, known_of(history, sequence), "does not contain the head")


def test_a_store_that_ends_before_the_applied_head_was_rolled_back(history: StoreHistory) -> None:
    """G6: even with the log intact. A lagging read looks the same once, so the error has its own type."""
    for sequence in (1, 4):
        shorter = StoreHistory(history.old, history.new)
        for transaction in history.transactions[:sequence]:
            shorter.add(transaction)
        log = {name: value for name, value in history.store.items() if name.startswith(chain.LOG_PREFIX)}
        read_table(history.new, shorter.store, None)
        for values in (shorter.store, {**shorter.store, **log}):
            with pytest.raises(RolledBack, match=f"ends at transaction {sequence}, .* applied transaction 5"):
                read_table(history.new, values, known_of(history, 5))


def test_without_a_known_head_the_newest_entries_are_checked(
    history: StoreHistory, monkeypatch: pytest.MonkeyPatch
) -> None:
    """G6: covers the entries whose IDs are remembered; the first is checked by its own sequence number."""
    monkeypatch.setattr(loading, "RECENT_TRANSACTIONS", 2)
    loaded = read_table(history.new, tampered(history, log_1=None, log_2=None, log_3=None), None)
    assert list(loaded.recent) == [4, 5]
    assert list(read_table(history.new, history.store, known_of(history, 1)).recent) == [4, 5]
    refused(
        history,
        tampered(history, log_4=entry_of(history, 3)),
        None,
        "position for transaction 4 contains another entry",
    )
    refused(history, tampered(history, log_5=entry_of(history, 4)), None, "does not follow")


def test_partition_offline_for_longer_than_the_log_ring_can_load(
    history: StoreHistory, monkeypatch: pytest.MonkeyPatch
) -> None:
    """G1, G6: the remaining log is checked, and a known head must match if its slot still exists."""
    monkeypatch.setattr(limits, "LOG_RING_ENTRIES", 4)
    other = StoreHistory(history.old, history.new)
    other.commit({POOL: pool_of(1)}, header_of(1))
    for number in range(2, 10):
        other.commit(key(number))
    assert sum(name.startswith(chain.LOG_PREFIX) for name in other.store) == 4
    for sequence in (1, 4, 5):  # its slot holds a newer entry
        loaded = read_table(history.new, other.store, known_of(other, sequence))
        assert list(loaded.recent) == [7, 8, 9]
        swapped = tampered(other, log_7=entry_of(other, 3))
        refused(
            other, swapped, known_of(other, sequence), "position for transaction 7 contains another entry"
        )
    assert list(read_table(history.new, other.store, known_of(other, 6)).recent) == [7, 8, 9]
    refused(other, other.store, (6, b"x" * 32), r"does not contain the head .*transaction 6\)")
    assert [one for one, _ in audit_records(history.new, other.store, other.head, 0)] == [6, 7, 8, 9]


@pytest.mark.slow
def test_only_the_needed_log_slots_are_read(history: StoreHistory, monkeypatch: pytest.MonkeyPatch) -> None:
    """G6, G7: reading starts at the applied head and the last audited entry, and wraps around the ring."""
    monkeypatch.setattr(limits, "LOG_RING_ENTRIES", 7)
    monkeypatch.setattr(loading, "RECENT_TRANSACTIONS", 2)
    other = StoreHistory(history.old, history.new)
    other.commit({POOL: pool_of(1)}, header_of(1))
    for number in range(2, 18):
        other.commit(key(number))
        newest = other.head.sequence
        for applied in range(newest + 1):
            known = known_of(other, applied) if applied else None
            recent = read_table(history.new, other.store, known).recent
            for recorded in range(max(0, newest - 7), newest + 1):
                slots = log_slots(history.new, other.store, known, recorded)
                read = {
                    name: value
                    for name, value in other.store.items()
                    if not name.startswith(chain.LOG_PREFIX) or any(a <= name < b for a, b in slots)
                }
                table = read_table(history.new, read, known)
                assert table.recent == recent
                assert audited(table, history.new, read, recorded) == list(
                    range(max(recorded, newest - 7) + 1, newest + 1)
                )
                if known and newest - 1 <= recorded and applied == newest:
                    assert len(read) - len(other.store) == 2 - min(7, newest) - (recorded == newest)


# -- records and header -------------------------------------------------------------------


def test_records_must_match_the_newest_sequence(history: StoreHistory) -> None:
    """G6: covers records that are rolled back, removed, re-added, swapped or moved to another key."""
    first, second, third = (slot_key(history, number) for number in (1, 2, 3))
    old = history.transactions[1].puts[first]
    assert old != history.store[first]
    without = {name: value for name, value in history.store.items() if name != third}
    refused(history, {**history.store, first: old}, None, "do not match the hash chain at transaction 5")
    refused(history, without, None, "do not match the hash chain at transaction 5")
    history.commit({object_name(oid("key-3")): None})
    gone = {name: value for name, value in history.store.items() if name != third}
    read_table(history.new, gone, None)
    refused(history, history.store, None, "do not match the hash chain at transaction 6")
    swapped = {**gone, first: history.store[second], second: history.store[first]}
    refused(history, swapped, None, "cannot be decrypted with its id")
    for name in ("record/", "record/zz", f"{first}00", first[:-2]):
        refused(history, {**gone, name: gone[first]}, None, "not a valid record id")


def test_a_record_that_was_sealed_under_another_records_id_is_refused(history: StoreHistory) -> None:
    """G6: a faulty partition produced a valid seal around content that belongs to another ID."""
    record_type, body = codec.encode(ObjectRecord(oid("key-1"), ("a" * 32,)))
    own, other = (history.new.opaque_id(object_name(oid(name))) for name in ("key-1", "key-2"))
    sealed = {one: seal_record(history.new, 1, record_type, one, 2, b"p" * 32, body) for one in (own, other)}
    sequence, name, _ = open_as_record(history.new, own, sealed[own], range(1, 2))
    assert (sequence, name) == (2, object_name(oid("key-1")))
    with pytest.raises(Tampered, match="under another record's id"):
        open_as_record(history.new, other, sealed[other], range(1, 2))
    for kind, content in ((record_type, b"\xff"), (record_pb2.RECORD_TYPE_POOL, body)):
        value = seal_record(history.new, 1, kind, own, 2, b"p" * 32, content)
        with pytest.raises(Tampered):
            open_as_record(history.new, own, value, range(1, 2))


def test_the_header_is_the_one_that_the_pool_record_names(history: StoreHistory) -> None:
    """G4, G6: an earlier one would bring earlier officers back."""
    history.commit({POOL: PoolRecord(header_digest=chain.value_digest(b"new"))}, b"new")
    assert read_table(history.new, history.store, None).header == b"new"
    without = {name: value for name, value in history.store.items() if name != chain.HEADER_KEY}
    for values in ({**history.store, chain.HEADER_KEY: header_of(1)}, without):
        refused(history, values, None, "pool header in the store does not match its digest in the chain")


# -- epochs -------------------------------------------------------------------------------


def two_epochs() -> StoreHistory:
    """Two transactions in epoch 1, two in epoch 2."""
    keys = PoolKeys.generate(POOL_ID, 1, SecretBytes(bytes(32)))
    history = StoreHistory(keys, keys.with_epoch(2))
    history.commit({POOL: pool_of(1)}, header_of(1))
    history.commit(key(1))
    history.before = dict(history.store)
    history.commit({POOL: pool_of(2)}, header_of(2))
    history.commit(key(2))
    return history


def test_the_chain_never_goes_back_to_an_old_epoch() -> None:
    """G4, G6: old keys cannot deceive a partition that is still at epoch 1, whatever its known head."""
    history = two_epochs()
    slept = copy_of(history.new, 1)
    values = {**history.store, **forge(history.old, history)}
    for known in (None, *(known_of(history, sequence) for sequence in (2, 3, 4))):
        assert read_table(slept, history.store, known).head.epoch == 2
        with pytest.raises(Tampered, match="epoch 2 has replaced epoch 1"):
            read_table(slept, values, known)


def test_head_entry_and_pool_record_are_of_one_epoch() -> None:
    """G4, G6: a holder of epoch 1 keys writes a pool record for epoch 2, or the head or entry disagrees."""
    history = two_epochs()
    branch = StoreHistory(history.old, copy_of(history.new, 1))
    for transaction in history.transactions[:2]:
        branch.add(transaction)
    read_table(copy_of(history.new, 1), branch.store, None)

    opaque_id = history.old.opaque_id(POOL)
    record_type, body = codec.encode(pool_of(2))
    value = seal_record(history.old, 1, record_type, opaque_id, 3, branch.head.digest, body)
    changed = [(opaque_id, chain.value_digest(value))]

    def change(entry: record_pb2.LogEntry) -> None:
        entry.changes[0].new_digest = changed[0][1]
        entry.table_digest = branch.table.after(changed).root()

    honest = forge(history.old, branch, {POOL: pool_of(1)})
    puts = {**honest, chain.record_key(opaque_id): value, chain.HEADER_KEY: header_of(2)}
    pool_differs = with_recomputed_macs(history.old, puts, 1, change)
    head_differs = with_recomputed_macs(history.new, forge(history.old, branch), 2, lambda _: None)
    entry_differs = with_recomputed_macs(history.new, puts, 2, change)
    for puts in (pool_differs, head_differs, entry_differs):
        with pytest.raises(Tampered, match="transaction 3 does not use the pool's active key version"):
            read_table(copy_of(history.new, 1), {**branch.store, **puts}, None)


# -- audit records ------------------------------------------------------------------------


def audited(table: LoadedTable, keys: PoolKeys, values: Mapping[str, bytes], recorded: int) -> list[int]:
    found = audit_records(keys, values, table.head, recorded)
    assert all(records == [b"audit"] for _, records in found)
    return [sequence for sequence, _ in found]


def test_unaudited_records_are_read_from_the_log(history: StoreHistory) -> None:
    """G7, positive control: each once, in order."""
    table = read_table(history.new, history.store, None)
    for recorded in range(6):
        expected = list(range(recorded + 1, 6))
        assert audited(table, history.new, history.store, recorded) == expected


def test_audit_records_of_another_entry_are_refused(history: StoreHistory) -> None:
    """G7: this includes entries before the known head, which the chain walk did not visit."""
    table = read_table(history.new, history.store, known_of(history, 5))
    for sequence in range(1, 6):
        for value in (None, entry_of(history, 1 + sequence % 5)):
            values = tampered(history, **{f"log_{sequence}": value})
            with pytest.raises(
                Tampered, match=f"transaction {sequence} does not match its digest in the chain"
            ):
                audit_records(history.new, values, table.head, 0)
            assert audited(table, history.new, values, sequence) == list(range(sequence + 1, 6))
