"""Selects and verifies the backup keys that the pool header has put in force.

A keyring may also hold the key of a generation that was only proposed. That key must not open a backup or
leave the pool. A pool that 1.4 or earlier ran can hold such a key as its active one, so the active key is
compared with the security domain's public key before anything relies on it.
"""

from __future__ import annotations

from functools import lru_cache
from typing import Final

from hsm_pool.common.secret import SecretBytes
from hsm_pool.errors import BackupRefused
from hsm_pool.partition.store.sealing import PoolKeys
from mhsm.record.v1.record_pb2 import PoolHeader
from security_domain import container

WRONG_KEY: Final = (
    "the backup key does not match the security domain, so a recovery could not restore a new backup: "
    "run mhsm security-domain new-generation"
)


def in_force(keys: PoolKeys, header: PoolHeader, generation: int) -> SecretBytes | None:
    """Return the key of the active generation or of an earlier one, or None."""
    if generation > header.generation:
        return None
    return keys.backup_private_key(generation)


def require_match(keys: PoolKeys, header: PoolHeader) -> None:
    """Raise BackupRefused if a recovery with the header's security domain would derive another key."""
    if not matches(keys, header):
        raise BackupRefused(WRONG_KEY, cause=BackupRefused.WRONG_KEY)


def matches(keys: PoolKeys, header: PoolHeader) -> bool:
    return keys.backup_public_key(header.generation) == _stated_public_key(header.security_domain_file)


@lru_cache(maxsize=1)
def _stated_public_key(security_domain_file: bytes) -> bytes:
    """Cached, because parsing the file validates every certificate in it, which is slow."""
    return container.parse(security_domain_file).backup_public_key
