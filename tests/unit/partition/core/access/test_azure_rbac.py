"""Azure RBAC in the pure core: read sets, stored records and assignable scopes."""

from __future__ import annotations

import json
from dataclasses import replace

import pytest

from hsm_pool.common.azure import action_patterns
from hsm_pool.errors import PermissionDenied
from hsm_pool.partition.core import read_sets
from hsm_pool.partition.core.access import azure_roles, roles
from hsm_pool.partition.core.access.vault_access import VaultAction
from hsm_pool.partition.core.model import (
    AzurePermissions,
    PoolRecord,
    PrincipalRecord,
    Record,
    RoleAssignment,
    RoleDefinitionRecord,
    VaultRecord,
    estimated_bytes,
    name_of,
)
from hsm_pool.partition.core.state import State
from hsm_pool.partition.store import codec

GROUP = "/subscriptions/any/resourceGroups/Shop"
READ = roles.Access(("who",), VaultAction.SECRETS_GET, "/vaults/kv1/secrets/db", time_ms=5)
VAULT = VaultRecord("kv1", 0, resource=json.dumps({"group": "SHOP", "name": "kv1"}))
PERMISSIONS = AzurePermissions(("*",), ("a/b",), ("*",), ("c/d",), (GROUP,))
ROLE = RoleDefinitionRecord("role", "All", "", (), (), PERMISSIONS, 1, 2)
PRINCIPAL = PrincipalRecord("who", (RoleAssignment("a", "who", "role", GROUP, effective_ms=5, delay_id=1),))
POOL = PoolRecord(role_delay_ms=1000, role_delay_id=1)


def state_of(*changed: Record) -> State:
    return State((name_of(record), record) for record in (VAULT, ROLE, PRINCIPAL, POOL, *changed))


def test_a_decision_depends_on_every_record_that_can_revoke_it() -> None:
    """G2: a cached decision is reused until a record in its read set changes."""
    _, read_set = read_sets.capture(state_of(), lambda view: roles.check(view, READ))
    assert read_set.keys() >= {name_of(record) for record in (VAULT, ROLE, PRINCIPAL, POOL)}


def test_a_stored_role_is_not_replaced_by_a_newer_built_in_role() -> None:
    key_operator = "81a9662b-bebf-436f-a333-f67b29880f12"
    stored = replace(ROLE, role_definition_id=key_operator)
    assert azure_roles.find(state_of(stored), key_operator) == stored
    assert azure_roles.find(state_of(), key_operator) == azure_roles.BUILT_IN[key_operator]


def test_a_delayed_assignment_does_not_apply_early() -> None:
    with pytest.raises(PermissionDenied, match=r"secrets/db$"):
        roles.check(state_of(), replace(READ, time_ms=4))


def test_a_role_grants_nothing_outside_its_assignable_scopes() -> None:
    elsewhere = replace(ROLE, azure=replace(PERMISSIONS, assignable_scopes=(f"{GROUP}2",)))
    with pytest.raises(PermissionDenied):
        roles.check(state_of(elsewhere), READ)


@pytest.mark.parametrize("role", [ROLE, RoleDefinitionRecord("role", "Local", "", ("keys/read/action",), ())])
def test_no_definition_gives_a_resource_scope_an_action_of_the_managed_hsm(
    role: RoleDefinitionRecord,
) -> None:
    with pytest.raises(PermissionDenied):
        roles.check_anywhere(state_of(role), READ.principals, tuple(roles.DataAction), time_ms=5)


@pytest.mark.parametrize("record", [ROLE, PRINCIPAL, POOL])
def test_the_new_fields_are_stored(record: Record) -> None:
    kind, body = codec.encode(record)
    assert codec.decode(kind, body) == record
    assert len(body) <= estimated_bytes(record)


def test_a_wildcard_segment_may_be_absent() -> None:
    found = [action_patterns.allows(["a/*/read"], [], action) for action in ("a/read", "a/b/read", "a/bread")]
    assert found == [True, True, False]
