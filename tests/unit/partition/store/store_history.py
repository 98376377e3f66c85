"""A store that moved from one epoch to the next, and helpers to forge transactions in it."""

from __future__ import annotations

from collections.abc import Callable, Sequence
from dataclasses import dataclass, field

from hsm_pool.partition.core.model import (
    Curve,
    KeyPayload,
    KeyType,
    ObjectRecord,
    ObjectVersion,
    PoolRecord,
    Record,
    RecordName,
    SealedMaterial,
    object_name,
)
from hsm_pool.partition.store import chain
from hsm_pool.partition.store.chain import Head, TableDigest, Transaction
from hsm_pool.partition.store.etcd_client import KeyValue, Revision
from hsm_pool.partition.store.replica import Replica
from hsm_pool.partition.store.sealing import PoolKeys
from mhsm.record.v1 import record_pb2
from tests.support.core_commands import oid
from tests.support.states import new_replica

POOL_ID = "0" * 32
MALLORY: dict[RecordName, Record | None] = {
    object_name(oid("mallory")): ObjectRecord(oid("mallory"), ("a" * 32,))
}
Puts = dict[str, bytes]


def header_of(epoch: int) -> bytes:
    sealed = record_pb2.SealedEpoch(epoch=epoch)
    return record_pb2.PoolHeader(pool_id=POOL_ID, sealed_epoch=sealed).SerializeToString()


def pool_of(epoch: int) -> PoolRecord:
    return PoolRecord(epoch=epoch, header_digest=chain.value_digest(header_of(epoch)))


@dataclass
class StoreHistory:
    """A store in epoch 2, with the old and new keys and its earlier content."""

    old: PoolKeys
    new: PoolKeys
    table: TableDigest = field(default_factory=TableDigest)
    head: Head = field(default_factory=lambda: Head(0, chain.genesis_digest(POOL_ID), b""))
    store: Puts = field(default_factory=dict)
    before: Puts = field(default_factory=dict)
    transactions: list[Transaction] = field(default_factory=list)

    def commit(self, changes: dict[RecordName, Record | None], header: bytes = b"") -> None:
        self.add(chain.build_transaction(self.new, 0, self.head, self.table, changes, [b"audit"], header))

    def add(self, transaction: Transaction) -> None:
        self.transactions.append(transaction)
        self.store.update(transaction.puts)
        records = [(k, v) for k, v in transaction.puts.items() if k.startswith(chain.RECORD_PREFIX)]
        self.table.update((bytes.fromhex(k.split("/")[1]), chain.value_digest(v)) for k, v in records)
        self.table.update((bytes.fromhex(k.split("/")[1]), b"") for k in transaction.deletes)
        self.head = chain.read_head(self.new, transaction.puts[chain.HEAD_KEY])
        self.new = self.new.at_epoch(self.head.epoch)

    def replica(self, keys: PoolKeys | None = None) -> Replica:
        """Return a replica that has applied all transactions in order."""
        replica = new_replica(keys or copy_of(self.new, 1), 0, 1)
        for revision, transaction in enumerate(self.transactions, start=2):
            replica.apply(revision_of({**transaction.puts, **dict.fromkeys(transaction.deletes)}, revision))
        return replica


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


def loaded(history: StoreHistory, **callbacks) -> Replica:
    replica = new_replica(history.new, 0, 1, **callbacks)
    # As read from the store, in the order of the ids, which are random.
    replica.load(100, dict(sorted(history.store.items())), (history.head.sequence, history.head.digest))
    return replica


def copy_of(keys: PoolKeys, epoch: int) -> PoolKeys:
    return keys.at_epoch(epoch)


def revision_of(puts: Puts, revision: int = 100) -> Revision:
    return Revision(revision, tuple(KeyValue(key, value) for key, value in puts.items()))


def forge(
    keys: PoolKeys,
    history: StoreHistory,
    changes: dict[RecordName, Record | None] | None = None,
    audit: Sequence[bytes] = (b"audit",),
    header: bytes = b"",
) -> Puts:
    """Return the writes of a transaction that the holder of these keys appends to the chain."""
    transaction = chain.build_transaction(
        keys, 0, history.head, history.table, changes or MALLORY, audit, header
    )
    return dict(transaction.puts)


def with_recomputed_macs(
    keys: PoolKeys, puts: Puts, epoch: int, change: Callable[[record_pb2.LogEntry], None]
) -> Puts:
    """Return a transaction with a modified log entry and MACs recomputed for an epoch."""
    (slot,) = [key for key in puts if key.startswith(chain.LOG_PREFIX)]
    entry = record_pb2.LogEntry.FromString(puts[slot])
    change(entry)
    entry.mac = b""
    entry.mac = keys.mac(entry.epoch, b"mhsm/log/v1", entry.SerializeToString(deterministic=True))
    value = entry.SerializeToString(deterministic=True)
    digest = chain.value_digest(value)
    content = epoch.to_bytes(4, "big") + entry.sequence.to_bytes(8, "big") + digest
    mac = keys.mac(epoch, b"mhsm/head/v1", content)
    head = record_pb2.Head(sequence=entry.sequence, digest=digest, epoch=epoch, mac=mac)
    return {**puts, slot: value, chain.HEAD_KEY: head.SerializeToString(deterministic=True)}


def digest_of(transaction: Transaction) -> bytes:
    return chain.value_digest(transaction.puts[chain.log_key(transaction.sequence)])
