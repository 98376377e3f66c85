"""The immutable view of a replica that a request works on."""

from __future__ import annotations

from dataclasses import dataclass

from hsm_pool.partition.core.state import State
from hsm_pool.partition.store.chain import Head, TableDigest
from hsm_pool.partition.store.sealing import PoolKeys


@dataclass(frozen=True, slots=True)
class Snapshot:
    """A pool's records and keyring at one position of the hash chain.

    The keyring's active epoch is that of the head. It opens every record of this snapshot and of all earlier
    ones, because keys are only ever added.
    """

    head: Head
    state: State
    keys: PoolKeys
    table: TableDigest
    """The digests of the stored records, from which the next transaction is built."""
