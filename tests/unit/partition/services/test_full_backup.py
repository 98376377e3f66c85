"""G1: everything in one pool is restored into another, part by part and batch by batch."""

from __future__ import annotations

import os
from dataclasses import replace

import pytest

from hsm_pool import limits
from hsm_pool.common.secret import SecretBytes
from hsm_pool.partition.backup import contents
from hsm_pool.partition.backup.contents import all_objects
from hsm_pool.partition.core import dispatch
from hsm_pool.partition.core.commands import (
    AdvanceRestore,
    Command,
    CommitRestore,
    CreateVault,
    StageRecords,
    StartRestore,
)
from hsm_pool.partition.core.model import (
    RESTORE,
    AccessPolicy,
    CertificateRecord,
    KeyPayload,
    KeyReleasePolicy,
    ObjectRecord,
    ObjectVersion,
    PendingCertificate,
    PrincipalRecord,
    Record,
    RestoreRecord,
    RoleAssignment,
    RoleDefinitionRecord,
    RotationPolicy,
    SealedMaterial,
    VaultRecord,
    name_of,
    stored_bytes,
)
from hsm_pool.partition.core.state import Overlay
from hsm_pool.partition.store import vault_authority
from hsm_pool.partition.store.sealing import PoolKeys, open_version, seal_material
from tests.support.core_commands import oid, payload_for
from tests.support.states import MutableState

SEALED = SealedMaterial(1, b"", b"")
HERE, THERE = (PoolKeys.generate(pool * 32, 1, SecretBytes(os.urandom(32))) for pool in "ab")


def key(key_id: str, versions: int = 1, size: int = 32, **facts: object) -> list[Record]:
    """Return the records of a key or other object, with distinct material in each version."""
    ids = tuple(f"{number:032x}" for number in range(versions))
    payload = payload_for(key_id)
    if isinstance(payload, KeyPayload):
        policy = KeyReleasePolicy(b"{}", immutable=True)
        payload = replace(payload, public_key_der=b"p", exportable=True, release_policy=policy)
    created = [ObjectVersion(oid(key_id), one, payload, SEALED, True, 1, 2, 3, 4, {"a": "b"}) for one in ids]
    sealed = (seal_material(HERE, oid(key_id), one, payload, SecretBytes(os.urandom(size))) for one in ids)
    return [
        ObjectRecord(oid(key_id), ids, **facts),  # type: ignore[arg-type]
        *(replace(one, sealed_material=material) for one, material in zip(created, sealed, strict=True)),
    ]


def everything() -> list[Record]:
    """Return records of all kinds, and some of the largest."""
    waits = PendingCertificate("r", f"{1:032x}", "inProgress")
    pending, *versions = key("kv1/certificates/web", 2, certificate=CertificateRecord("{}", 1, 2, waits))
    assert isinstance(pending, ObjectRecord)
    vault = VaultRecord(
        "kv1",
        1,
        7,
        True,
        False,
        (AccessPolicy("client/a", ("keys/get",)),),
        ("10.0.0.0/8",),
        "[]",
        {"ours": "{}"},
    )
    role = RoleAssignment("n", "group", "role", "/vaults/kv1")
    return [
        *key("a", 3, rotation_policy=RotationPolicy("P30D", "", "P90D", 1, 2)),
        *key("deleted", deleted_time_ms=5, scheduled_purge_time_ms=6),
        *(record for number in range(300) for record in key(f"kv1/secrets/s{number}", 2, 1_000)),
        *key("kv1/secrets/many", limits.VAULT_VERSIONS_MAX),
        *key("kv1/secrets/large", 40, limits.CERTIFICATE_BYTES_MAX),
        replace(pending, version_ids=pending.version_ids[:1]),
        *versions,
        vault_authority.with_secret(HERE, vault, SecretBytes(os.urandom(32))),
        VaultRecord("kv2", 1, resource="{}", deleted_time_ms=5, scheduled_purge_time_ms=6),
        PrincipalRecord("group", (role,)),
        RoleDefinitionRecord("role", "name", "", ("keys/read/action",), ()),
    ]


def opened(keys: PoolKeys, record: Record | None) -> object:
    """Return a record together with its unsealed secret."""
    if isinstance(record, ObjectVersion):
        return replace(record, sealed_material=SEALED), open_version(keys, record).reveal()
    if isinstance(record, VaultRecord):
        return replace(record, authority=None), vault_authority.secret_of(keys, record).reveal()
    return record


@pytest.mark.slow
def test_full_backup_restores_exactly_what_the_pool_held() -> None:
    held = MutableState((name_of(record), record) for record in everything())
    assigned = [contents.StoredAccess(record) for record in held.access_records()]
    parts = contents.into_parts([*all_objects(held), *assigned])
    state = MutableState()

    def do(command: Command) -> None:
        changes = dispatch.apply(command, Overlay(state)).changes
        assert sum(stored_bytes(one) for one in changes.values() if one) <= limits.TRANSACTION_BYTES_MAX
        state.apply(changes)

    do(CreateVault(VaultRecord("gone", 1)))
    do(StartRestore("r", b"m", len(parts)))
    for index, part in enumerate(parts):
        plaintext = contents.serialize_part(HERE, part)
        assert len(plaintext.reveal()) < limits.BACKUP_PART_BYTES_MAX
        batches = contents.into_batches(contents.parse_part(THERE, plaintext))
        for number, batch in enumerate(batches, start=1):
            do(StageRecords("r", index, batch, last=number == len(batches)))
    do(CommitRestore("r"))
    while isinstance(restore := state.get(RESTORE), RestoreRecord) and not restore.phase.over:
        do(AdvanceRestore("r"))
    found = {name: opened(THERE, state.get(name)) for name in state.names() if name != RESTORE}
    assert found == {name: opened(HERE, held.get(name)) for name in held.names()}
