"""The per-vault secret from which the keys of a vault's built-in CAs are derived. No CA key is stored.

The secret is generated at random when the vault is created. An attacker who obtained the pool's keys before
the vault existed therefore cannot compute the CA keys from them. The secret is included in backups, so a
vault that is restored into a replacement pool keeps its CAs.
"""

from __future__ import annotations

from dataclasses import replace
from typing import Final

from cryptography.hazmat.primitives import hashes
from cryptography.hazmat.primitives.asymmetric import ec
from cryptography.hazmat.primitives.kdf.hkdf import HKDFExpand

from hsm_pool.common.secret import SecretBytes
from hsm_pool.partition.core.model import Curve, KeyPayload, KeyType, VaultRecord
from hsm_pool.partition.core.objects.ids import ObjectId, ObjectKind
from hsm_pool.partition.crypto.derived_keys import p256_key
from hsm_pool.partition.store.sealing import KEY_BYTES, PoolKeys, open_material, seal_material

_PAYLOAD: Final = KeyPayload(KeyType.OCT, Curve.NONE, 8 * KEY_BYTES)


def with_secret(keys: PoolKeys, vault: VaultRecord, secret: SecretBytes) -> VaultRecord:
    """Return a copy of the vault record with its CA secret set to ``secret``, encrypted by this pool."""
    sealed = seal_material(keys, *_binding(vault), _PAYLOAD, secret)
    return replace(vault, authority=sealed)


def secret_of(keys: PoolKeys, vault: VaultRecord) -> SecretBytes:
    """Return a vault's CA secret.

    Raises:
        Tampered: The secret was not sealed for this vault.
    """
    if vault.authority:
        return open_material(keys, *_binding(vault), _PAYLOAD, vault.authority)
    # Vaults from older releases store no secret. Derive it from epoch 1, whose key is never deleted.
    return keys.vault_secret(1, vault.name)


def key_of(keys: PoolKeys, vault: VaultRecord, name: str) -> ec.EllipticCurvePrivateKey:
    """Derive the private key of one of a vault's CAs. All partitions derive the same key.

    If the vault is purged and another is created with the same name, possibly for another tenant, the new
    vault's CAs get different keys.
    """
    secret = secret_of(keys, vault).reveal()
    info = (f"mhsm/authority/v1 {part} {vault.created_ms} {name}".encode() for part in (1, 2))
    return p256_key(b"".join(HKDFExpand(hashes.SHA256(), KEY_BYTES, label).derive(secret) for label in info))


def _binding(vault: VaultRecord) -> tuple[ObjectId, str]:
    """Return the object ID and version ID to use as associated data when encrypting the vault's CA secret.

    The secret is encrypted like an object's key material, but belongs to no object. The object ID therefore
    has an empty name, which no real object can have.
    """
    return ObjectId(vault.name, ObjectKind.CERTIFICATE, ""), str(vault.created_ms)
