"""The acknowledged-writes checker detects missing, extra or different keys on one partition (G1)."""

from __future__ import annotations

from dataclasses import replace
from types import SimpleNamespace
from typing import Self, cast

import pytest
from cryptography.hazmat.primitives import hashes, serialization
from cryptography.hazmat.primitives.asymmetric import ec, utils

from hsm_pool.tools.chaos.checkers.acknowledged import Expected, differences
from hsm_pool.tools.chaos.under_test import PoolUnderTest
from mhsm.keys.v1 import keys_pb2

KEY, OTHER = (ec.generate_private_key(ec.SECP256R1()) for _ in range(2))
PUBLIC = KEY.public_key().public_bytes(
    serialization.Encoding.DER, serialization.PublicFormat.SubjectPublicKeyInfo
)
USED, DELETED = Expected(PUBLIC, True, "newest"), Expected(PUBLIC, True, "last", deleted=True)
ACKNOWLEDGED = {"run-0-1": USED, "run-0-2": DELETED}


class Partition:
    """A fake client that returns one partition's keys."""

    def __init__(self, keys: dict[str, Expected], signer: ec.EllipticCurvePrivateKey = KEY) -> None:
        self._keys, self._signer = keys, signer

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_: object) -> None:
        """Nothing is open."""

    def _shown(self, *, deleted: bool) -> list[keys_pb2.Key]:
        return [
            keys_pb2.Key(
                name=f"keys/{key_id}",
                public_key_der=key.public_key_der,
                attributes=keys_pb2.KeyAttributes(enabled=key.enabled),
                tags={"mark": key.mark},
            )
            for key_id, key in self._keys.items()
            if key.deleted == deleted
        ]

    def list_keys(self) -> list[keys_pb2.Key]:
        return self._shown(deleted=False)

    def list_deleted_keys(self) -> list[keys_pb2.DeletedKey]:
        return [keys_pb2.DeletedKey(key=key) for key in self._shown(deleted=True)]

    def sign(self, _name: str, _algorithm: str, digest: bytes) -> bytes:
        r, s = utils.decode_dss_signature(
            self._signer.sign(digest, ec.ECDSA(utils.Prehashed(hashes.SHA256())))
        )
        return r.to_bytes(32, "big") + s.to_bytes(32, "big")


def found(second: Partition) -> list[str]:
    """Check a pool whose second partition is the given one."""
    partitions = [Partition(ACKNOWLEDGED), second, Partition(ACKNOWLEDGED)]
    pool = SimpleNamespace(
        client=lambda partition, **_: partitions[partition], retry_while_unavailable=lambda call: call()
    )
    return differences(cast("PoolUnderTest", pool), ACKNOWLEDGED, "run")


def test_matching_partitions_report_no_difference() -> None:
    """Keys that the workload did not create are ignored."""
    assert found(Partition({**ACKNOWLEDGED, "of-others": USED})) == []


@pytest.mark.parametrize(
    ("key_id", "shown"),
    [
        ("run-0-1", None),
        ("run-0-1", replace(USED, mark="before")),
        ("run-0-1", replace(USED, enabled=False)),
        ("run-0-1", replace(USED, deleted=True)),
        ("run-0-2", replace(DELETED, deleted=False)),
        ("run-0-2", None),
        ("run-0-3", USED),
    ],
    ids=["lost", "older", "disabled", "deleted", "recovered", "purged", "never-made"],
)
def test_g1_any_difference_on_one_partition_is_found(key_id: str, shown: Expected | None) -> None:
    keys = {name: key for name, key in {**ACKNOWLEDGED, key_id: shown}.items() if key}
    (difference,) = found(Partition(keys))
    assert difference.startswith(f"partition 1, {key_id}: acknowledged ")


def test_g1_a_key_that_signs_as_another_one_is_found() -> None:
    assert found(Partition(ACKNOWLEDGED, OTHER)) == ["partition 1, run-0-1: signs with another key"]
