"""Checks what a step did to the store, and to the pool's keys in each partition's memory and seal."""

from __future__ import annotations

from collections.abc import Iterator
from dataclasses import replace
from functools import cache
from typing import Any

from cryptography.hazmat.primitives.asymmetric.x25519 import X25519PrivateKey

from hsm_pool.partition.core.model import POOL, RESTORE, RestorePhase
from hsm_pool.partition.core.state import State
from mhsm.record.v1.record_pb2 import PoolKeysSecret
from security_domain import container
from tests.simulation.operators.pool import Pool


def _keyrings(pool: Pool) -> Iterator[tuple[str, PoolKeysSecret]]:
    for node in pool.nodes:
        seal = node.partition and node.partition.lifecycle._seal
        for where, keys in (("memory", node.keyring()), ("seal", seal and seal.read())):
            if keys:
                yield f"the {where} of {node}", PoolKeysSecret.FromString(keys.export().reveal())


@cache
def _public_key(private_key: bytes) -> bytes:
    return X25519PrivateKey.from_private_bytes(private_key).public_key().public_bytes_raw()


def check_keyrings(pool: Pool, known: dict[tuple[str, int], bytes]) -> None:
    """Each epoch has one key forever, and a partition with an activated epoch has its backup key."""
    for where, keys in _keyrings(pool):
        for epoch, key in keys.key_encryption_keys.items():
            assert known.setdefault((pool.name, epoch), key) == key, (
                f"an epoch's key was replaced: in {where}"
            )
        for header in pool.store.headers:
            if header.sealed_epoch.epoch <= max(keys.key_encryption_keys):
                assert header.sealed_epoch.epoch in keys.key_encryption_keys, f"an epoch was lost: in {where}"
                expected = container.parse(header.security_domain_file).backup_public_key
                found = _public_key(keys.backup_private_keys[header.generation])
                assert found == expected, f"an active backup key was replaced: in {where}"


def check_unchanged(pool: Pool, sequence: int) -> bool:
    """Assert that no record has changed since a transaction. Return False if a restore may change them."""
    if sequence == pool.store.sequence:
        return True
    before = _records(pool.store.state(sequence))
    restore = before.get(RESTORE)
    if restore and not restore.phase.over and restore.phase is not RestorePhase.STAGING:
        return False
    after = _records(pool.store.state())
    changed = sorted(name for name in before | after if before.get(name) != after.get(name))
    assert not changed, f"a rejected step changed the store: {changed}"
    return True


def _records(state: State) -> dict[Any, Any]:
    records = {name: state.get(name) for name in state.names()}
    if POOL in records:
        # An abandoned proposal only uses up an epoch's number. Partitions report their firmware unasked.
        records[POOL] = replace(
            state.pool(), next_epoch=0, holders=frozenset(), security_versions={}, security_version_floor=0
        )
    return records
