"""G3, G6, G8: backups that are modified, truncated, mixed or from another domain are rejected."""

from __future__ import annotations

import json
import os
import re
from dataclasses import replace
from pathlib import Path
from typing import Any

import pytest
from hypothesis import given
from hypothesis import strategies as st

from hsm_pool import limits
from hsm_pool.common.secret import SecretBytes
from hsm_pool.errors import BackupRefused, LimitExceeded, VersionUnreadable, WriteNotVerified
from hsm_pool.partition.backup import bundle, contents
from hsm_pool.partition.backup.bundle import Domain, Sealer, Snapshot
from hsm_pool.partition.backup.contents import all_objects
from hsm_pool.partition.core.cluster.restore import BATCH_OPERATIONS
from hsm_pool.partition.core.model import (
    CertificateRecord,
    ObjectRecord,
    ObjectVersion,
    PendingCertificate,
    name_of,
)
from hsm_pool.partition.core.objects import pool_limits
from hsm_pool.partition.core.state import State
from hsm_pool.partition.store import codec
from hsm_pool.partition.store.sealing import PoolKeys, open_material, seal_material
from mhsm.record.v1 import record_pb2
from security_domain.encoding import canonical, encode
from tests.support.core_commands import oid, payload_for
from tests.support.running_pool import ROOT

KEY = SecretBytes(os.urandom(32))
DOMAIN = Domain("d" * 32, 1)


def keys_of(domain: Domain, key: SecretBytes) -> bundle.KeyOf:
    """Return a backup key lookup for a pool with a single generation."""
    return {domain.generation: key}.get


KEYS = keys_of(DOMAIN, KEY)
SNAPSHOT = Snapshot("p" * 32, 7, b"h" * 32, 3)


def create_backup(
    parts: list[bytes], domain: Domain = DOMAIN, key: SecretBytes = KEY
) -> tuple[bytes, list[bytes]]:
    """Return (manifest, sealed parts) of a backup."""
    sealer = Sealer("b" * 32, domain, key)
    sealed = [sealer.content_key.seal(index, part) for index, part in enumerate(parts)]
    return canonical(sealer.manifest(SNAPSHOT, [bundle.part_digest(part) for part in sealed])), sealed


def opened(
    manifest: bytes, index: int, part: bytes, domain: Domain = DOMAIN, key: SecretBytes = KEY
) -> bytes:
    return bundle.open_part(
        bundle.open_manifest(manifest, domain.pool_id, keys_of(domain, key)), index, part
    ).reveal()


@given(st.lists(st.binary(max_size=300), min_size=1, max_size=6))
def test_sealed_parts_round_trip(parts: list[bytes]) -> None:
    manifest, sealed = create_backup(parts)
    assert [opened(manifest, index, part) for index, part in enumerate(sealed)] == parts


MANIFEST, (FIRST, SECOND) = create_backup([b"first part", b"second part"])


@given(st.data())
def test_a_changed_manifest_is_refused(data: st.DataObject) -> None:
    """G6: covers every field, including well-formed values. The error is always the same."""
    fields: dict[str, Any] = json.loads(MANIFEST)
    name = data.draw(st.sampled_from(sorted(fields)))
    old = fields[name]
    if isinstance(old, int):
        fields[name] = old + data.draw(st.integers(1, 1000))
    elif isinstance(old, list):
        fields[name] = data.draw(st.sampled_from([old[::-1], old[:1], old + old[:1], [1, None]]))
    else:
        fields[name] = data.draw(st.sampled_from([old[:-1], old + "A", old.swapcase(), "", "0" * len(old)]))
    if fields[name] == old:
        return
    with pytest.raises(BackupRefused):
        bundle.open_manifest(canonical(fields), DOMAIN.pool_id, KEYS)


@given(st.binary(max_size=400) | st.integers(0, len(MANIFEST) - 1))
def test_junk_is_refused(junk: bytes | int) -> None:
    with pytest.raises(BackupRefused):
        bundle.open_manifest(MANIFEST[:junk] if isinstance(junk, int) else junk, DOMAIN.pool_id, KEYS)


