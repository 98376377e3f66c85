"""G6: a running partition applies a transaction only if each of its parts is intact.

A change with fresh MACs stands for a faulty partition, and one without for an attacker who controls etcd.
"""

from __future__ import annotations

import zlib

import pytest

from hsm_pool.common.secret import SecretBytes
from hsm_pool.partition.core.model import POOL, ObjectRecord, PoolRecord, object_name
from hsm_pool.partition.store import chain
from hsm_pool.partition.store.sealing import PoolKeys, Tampered, seal_record
from mhsm.record.v1 import record_pb2
from tests.support.core_commands import oid
from tests.unit.partition.store.store_history import (
    POOL_ID,
    StoreHistory,
    header_of,
    pool_of,
    revision_of,
    with_recomputed_macs,
)

SEQUENCE = 3
RECORDS = ("created", "updated", "deleted")
PARTS = ("head", "log entry", "header", "pool", *RECORDS)
FREE_FIELDS = {"transaction_id", "partition_index", "mac"}
"""The writer chooses these fields of a log entry, so only the MAC protects them."""
ENTRY_FIELDS = [name for name in record_pb2.LogEntry.DESCRIPTOR.fields_by_name if name != "changes"]
CHANGE_FIELDS = list(record_pb2.LogEntry().changes.add().DESCRIPTOR.fields_by_name)


def objects(version, *names):
    return {object_name(oid(name)): ObjectRecord(oid(name), (version * 32,)) for name in names}


@pytest.fixture
def history():
    keys = PoolKeys.generate(POOL_ID, 1, SecretBytes(bytes(32))).with_epoch(2)
    history = StoreHistory(keys, keys)
    history.commit({POOL: pool_of(1)}, header_of(1))
    history.commit(objects("a", "updated", "deleted"))
    return history


def transaction(history, header=b"new"):
    changes = objects("b", "created", "updated") | {object_name(oid("deleted")): None}
    changes[POOL] = PoolRecord(header_digest=chain.value_digest(header))
    built = chain.build_transaction(history.new, 0, history.head, history.table, changes, [b"audit"], header)
    return {**built.puts, **dict.fromkeys(built.deletes)}


def key_of(history, part):
    fixed = {"head": chain.HEAD_KEY, "log entry": chain.log_key(SEQUENCE), "header": chain.HEADER_KEY}
    if part in fixed:
        return fixed[part]
    return chain.record_key(history.new.opaque_id(POOL if part == "pool" else object_name(oid(part))))


def altered(value):
    if isinstance(value, int):
        return value + 1
    return value[:-1] + bytes([value[-1] ^ 1]) if value else bytes(32)


def alter(message, field):
    setattr(message, field, altered(getattr(message, field)))


def assert_rejected(history, values):
    replica = history.replica()
    before = replica.snapshot
    with pytest.raises(Tampered):
        replica.apply(revision_of(values))
    assert replica.snapshot is before


def test_an_intact_transaction_is_applied(history):
    replica = history.replica()
    replica.apply(revision_of(with_recomputed_macs(history.new, transaction(history), 1, lambda _: None)))
    assert [name for name in RECORDS if replica.snapshot.state.get(object_name(oid(name)))] == [
        "created",
        "updated",
    ]


@pytest.mark.parametrize("way", ["omitted", "altered", "deleted or restored", "from a rival"])
@pytest.mark.parametrize("part", PARTS)
def test_a_changed_part_is_rejected(history, part, way):
    """A rival is a valid transaction that lost the race for the same sequence number."""
    values = transaction(history)
    key = key_of(history, part)
    value = values.pop(key)
    if way == "altered":
        values[key] = altered(value)
    elif way == "deleted or restored":
        values[key] = None if value else history.store[key]
    elif way == "from a rival":
        rival = transaction(history, b"rival")
        values[key] = rival[key] or rival[key_of(history, "created")]
    assert_rejected(history, values)


@pytest.mark.parametrize("field", ENTRY_FIELDS)
def test_a_changed_field_is_rejected(history, field):
    values = transaction(history)
    entry = record_pb2.LogEntry.FromString(values[chain.log_key(SEQUENCE)])
    alter(entry, field)
    assert_rejected(history, values | {chain.log_key(SEQUENCE): entry.SerializeToString()})


@pytest.mark.parametrize("field", [name for name in ENTRY_FIELDS if name not in FREE_FIELDS])
def test_a_wrong_field_is_rejected_despite_fresh_macs(history, field):
    values = with_recomputed_macs(history.new, transaction(history), 1, lambda entry: alter(entry, field))
    assert_rejected(history, values)


@pytest.mark.parametrize("field", CHANGE_FIELDS)
@pytest.mark.parametrize("position", range(len(RECORDS) + 1))
def test_a_wrong_change_is_rejected_despite_fresh_macs(history, position, field):
    values = with_recomputed_macs(
        history.new, transaction(history), 1, lambda entry: alter(entry.changes[position], field)
    )
    assert_rejected(history, values)


def test_audit_records_must_be_sealed_as_such(history):
    keys = history.new

    def sealed_as(kind):
        body = zlib.compress(b"audit")
        sealed = seal_record(keys, 1, kind, keys.opaque_id(("audit",)), SEQUENCE, history.head.digest, body)
        return with_recomputed_macs(
            keys, transaction(history), 1, lambda entry: setattr(entry, "sealed_audit", sealed)
        )

    history.replica().apply(revision_of(sealed_as(record_pb2.RECORD_TYPE_AUDIT)))
    for kind in set(record_pb2.RecordType.values()) - {record_pb2.RECORD_TYPE_AUDIT}:
        assert_rejected(history, sealed_as(kind))
