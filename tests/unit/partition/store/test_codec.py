"""The stored format of keys, secrets and certificates does not change.

stored_objects.json holds records written before objects had typed ids and payloads. Never regenerate it.
The pool's keys are all zeros, and the word "material" stands for every private key and secret value.
"""

from __future__ import annotations

import base64
import hashlib
import json
from dataclasses import replace
from datetime import UTC, datetime
from pathlib import Path
from typing import Any

import pytest
from cryptography import x509
from cryptography.hazmat.primitives import hashes, serialization
from cryptography.hazmat.primitives.asymmetric import ec

from hsm_pool.common.azure.secret_properties import SecretProperties
from hsm_pool.common.secret import SecretBytes
from hsm_pool.partition.backup import contents
from hsm_pool.partition.core.certificates import certificate_policy
from hsm_pool.partition.core.model import (
    Curve,
    KeyOperation,
    KeyOrigin,
    KeyPayload,
    KeyType,
    ObjectRecord,
    SecretPayload,
    name_of,
    stored_bytes,
)
from hsm_pool.partition.core.objects.ids import ObjectId, ObjectKind
from hsm_pool.partition.pki import certificate_creation
from hsm_pool.partition.store import codec
from hsm_pool.partition.store.sealing import PoolKeys
from mhsm.record.v1 import record_pb2

GOLDEN = json.loads(Path(__file__).with_name("stored_objects.json").read_text())
_SECRET = record_pb2.PoolKeysSecret(key_encryption_keys={1: bytes(32)}, name_key=bytes(32), epoch=1)
KEYS = PoolKeys("pool", SecretBytes(_SECRET.SerializeToString()))


def decoded(name: str) -> Any:
    stored = GOLDEN["records"][name]
    return codec.decode(stored["type"], base64.b64decode(stored["body"]))


@pytest.mark.parametrize("name", GOLDEN["records"])
def test_a_record_keeps_its_bytes_opaque_id_and_accounted_size(name: str) -> None:
    stored, record = GOLDEN["records"][name], decoded(name)
    assert codec.encode(record) == (stored["type"], base64.b64decode(stored["body"]))
    assert KEYS.opaque_id(name_of(record)).hex() == stored["opaque_id"]
    assert stored_bytes(record) == stored["size"]


def test_stored_material_decrypts_into_the_same_backup() -> None:
    """The associated data of every kind, and the plaintext of a backup part, are unchanged."""
    records = [record for record in map(decoded, GOLDEN["records"]) if isinstance(record, ObjectRecord)]
    objects = [contents.StoredObject(record, (decoded(f"version {record.object_id}"),)) for record in records]
    part = contents.serialize_part(KEYS, [*objects, contents.StoredAccess(decoded("vault kv"))])
    assert hashlib.sha256(part.reveal()).hexdigest() == GOLDEN["backup_part_sha256"]


def test_each_kind_decodes_to_its_payload() -> None:
    secret = decoded("version kv/secrets/password")
    assert secret.object_id == ObjectId("kv", ObjectKind.SECRET, "password")
    assert secret.payload == SecretPayload(SecretProperties("text/plain"))
    assert decoded("version kv/keys/software").payload == KeyPayload(
        KeyType.RSA,
        Curve.NONE,
        2048,
        b"public",
        (KeyOperation.SIGN,),
        origin=KeyOrigin.IMPORTED,
        software=True,
    )
    assert decoded("version kv/certificates/web").certificate.issued
    assert not decoded("version kv/certificates/pending").certificate.issued


@pytest.mark.parametrize(("name", "count"), [("web", 3), ("pending", 1)])
def test_a_new_certificate_is_stored_as_before(name: str, count: int) -> None:
    record, old = (decoded(f"{part} kv/certificates/{name}") for part in ("key", "version"))
    new = certificate_creation.NewCertificate(
        old.object_id,
        certificate_policy.parse_json(record.certificate.policy),
        certificate_creation.material_of(KEYS, old, b"material"),
        tuple(certificate_creation.content_of(KEYS, old).chain),
        b"request",
        old.version_id,
        keep_order=True,
    )
    versions = certificate_creation.versions(KEYS, new, old.created_ms)
    assert len(versions) == count
    for version in versions:
        expected = decoded(f"version {version.object_id}")
        assert replace(version, sealed_material=expected.sealed_material) == expected


def test_a_certificate_that_expired_at_the_unix_epoch_is_still_issued_when_decoded() -> None:
    """The stored format marks a pending version with an expiry of 0."""
    key, name = ec.generate_private_key(ec.SECP256R1()), x509.Name([])
    validity = datetime(1969, 1, 1, tzinfo=UTC), datetime(1970, 1, 1, tzinfo=UTC)
    signed = x509.CertificateBuilder(name, name, key.public_key(), 1, *validity).sign(key, hashes.SHA256())
    record, old = (decoded(f"{part} kv/certificates/web") for part in ("key", "version"))
    new = certificate_creation.NewCertificate(
        old.object_id,
        certificate_policy.parse_json(record.certificate.policy),
        certificate_creation.material_of(KEYS, old, b"material"),
        (signed.public_bytes(serialization.Encoding.DER),),
    )
    version = certificate_creation.versions(KEYS, new, old.created_ms)[0]
    assert version.certificate.issued
    assert codec.decode(*codec.encode(version)) == version


@pytest.mark.parametrize("field", ["key_type", "curve", "origin"])
def test_an_unknown_enum_value_is_rejected(field: str) -> None:
    message = codec.encode_version(decoded("version Signer"))
    setattr(message, field, 99)
    with pytest.raises(ValueError, match="unknown enum value 99"):
        codec.decode_version(message)


@pytest.mark.parametrize("stored_id", ["kv/a", "kv/storage/a", "/keys/a", "kv/keys/a/b"])
def test_a_malformed_id_is_rejected(stored_id: str) -> None:
    body = record_pb2.Record(key=record_pb2.KeyRecord(key_id=stored_id)).SerializeToString()
    with pytest.raises(ValueError, match="vault/kind/name"):
        codec.decode(codec.KEY, body)
