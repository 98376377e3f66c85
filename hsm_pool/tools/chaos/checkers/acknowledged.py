"""Checks that every acknowledged write is present on every partition (guarantee G1, durability)."""

from __future__ import annotations

import hashlib
from collections.abc import Mapping
from dataclasses import dataclass, replace
from functools import partial
from itertools import chain
from typing import Final

from hsm_pool.tools.chaos.checkers.signatures import is_signature
from hsm_pool.tools.chaos.under_test import PoolUnderTest
from hsm_pool.tools.harness.local_pool import PARTITIONS
from mhsm.keys.v1 import keys_pb2

__all__ = ["Expected", "as_expected", "differences"]

_CALL_SECONDS: Final = 20.0


@dataclass(frozen=True, slots=True)
class Expected:
    """A key's expected state, according to the acknowledged writes."""

    public_key_der: bytes
    enabled: bool
    mark: str
    """The value of the key's ``mark`` tag. Each create or update sets a new value, which identifies it."""
    deleted: bool = False


def as_expected(key: keys_pb2.Key) -> Expected:
    """Convert a key read from the pool to an :class:`Expected`, to compare it with its expected state."""
    return Expected(key.public_key_der, key.attributes.enabled, key.tags["mark"])


def differences(pool: PoolUnderTest, expected: Mapping[str, Expected], prefix: str) -> list[str]:
    """Return the differences between each partition's keys and the writes that the pool acknowledged.

    This also signs with every usable key, to check that it still works.

    Args:
        pool: A healthy pool with no writes to these keys in progress.
        expected: The expected state, by key ID.
        prefix: The common prefix of the key IDs to compare.
    """
    problems = [
        pool.retry_while_unavailable(partial(_at, pool, index, expected, prefix)) for index in PARTITIONS
    ]
    return list(chain.from_iterable(problems))


def _at(pool: PoolUnderTest, index: int, expected: Mapping[str, Expected], prefix: str) -> list[str]:
    with pool.client(partition=index, timeout_seconds=_CALL_SECONDS) as client:
        seen = {key.name.split("/")[1]: as_expected(key) for key in client.list_keys()}
        for deleted in client.list_deleted_keys():
            seen[deleted.key.name.split("/")[1]] = replace(as_expected(deleted.key), deleted=True)
        mine = {key_id for key_id in seen if key_id.startswith(f"{prefix}-")}
        problems = [
            f"partition {index}, {key_id}: acknowledged {expected.get(key_id)}, found {seen.get(key_id)}"
            for key_id in sorted(expected.keys() | mine)
            if expected.get(key_id) != seen.get(key_id)
        ]
        for key_id, key in expected.items():
            if key.enabled and not key.deleted and seen.get(key_id) == key:
                digest = hashlib.sha256(key_id.encode()).digest()
                signature = client.sign(f"keys/{key_id}", "ES256", digest)
                if not is_signature(key.public_key_der, digest, signature):
                    problems.append(f"partition {index}, {key_id}: signs with another key")
    return problems