def test_parts_are_bound_to_their_backup_and_index() -> None:
    """G6: covers parts that are swapped, from another backup, out of range or modified."""
    other, (foreign, _) = create_backup([b"first part", b"second part"])
    assert opened(MANIFEST, 0, FIRST) == opened(other, 0, foreign)
    for index, part in (
        (1, FIRST),
        (0, SECOND),
        (0, foreign),
        (2, FIRST),
        (-1, SECOND),
        (0, FIRST[:-1]),
        (0, b""),
    ):
        with pytest.raises(BackupRefused):
            opened(MANIFEST, index, part)


@pytest.mark.parametrize("domain", [Domain("e" * 32, 1), Domain("d" * 32, 2)])
def test_another_domain_or_generation_is_refused(domain: Domain) -> None:
    """G4: even with the same key."""
    with pytest.raises(BackupRefused):
        bundle.open_manifest(MANIFEST, domain.pool_id, keys_of(domain, KEY))
    with pytest.raises(BackupRefused):
        bundle.open_manifest(MANIFEST, DOMAIN.pool_id, keys_of(DOMAIN, SecretBytes(os.urandom(32))))


def test_public_key_alone_cannot_forge_a_manifest() -> None:
    """G6: the MAC requires the private key, so the public key is not enough to forge a manifest."""
    forged = json.loads(MANIFEST)
    forged["keys"] = 4
    for mac in (forged["mac"], "", "A" * 43):
        with pytest.raises(BackupRefused):
            bundle.open_manifest(canonical({**forged, "mac": mac}), DOMAIN.pool_id, KEYS)


def test_key_backups_and_full_backups_are_not_interchangeable() -> None:
    single = bundle.seal_object_backup(DOMAIN, KEY, SNAPSHOT, b"one key")
    assert bundle.open_object_backup(single, DOMAIN.pool_id, KEYS).reveal() == b"one key"
    fields = json.loads(single)
    content = fields.pop("content")
    with pytest.raises(BackupRefused):
        bundle.open_manifest(canonical(fields), DOMAIN.pool_id, KEYS)
    with pytest.raises(BackupRefused):
        bundle.open_object_backup(
            canonical({**json.loads(MANIFEST), "content": content}), DOMAIN.pool_id, KEYS
        )
    for position in range(0, len(single), 7):
        changed = single[:position] + bytes([single[position] ^ 1]) + single[position + 1 :]
        with pytest.raises(BackupRefused):
            bundle.open_object_backup(changed, DOMAIN.pool_id, KEYS)


def stored(keys: PoolKeys, key_id: str, versions: int, material: bytes) -> contents.StoredObject:
    """Return a key whose versions all hold the same material."""
    ids = tuple(f"{number:032x}" for number in range(versions))
    payload = payload_for(key_id)
    records = tuple(
        ObjectVersion(
            oid(key_id),
            version_id,
            payload,
            seal_material(keys, oid(key_id), version_id, payload, SecretBytes(material)),
            True,
            1,
            2,
            3,
            4,
            {"a": "b"},
        )
        for version_id in ids
    )
    return contents.StoredObject(ObjectRecord(oid(key_id), ids, 5, 6), records)


def test_material_moves_from_pool_to_pool() -> None:
    """G3: records differ only in their sealing, and the material opens with the new pool's keys."""
    here, there = (PoolKeys.generate(pool * 32, 1, KEY) for pool in "ab")
    keys = [stored(here, f"k{number}", number + 1, bytes([number]) * 32) for number in range(3)]
    moved = contents.parse_part(there, contents.serialize_part(here, keys))
    assert [entry.record for entry in moved] == [entry.record for entry in keys]
    for number, entry in enumerate(moved):
        for version in entry.versions:
            opened_material = open_material(
                there,
                version.object_id,
                version.version_id,
                version.payload,
                version.sealed_material,
            )
            assert opened_material.reveal() == bytes([number]) * 32
    for junk in (b"\xff" * 9, contents.serialize_part(here, keys).reveal()[:-3]):
        with pytest.raises(BackupRefused):
            contents.parse_part(there, SecretBytes(junk))


