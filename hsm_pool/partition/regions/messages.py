"""Encrypts and decrypts the messages between regions.

Each direction has its own key, which is derived from the security domain's current backup key and the link's
random id. A new generation of the security domain therefore also replaces the link keys.
"""

from __future__ import annotations

import os
from collections import defaultdict
from typing import Final

from cryptography.exceptions import InvalidTag
from cryptography.hazmat.primitives import hashes
from cryptography.hazmat.primitives.ciphers.aead import AESGCMSIV
from cryptography.hazmat.primitives.kdf.hkdf import HKDF
from google.protobuf import json_format

from hsm_pool.common.secret import SecretBytes
from hsm_pool.errors import PermissionDenied, VersionsDiffer, WriteNotVerified
from hsm_pool.partition.backup import contents
from hsm_pool.partition.backup.contents import StoredObject
from hsm_pool.partition.core.commands import ItemChange, RegionMessage
from hsm_pool.partition.core.model import ObjectRecord, ObjectVersion, RegionRecord
from hsm_pool.partition.core.objects.ids import ObjectId
from hsm_pool.partition.store import codec
from hsm_pool.partition.store.sealing import PoolKeys
from mhsm.record.v1 import record_pb2
from mhsm.region.v1.fields_pb2 import ReplicatedFields
from security_domain.encoding import bind

_NONCE_BYTES: Final = 12
_PADDING_BYTES: Final = 1024


def seal(keys: PoolKeys, generation: int, region: RegionRecord, message: RegionMessage) -> bytes:
    encoded = record_pb2.RegionMessage(
        era=message.era,
        written=message.written,
        received=message.received,
        settled=message.settled,
        clock_offset_ms=message.clock_offset_ms,
        lag_ms=message.lag_ms,
        own_cursor=message.own_cursor,
        names=message.names,
        numbers=message.numbers,
        acknowledged=message.acknowledged,
        digests=message.digests,
        heard=message.heard,
        heard_digest=message.heard_digest,
        own_settled=message.own_settled,
        due=message.due,
        # A version that no partition can read must not block the link.
        versions=contents.serialize_part(keys, _by_key(message.versions), lambda _: None).reveal(),
    )
    for change in message.changes:
        encoded.changes.add(item=change.item, number=change.number, writes=codec.encode_writes(change.writes))
    # At least 128 bytes, so that the field's own length prefix always has the same size.
    encoded.padding = bytes(128 + -encoded.ByteSize() % _PADDING_BYTES)
    nonce = os.urandom(_NONCE_BYTES)
    cipher = _cipher(keys, generation, region.link_id, from_primary=region.is_primary)
    return nonce + cipher.encrypt(nonce, encoded.SerializeToString(), None)


def open_sealed(keys: PoolKeys, generation: int, region: RegionRecord, sealed: bytes) -> RegionMessage:
    """Decrypt a message of the other region, and encrypt its key material for this pool.

    Raises:
        PermissionDenied: The message was changed, or is not from the other region of this link.
        VersionsDiffer: The message has a field that this release does not know.
        WriteNotVerified: This partition would store another key version than the sender has.
    """
    cipher = _cipher(keys, generation, region.link_id, from_primary=not region.is_primary)
    try:
        plaintext = cipher.decrypt(sealed[:_NONCE_BYTES], sealed[_NONCE_BYTES:], None)
    except (InvalidTag, ValueError):
        raise PermissionDenied("the message was changed, or is not from the other region") from None
    encoded = record_pb2.RegionMessage.FromString(plaintext)
    stored = contents.parse_part(keys, SecretBytes(encoded.versions))
    _check_decoder(encoded.versions)
    own_cursor = names = numbers = None
    if encoded.HasField("own_cursor"):
        own_cursor = encoded.own_cursor
    if encoded.names:
        names = encoded.names[0], encoded.names[1]
    if encoded.numbers:
        numbers = encoded.numbers[0], encoded.numbers[1]
    return RegionMessage(
        era=encoded.era,
        written=encoded.written,
        received=encoded.received,
        settled=encoded.settled,
        clock_offset_ms=encoded.clock_offset_ms,
        lag_ms=encoded.lag_ms,
        own_cursor=own_cursor,
        names=names,
        numbers=numbers,
        acknowledged=encoded.acknowledged,
        digests=tuple(encoded.digests),
        heard=encoded.heard,
        heard_digest=encoded.heard_digest,
        own_settled=encoded.own_settled,
        due=encoded.due,
        changes=tuple(map(_decode_change, encoded.changes)),
        versions=tuple(
            version for entry in stored if isinstance(entry, StoredObject) for version in entry.versions
        ),
    )


def _check_decoder(part: bytes) -> None:
    for key in record_pb2.BackupPart.FromString(part).keys:
        for sent in key.versions:
            sent.DiscardUnknownFields()
            read = codec.encode_version(codec.decode_version(sent))
            read.ClearField("sealed_material")
            if read != sent:
                raise WriteNotVerified.of("a key version of the other region")


def _decode_change(change: record_pb2.RegionMessage.Change) -> ItemChange:
    writes = codec.decode_writes(change.writes)
    try:
        for write in writes:
            json_format.ParseDict({write.field.partition("/")[0]: write.value}, ReplicatedFields())
    except json_format.ParseError:
        # The field may restrict access, so it is not ignored. The link reads the error, so it has no details.
        raise VersionsDiffer(
            "the other region has sent a field that this version does not support: upgrade this region"
        ) from None
    return ItemChange(change.item, change.number, writes)


def _by_key(versions: tuple[ObjectVersion, ...]) -> list[StoredObject]:
    """Return the versions as the entries of a backup."""
    grouped: defaultdict[ObjectId, list[ObjectVersion]] = defaultdict(list)
    for version in versions:
        grouped[version.object_id].append(version)
    return [
        StoredObject(ObjectRecord(object_id, tuple(version.version_id for version in group)), tuple(group))
        for object_id, group in grouped.items()
    ]


def _cipher(keys: PoolKeys, generation: int, link_id: bytes, *, from_primary: bool) -> AESGCMSIV:
    backup_key = keys.backup_private_key(generation)
    assert backup_key is not None, "the backup key of the current generation must be available"
    info = bind("mhsm-region/link-key/v1", generation, int(from_primary))
    return AESGCMSIV(HKDF(hashes.SHA256(), 32, salt=link_id, info=info).derive(backup_key.reveal()))
