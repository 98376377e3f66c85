"""A pool for the storage self-tests: throwaway keys, and real replicas that follow a store in memory."""

from __future__ import annotations

import hashlib
import shutil
from collections.abc import Iterator, Mapping, Sequence
from contextlib import closing, contextmanager
from dataclasses import replace
from pathlib import Path
from typing import Final

from hsm_pool.common.files.atomic_write import write_atomically
from hsm_pool.common.secret import SecretBytes
from hsm_pool.partition.core import model
from hsm_pool.partition.core.state import Changes
from hsm_pool.partition.self_test.checks import require
from hsm_pool.partition.store import chain, lmk_record, read_back, sealing, vault_authority
from hsm_pool.partition.store.etcd_client import Committed, KeyValue, Revision
from hsm_pool.partition.store.replica import Replica
from hsm_pool.partition.store.sealing import PoolKeys
from hsm_pool.partition.store.state_file import StateDirectory
from mhsm.record.v1 import record_pb2

POOL_ID: Final = "5e1f7e57" * 4
TIME_MS: Final = 1_800_000_000_123
INCARNATION: Final = 7
AUDIT: Final = (b"first audit record", b"second audit record")


def throwaway_key(purpose: str) -> SecretBytes:
    return SecretBytes(hashlib.sha256(f"not a secret: self-test {purpose}".encode()).digest())


def throwaway_keyring() -> PoolKeys:
    """Return a keyring with epochs 1 and 2, of which the first is active."""
    message = record_pb2.PoolKeysSecret(
        key_encryption_keys={epoch: throwaway_key(f"epoch {epoch}").reveal() for epoch in (1, 2)},
        name_key=throwaway_key("names").reveal(),
        epoch=1,
        backup_private_keys={1: throwaway_key("backups").reveal()},
    )
    return PoolKeys(POOL_ID, SecretBytes(message.SerializeToString()))


def with_material(keys: PoolKeys, version: model.ObjectVersion, material: bytes) -> model.ObjectVersion:
    sealed = sealing.seal_material(
        keys, version.object_id, version.version_id, version.payload, SecretBytes(material)
    )
    return replace(version, sealed_material=sealed)


def decrypted(keys: PoolKeys, record: model.Record | None) -> object:
    """Return a record's fields and secret content, in a form that is independent of nonces and epochs."""
    match record:
        case model.ObjectVersion():
            material = sealing.open_version(keys, record).reveal()
            return replace(record, sealed_material=model.SealedMaterial(0, b"", material))
        case model.VaultRecord():
            return replace(record, authority=None), vault_authority.secret_of(keys, record).reveal()
        case model.PaymentRecord():
            return lmk_record.open_lmks(keys, record).reveal(), lmk_record.open_activity(
                keys, record
            ).reveal()
    return record


def ignore(*_: object) -> None:
    pass


@contextmanager
def scratch_state(directory: Path, files: Mapping[str, bytes]) -> Iterator[StateDirectory]:
    """Create a state directory with the given files, and delete it afterwards."""
    shutil.rmtree(directory, ignore_errors=True)  # left by a process that was killed
    directory.mkdir(mode=0o700, parents=True)
    try:
        for name, content in files.items():
            write_atomically(directory / name, content)
        with closing(StateDirectory(directory)) as state:
            yield state
    finally:
        shutil.rmtree(directory, ignore_errors=True)


class MemoryPool:
    """One partition's replica. This class acts as its etcd client and its audit log.

    A transaction is applied before ``transact`` returns, so nothing waits for a timer or a lease.
    """

    sequence = 0
    refuses = False

    def __init__(self, keys: PoolKeys, index: int = 1, values: Mapping[str, bytes] | None = None) -> None:
        """Load ``values`` as a starting partition does, or create a pool if there are none."""
        self.values = dict(values or {})
        self.audit: list[bytes] = []
        self.replica = Replica(
            keys,
            index,
            INCARNATION,
            mutation_log=self,
            wall_time_ms=lambda: TIME_MS,
            on_removed=ignore,
            on_header=ignore,
            on_loaded=ignore,
        )
        if values:
            self.replica.load(1, values, None)
        else:
            self.write({model.POOL: model.PoolRecord(header_digest=chain.value_digest(b"header"))}, b"header")

    def write(self, changes: Changes, header: bytes = b"") -> None:
        snapshot = self.replica.snapshot
        transaction = read_back.build_verified(snapshot, self.replica.index, changes, AUDIT, header)
        self.transact(chain.HEAD_KEY, snapshot.head.value, transaction.puts, transaction.deletes)

    def require_records(self, expected: Changes) -> None:
        state = self.replica.snapshot.state
        for name, record in expected.items():
            require(state.get(name) == record, f"a record of type {name[0]} differs from what was written")

    def transact(
        self, key: str, expected: bytes, puts: Mapping[str, bytes], deletes: Sequence[str] = ()
    ) -> Committed:
        require(self.values.get(key, b"") == expected, "a transaction does not follow the stored head")
        self.values.update(puts)
        for deleted in deletes:
            del self.values[deleted]
        changes = tuple(KeyValue(changed, puts.get(changed)) for changed in (*puts, *deletes))
        self.replica.apply(Revision(self.replica.revision + 1, changes))
        return Committed(self.replica.revision)

    def append(self, *records: bytes) -> None:
        self.audit += records

    def append_mutations(self, sequence: int, records: Sequence[bytes]) -> None:
        self.sequence = sequence
        self.append(*records)
