"""States of a vault or of the pool in which a request fails although the caller has the required role."""

from __future__ import annotations

import json
from dataclasses import replace

import pytest

from hsm_pool.common.azure.resource_ids import ResourceId
from hsm_pool.errors import PartitionStarting, PermissionDenied, VaultNotFound
from hsm_pool.partition.core.access import roles
from hsm_pool.partition.core.access.azure_rbac import ASSIGNMENTS, READ_VAULT, Management, OvertakenByReset
from hsm_pool.partition.core.access.vault_access import VaultAction
from hsm_pool.partition.core.model import (
    AzurePermissions,
    FaultsRecord,
    PrincipalRecord,
    RefillRecord,
    RoleAssignment,
    RoleDefinitionRecord,
    VaultRecord,
    name_of,
)
from hsm_pool.partition.core.state import State

SUBSCRIPTION = "/subscriptions/any"
GROUP = f"{SUBSCRIPTION}/resourceGroups/shop"
VAULT = VaultRecord("kv1", 1, resource=json.dumps({"group": "shop", "name": "kv1"}))
ELSEWHERE = replace(VAULT, resource=json.dumps({"group": "bank", "name": "kv1"}))
DELETED = replace(VAULT, deleted_time_ms=2)
GET_SECRET = roles.Access(("alice",), VaultAction.SECRETS_GET, "/vaults/kv1/secrets/db", "192.0.2.1")


def state_of(*records, scope=SUBSCRIPTION):
    role = RoleDefinitionRecord("all", "All", "", (), (), AzurePermissions(("*",), data_actions=("*",)))
    caller = PrincipalRecord("alice", (RoleAssignment("name", "alice", "all", scope),))
    return State((name_of(record), record) for record in (role, caller, *records))


def manage(action, **fields):
    vault = ResourceId.parse(f"{GROUP}/providers/Microsoft.KeyVault/vaults/kv1")
    return roles.Access(
        ("alice",), roles.DataAction.SETTINGS_WRITE, management=Management(action, vault, **fields)
    )


@pytest.mark.parametrize("vaults", [(), (DELETED,), (ELSEWHERE,)], ids=["missing", "deleted", "elsewhere"])
def test_assigning_a_role_requires_an_active_vault_in_the_addressed_group(vaults):
    access = manage(f"{ASSIGNMENTS}/write")
    roles.check(state_of(VAULT), access)
    with pytest.raises(VaultNotFound):
        roles.check(state_of(*vaults), access)


def test_a_vault_in_another_group_looks_missing_to_the_owner_of_the_addressed_group():
    roles.check(state_of(VAULT, scope=GROUP), manage(READ_VAULT))
    with pytest.raises(VaultNotFound):
        roles.check(state_of(ELSEWHERE, scope=GROUP), manage(READ_VAULT))


def test_a_request_from_before_a_reset_is_rejected():
    state = state_of(VAULT, FaultsRecord(reset_id="second"))
    roles.check(state, manage(READ_VAULT, reset_id="second"))
    with pytest.raises(OvertakenByReset):
        roles.check(state, manage(READ_VAULT, reset_id="first"))


def test_a_region_authorizes_nothing_until_it_is_filled():
    roles.check(state_of(VAULT), GET_SECRET)
    with pytest.raises(PartitionStarting):
        roles.check(state_of(VAULT, RefillRecord("")), GET_SECRET)


def test_a_firewall_admits_only_its_networks():
    state = state_of(replace(VAULT, addresses=("192.0.2.0/24",)))
    roles.check(state, GET_SECRET)
    with pytest.raises(PermissionDenied):
        roles.check(state, replace(GET_SECRET, address="198.51.100.1"))
