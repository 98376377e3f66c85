"""G1: a restore is rejected if it would endanger records that the backup cannot replace."""

from __future__ import annotations

import pytest

from hsm_pool.errors import BackupRefused, KeyExists
from hsm_pool.partition.core.commands import CommitRestore, RestoreObject, StageRecords, StartRestore
from hsm_pool.partition.core.model import (
    AzurePermissions,
    ObjectRecord,
    ObjectVersion,
    PrincipalRecord,
    RegionRecord,
    RoleAssignment,
    RoleDefinitionRecord,
    VaultRecord,
    name_of,
)
from tests.support.core_commands import MATERIAL, oid, payload_for, run
from tests.support.states import MutableState

UNREPLICATED = {
    "vault": VaultRecord("kv1", 1),
    "role": RoleDefinitionRecord("role", "Role", "", (), (), AzurePermissions()),
    "assignment": PrincipalRecord("alice", (RoleAssignment("name", "alice", "role", "/subscriptions/any"),)),
}


def state_of(*records):
    return MutableState((name_of(record), record) for record in records)


def restore_object(name):
    version = ObjectVersion(oid(name), "0" * 32, payload_for(name), MATERIAL, created_ms=1, updated_ms=1)
    return RestoreObject(ObjectRecord(oid(name), (version.version_id,)), (version,))


@pytest.mark.parametrize("kind", UNREPLICATED)
def test_a_backup_of_the_extended_region_cannot_delete_what_only_the_primary_has(kind):
    def restore(*records, **origin):
        state = state_of(RegionRecord(True, b"link", 1), UNREPLICATED[kind])
        run(state, StartRestore("r", b"manifest", 1))
        run(state, StageRecords("r", 0, records, last=True))
        run(state, CommitRestore("r", **origin))

    restore(UNREPLICATED[kind])
    restore(is_from_this_region=True)
    with pytest.raises(BackupRefused):
        restore()


@pytest.mark.parametrize(("existing", "restored"), [("secrets", "certificates"), ("certificates", "keys")])
def test_a_certificate_cannot_share_its_name_with_an_unrelated_object(existing, restored):
    state = state_of(VaultRecord("kv1", 1))
    run(state, restore_object(f"kv1/{existing}/web"))
    run(state, restore_object(f"kv1/{restored}/other"))
    with pytest.raises(KeyExists):
        run(state, restore_object(f"kv1/{restored}/WEB"))
