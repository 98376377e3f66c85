"""G3: a vault's CA is stable for the vault's lifetime and is not shared with any other vault."""

from __future__ import annotations

import os
from collections.abc import Iterator
from dataclasses import replace
from types import SimpleNamespace
from typing import Any, cast

import pytest

from hsm_pool.common.secret import SecretBytes
from hsm_pool.partition.backup import contents
from hsm_pool.partition.backup.contents import StoredAccess
from hsm_pool.partition.core.certificates import certificate_policy
from hsm_pool.partition.core.model import VaultRecord, vault_name
from hsm_pool.partition.crypto.derived_keys import p256_key
from hsm_pool.partition.crypto.key_generation import KeyGenerator, KeyMaterial
from hsm_pool.partition.deadline import Deadline
from hsm_pool.partition.pki import certificate_creation as making
from hsm_pool.partition.services.pipeline.mutations import Request
from hsm_pool.partition.services.vaults.vaults import NewVault, Vaults
from hsm_pool.partition.store import codec, vault_authority
from hsm_pool.partition.store.sealing import PoolKeys, Tampered
from mhsm.record.v1 import record_pb2
from tests.support.served import Served, call_of
from tests.support.states import publish
from tests.unit.partition.pki.sample_keys import NOW_MS

ADMINISTRATOR = "client/administrator"
POLICY = certificate_policy.parse_document(
    {"key_props": {"kty": "EC"}, "x509_props": {"subject": "CN=web"}, "issuer": {"name": "ours"}}
)
BEFORE = VaultRecord("kv1", NOW_MS)
"""A vault as an older version created it."""


@pytest.fixture(scope="module")
def material() -> Iterator[KeyMaterial]:
    generator = KeyGenerator()
    yield making.new_material(generator, POLICY, Deadline.after(60))
    generator.close()


@pytest.fixture
def served() -> Served:
    served = Served()
    served.assign_role(ADMINISTRATOR, "Administrator", "/")
    return served


def create_vault(served: Served) -> VaultRecord:
    """Create a vault as a partition does."""
    settings = SimpleNamespace(pool_id=served.serving.keyring().pool_id)
    partition: Any = SimpleNamespace(serving=lambda: served.serving, settings=settings)
    request: Request[Any] = Request(lambda: None, b"", lambda reply: reply, lambda _: b"", lambda _: None)
    call = call_of(ADMINISTRATOR, "/mhsm.vaults.v1.VaultService/CreateVault")
    Vaults(partition).create(call, NewVault("kv1"), request)
    record = served.replica.snapshot.state.get(vault_name("kv1"))
    assert codec.decode(*codec.encode(record)) == record
    return cast("VaultRecord", record)


def authority(keys: PoolKeys, vault: VaultRecord, material: KeyMaterial) -> bytes:
    """Issue a certificate and return its CA's certificate."""
    return making.issued(keys, vault, POLICY, material, NOW_MS)[1]


@pytest.mark.parametrize("older", [True, False])
def test_ca_survives_a_restore_into_another_pool(
    served: Served, material: KeyMaterial, *, older: bool
) -> None:
    """Clients that trust the CA must also trust the certificates that the new pool renews."""
    vault = BEFORE if older else create_vault(served)
    keys, others = served.serving.keyring(), PoolKeys.generate("1" * 32, 1, SecretBytes(os.urandom(32)))
    backup = contents.serialize_part(keys, [StoredAccess(vault)])
    (restored,) = contents.parse_part(others, backup)
    moved = cast("VaultRecord", cast("StoredAccess", restored).record)
    assert replace(moved, authority=None) == replace(vault, authority=None)
    assert authority(others, moved, material) == authority(keys, vault, material)


def test_legacy_vault_keeps_its_original_ca_key(served: Served) -> None:
    """The first version derived it from the key of the first epoch."""
    keys = served.serving.keyring()
    info = (f"mhsm/authority/v1 {part} {NOW_MS} ours".encode() for part in (1, 2))
    first = p256_key(b"".join(keys.derive(1, one, "kv1") for one in info))
    assert vault_authority.key_of(keys, BEFORE, "ours").private_numbers() == first.private_numbers()


def test_backup_from_an_older_version_restores_without_a_ca_secret(
    served: Served, material: KeyMaterial
) -> None:
    part = record_pb2.BackupPart(vaults=[codec.encode_vault(BEFORE)])
    (restored,) = contents.parse_part(served.serving.keyring(), SecretBytes(part.SerializeToString()))
    assert restored == StoredAccess(BEFORE)
    assert authority(served.serving.keyring(), BEFORE, material)


@pytest.mark.parametrize("older", [True, False])
def test_new_epoch_does_not_change_the_ca(served: Served, material: KeyMaterial, *, older: bool) -> None:
    vault, keys = BEFORE if older else create_vault(served), served.serving.keyring()
    assert authority(keys.with_epoch(2), vault, material) == authority(keys, vault, material)


def test_old_epoch_keys_cannot_open_the_ca_of_a_later_vault(served: Served) -> None:
    """Former officers can open old copies of the store, but nothing created after their time."""
    old = served.serving.keyring()
    publish(served.replica, keys=old.with_epoch(2).at_epoch(2))
    vault = create_vault(served)
    with pytest.raises(Tampered, match="unknown epoch 2"):
        vault_authority.secret_of(old, vault)
