"""An immutable snapshot of a partition's in-memory records, from which a request reads."""

from __future__ import annotations

from dataclasses import dataclass

from hsm_pool.partition.core.persistent import ShardedMap
from hsm_pool.partition.core.state import State
from hsm_pool.partition.store.chain import Head, TableDigest
from hsm_pool.partition.store.sealing import PoolKeys


@dataclass(frozen=True, slots=True)
class Snapshot:
    """A pool's records and keyring at one position of the hash chain.

    The keyring's active key-encryption key is the one that was active at that position. Keys are never
    removed from a keyring, so it can decrypt every record of this snapshot and of all earlier snapshots.
    """

    head: Head
    state: State
    keys: PoolKeys
    table: TableDigest
    """The digests of the stored records, from which the next transaction is built."""
    sealed: ShardedMap[str, bytes] | None = None
    """The stored records by etcd key, for the read-back of an update; None if they are not retained."""
