"""Backup manifests, single-key backups and the records inside a part."""

from __future__ import annotations

import hashlib
import json

from hsm_pool.common.secret import SecretBytes
from hsm_pool.errors import BackupRefused
from hsm_pool.partition.backup import bundle, contents
from hsm_pool.partition.core.model import (
    CertificateRecord,
    ObjectRecord,
    ObjectVersion,
    RotationPolicy,
)
from hsm_pool.partition.store.sealing import PoolKeys, seal_material
from mhsm.record.v1 import record_pb2
from security_domain.encoding import canonical, encode
from tests.fuzz.target import Parser, Target
from tests.support.core_commands import oid, payload_for

_KEY = SecretBytes(hashlib.sha256(b"fuzzing").digest())
_DOMAIN = bundle.Domain("d" * 32, 1)
_KEY_OF = {_DOMAIN.generation: _KEY}.get
_SNAPSHOT = bundle.Snapshot("p" * 32, 7, b"h" * 32, 3, ("checkpoint",))
_POOL_KEYS = PoolKeys.generate("a" * 32, 1, _KEY)


def _authenticated(data: bytes) -> bytes:
    """Correct the MAC of a changed manifest, so that the checks behind it are reached."""
    try:
        fields = json.loads(data)
        covered = {name: value for name, value in fields.items() if name not in {"mac", "content"}}
        return canonical({**fields, "mac": encode(bundle._mac(_KEY, covered))})
    except (ValueError, AttributeError, RecursionError):
        return data


def _manifests() -> list[bytes]:
    sealer = bundle.Sealer("b" * 32, _DOMAIN, _KEY)
    return [canonical(sealer.manifest(_SNAPSHOT, [bundle.part_digest(b"part")] * 2))]


def _stored_key(key: ObjectRecord) -> contents.StoredObject:
    payload = payload_for(str(key.object_id))
    versions = []
    for version in key.version_ids:
        sealed = seal_material(_POOL_KEYS, key.object_id, version, payload, SecretBytes(bytes(32)))
        versions.append(
            ObjectVersion(key.object_id, version, payload, sealed, True, 1, 2, 3, 4, {"tag": "value"})
        )
    return contents.StoredObject(key, tuple(versions))


def _parts() -> list[bytes]:
    versions = ("1" * 32, "2" * 32)
    keys = [
        ObjectRecord(oid("key"), versions, 5, 6, rotation_policy=RotationPolicy(expiry_time="P1Y")),
        ObjectRecord(oid("kv1/certificates/web"), versions, 5, 6, certificate=CertificateRecord("{}")),
    ]
    access = record_pb2.BackupPart(principals=[{}], role_definitions=[{}], vaults=[{}])
    return [
        *(contents.serialize_part(_POOL_KEYS, [_stored_key(key)]).reveal() for key in keys),
        access.SerializeToString(),
    ]


def _read_part(data: bytes) -> None:
    contents.into_batches(contents.parse_part(_POOL_KEYS, SecretBytes(data)))


TARGET = Target(
    "full backups and backups of one key",
    [
        Parser(
            "manifest",
            lambda data: bundle.open_manifest(_authenticated(data), _DOMAIN.pool_id, _KEY_OF),
            (BackupRefused,),
            _manifests,
        ),
        Parser(
            "key backup",
            lambda data: bundle.open_object_backup(_authenticated(data), _DOMAIN.pool_id, _KEY_OF),
            (BackupRefused,),
            lambda: [bundle.seal_object_backup(_DOMAIN, _KEY, _SNAPSHOT, _parts()[0])],
        ),
        Parser("backup part", _read_part, (BackupRefused,), _parts, fixed_seconds=0.5),
    ],
)