@pytest.mark.parametrize(
    ("encoder", "field"),
    [
        ("encode_object", "key_id"),
        ("encode_version", "version_id"),
        ("encode_principal", "principal_id"),
        ("encode_role_definition", "role_name"),
        ("encode_vault", "name"),
    ],
)
def test_a_faulty_encoder_writes_no_backup(encoder, field, monkeypatch):
    keys = PoolKeys.generate("a" * 32, 1, KEY)
    access = [
        codec.decode_principal(record_pb2.PrincipalRecord(principal_id="alice")),
        codec.decode_role_definition(record_pb2.RoleDefinitionRecord(role_name="signer")),
        codec.decode_vault(record_pb2.VaultRecord(name="contoso")),
    ]
    part = [stored(keys, "key", 2, b"m" * 32), *map(contents.StoredAccess, access)]
    assert len(contents.parse_part(keys, contents.serialize_part(keys, part))) == len(part)
    correct = getattr(codec, encoder)

    def truncating(record):
        message = correct(record)
        setattr(message, field, getattr(message, field)[:-1])
        return message

    monkeypatch.setattr(codec, encoder, truncating)
    with pytest.raises(WriteNotVerified, match="a backup did not read back"):
        contents.serialize_part(keys, part)


@pytest.mark.parametrize("change", ["order", "fewer", "more", "other key", "none", "materials", "nothing"])
def test_key_must_match_its_versions(change: str) -> None:
    """G2, G8: a key that lists other versions than it has could not be served, whatever its origin."""
    keys = PoolKeys.generate("a" * 32, 1, KEY)
    plaintext = contents.serialize_part(keys, [stored(keys, "k", 3, b"m" * 32)])
    message = record_pb2.BackupPart.FromString(plaintext.reveal())
    (entry,) = message.keys
    names = list(entry.key.version_ids)
    match change:
        case "order":
            entry.key.version_ids[:] = names[::-1]
        case "fewer":
            entry.key.version_ids[:] = names[:-1]
        case "more":
            entry.key.version_ids[:] = [*names, "f" * 32]
        case "other key":
            entry.versions[1].key_id = "other"
        case "none":
            entry.key.version_ids[:] = []
            del entry.versions[:], entry.materials[:]
        case "materials":
            del entry.materials[-1]
    changed = SecretBytes(message.SerializeToString())
    if change == "nothing":
        assert contents.parse_part(keys, changed)[0].records[0] == ObjectRecord(oid("k"), tuple(names), 5, 6)
    else:
        with pytest.raises(BackupRefused):
            contents.parse_part(keys, changed)


def test_parts_and_batches_hold_everything_once() -> None:
    keys = PoolKeys.generate("a" * 32, 1, KEY)
    big = [stored(keys, f"k{number:04d}", 1 + number % 3, b"m" * 32) for number in range(400)]
    parts = contents.into_parts(big)
    assert [entry for part in parts for entry in part] == big
    assert len(parts) > 1
    batches = contents.into_batches(big)
    assert [record for batch in batches for record in batch] == [r for entry in big for r in entry.records]
    assert max(map(len, batches)) <= BATCH_OPERATIONS
    assert contents.into_parts([]) == [()]
    assert contents.into_batches([]) == [()]


def test_certificate_larger_than_a_part_is_split() -> None:
    """G1 regression: restore rejected the oversized part, which lost all the other parts too."""
    keys = PoolKeys.generate("a" * 32, 1, KEY)
    large = stored(keys, "kv1/secrets/web", 40, b"m" * 60_000)
    other = stored(keys, "kv1/secrets/other", 2, b"m")
    parts = [contents.serialize_part(keys, part) for part in contents.into_parts([large, other])]
    assert max(len(part.reveal()) for part in parts) < limits.BACKUP_PART_BYTES_MAX
    restored = [entry for part in parts for entry in contents.parse_part(keys, part)]
    assert {entry.records[0] for entry in restored} == {large.record, other.record}
    versions = [name_of(record) for entry in restored for record in entry.records[1:]]
    assert versions == [name_of(version) for whole in (large, other) for version in whole.versions]


def test_largest_single_object_backup_fits_in_a_restore_request() -> None:
    """G1: this includes REST, where the backup is base64-encoded twice."""
    keys = PoolKeys.generate("a" * 32, 1, KEY)
    large, versions = stored(keys, "kv1/certificates/web", 1, b"m" * limits.CERTIFICATE_BYTES_MAX), 0
    with pytest.raises(LimitExceeded):
        while versions := versions + 1:
            pool_limits.check_backup(large.record.object_id, large.versions * versions)
    plaintext = contents.serialize_part(keys, [replace(large, versions=large.versions * (versions - 1))])
    backup = bundle.seal_object_backup(DOMAIN, KEY, SNAPSHOT, plaintext.reveal())
    assert len(backup) < limits.KEY_BACKUP_BYTES_MAX
    assert len(canonical({"value": encode(backup)})) < limits.REST_BODY_BYTES_MAX


def test_format_page_documents_every_manifest_field() -> None:
    page = (Path(ROOT) / "hsm_pool/partition/backup/FORMAT.md").read_text()
    assert set(re.findall(r"`([a-z_]+)`(?=[ ,|])", page)) >= set(json.loads(MANIFEST))


def test_pending_renewal_is_backed_up_with_its_key() -> None:
    """G1: the pending version holds the private key. Older backups name that version but omit it."""
    keys = PoolKeys.generate("a" * 32, 1, KEY)
    whole = stored(keys, "kv1/certificates/web", 2, b"m" * 32)
    had, comes = whole.record.version_ids
    waits = CertificateRecord("{}", 1, 2, PendingCertificate("r", comes, "inProgress"))
    key = ObjectRecord(whole.record.object_id, (had,), certificate=waits)
    (moved,) = contents.parse_part(
        keys, contents.serialize_part(keys, [contents.StoredObject(key, whole.versions)])
    )
    assert moved.records[0] == key
    assert [version.version_id for version in moved.versions] == [had, comes]
    (moved,) = contents.parse_part(
        keys, contents.serialize_part(keys, [contents.StoredObject(key, whole.versions[:1])])
    )
    assert moved.records[0] == replace(key, certificate=replace(waits, pending=None))


def test_backup_includes_every_object_of_the_pool(monkeypatch: pytest.MonkeyPatch) -> None:
    """G1: each vault may hold more than the HSM itself."""
    monkeypatch.setattr(limits, "KEYS_MAX", 2)
    keys = PoolKeys.generate("a" * 32, 1, KEY)
    held = [stored(keys, name, 2, b"m") for name in ("a", "b", *(f"kv1/secrets/{n}" for n in range(9)))]
    state = State((name_of(record), record) for one in held for record in one.records)
    assert {one.record.object_id: len(one.versions) for one in all_objects(state)} == {
        one.record.object_id: 2 for one in held
    }


@pytest.mark.parametrize(
    "change",
    [{"backup_id": "B" * 32}, {"checkpoint": 1}, {"parts": bundle.PARTS_MAX + 1}],
    ids=["backup_id", "checkpoint", "parts"],
)
def test_a_malformed_manifest_is_rejected_despite_a_valid_mac(change) -> None:
    def round_trip(backup_id="b" * 32, checkpoint="checkpoint", parts=bundle.PARTS_MAX):
        snapshot = replace(SNAPSHOT, audit_checkpoints=(checkpoint,))
        fields = Sealer(backup_id, DOMAIN, KEY).manifest(snapshot, [bytes(32)] * parts)
        return bundle.open_manifest(canonical(fields), DOMAIN.pool_id, KEYS)

    assert round_trip()
    with pytest.raises(BackupRefused):
        round_trip(**change)


def test_the_content_key_alone_cannot_replace_a_part() -> None:
    manifest = bundle.open_manifest(MANIFEST, DOMAIN.pool_id, KEYS)
    with pytest.raises(BackupRefused):
        bundle.open_part(manifest, 0, manifest.content_key.seal(0, b"another part"))


def test_an_unverifiable_backup_of_an_earlier_generation_suggests_a_recovery() -> None:
    """The backup may be intact, so the error must not lead its owner to discard it."""
    other_key = SecretBytes(bytes(32))
    assert bundle.open_manifest(MANIFEST, DOMAIN.pool_id, {1: KEY, 2: other_key}.get)
    with pytest.raises(BackupRefused, match="recovery with that generation's security-domain file"):
        bundle.open_manifest(MANIFEST, DOMAIN.pool_id, {1: other_key, 2: other_key}.get)


def test_an_unreadable_version_fails_a_backup_unless_the_caller_handles_it() -> None:
    keys = PoolKeys.generate("a" * 32, 1, KEY)
    unreadable = stored(PoolKeys.generate("a" * 32, 1, KEY), "key", 1, b"m" * 32)
    reported = []
    contents.serialize_part(keys, [unreadable], reported.append)
    assert tuple(reported) == unreadable.versions
    with pytest.raises(VersionUnreadable):
        contents.serialize_part(keys, [unreadable])
