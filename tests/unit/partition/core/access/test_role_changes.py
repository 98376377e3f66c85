"""The rules for changing roles and assignments, which local RBAC and Azure RBAC store side by side."""

from __future__ import annotations

from dataclasses import replace

import pytest

from hsm_pool import limits
from hsm_pool.errors import InvalidField, RoleAssignmentExists, RoleDefinitionNotFound
from hsm_pool.partition.core.access import conditions, role_management, roles
from hsm_pool.partition.core.access.azure_role_rules import ChangeRejected
from hsm_pool.partition.core.access.vault_access import VAULT_ADMINISTRATOR
from hsm_pool.partition.core.commands import CreateRoleAssignment, CreateRoleDefinition, DeleteRoleDefinition
from hsm_pool.partition.core.model import (
    AzurePermissions,
    RoleAssignment,
    RoleDefinitionRecord,
    VaultRecord,
    name_of,
)
from tests.support.core_commands import run
from tests.support.states import MutableState

GROUP = "/subscriptions/any/resourceGroups/shop"
OTHER_GROUP = "/subscriptions/any/resourceGroups/bank"
AZURE = RoleDefinitionRecord("azure", "Deployers", "", (), (), AzurePermissions(assignable_scopes=(GROUP,)))
LOCAL = RoleDefinitionRecord("local", "Signers", "", ("keys/sign/action",), ())
USER = roles.CRYPTO_USER.role_definition_id
VAULT_ROLE = VAULT_ADMINISTRATOR.role_definition_id
CONDITION = "@Resource[Microsoft.KeyVault/vaults/secrets:name] StringEquals 'database'"


@pytest.fixture
def state():
    return MutableState((name_of(record), record) for record in (VaultRecord("kv1", 1), AZURE, LOCAL))


def assign(role, scope, principal="alice", **fields):
    return CreateRoleAssignment(RoleAssignment("name", principal, role, scope, **fields), upsert=True)


def define(role, **fields):
    return CreateRoleDefinition(replace(role, **fields))


def error_code(state, command):
    with pytest.raises(ChangeRejected) as rejected:
        run(state, command)
    return rejected.value.azure_code


@pytest.mark.parametrize("name", ["DEPLOYERS", "Owner"])
def test_an_azure_role_cannot_take_the_name_of_another(state, name):
    duplicate = define(AZURE, role_definition_id="second", role_name=name)
    assert error_code(state, duplicate) == "RoleDefinitionWithSameNameExists"
    run(state, define(AZURE, role_definition_id="second", role_name="Unused"))
    assert error_code(state, duplicate) == "RoleDefinitionWithSameNameExists"


@pytest.mark.parametrize(
    ("command", "code"),
    [
        (
            define(AZURE, azure=AzurePermissions(assignable_scopes=(OTHER_GROUP,))),
            "RoleScopeBeingRemovedContainsAssignments",
        ),
        (DeleteRoleDefinition("azure", azure=True), "RoleDefinitionHasAssignments"),
    ],
    ids=["move", "delete"],
)
def test_an_azure_role_must_stay_assignable_where_it_is_assigned(state, command, code):
    run(state, command)
    run(state, define(AZURE))
    run(state, assign("azure", GROUP))
    assert error_code(state, command) == code


@pytest.mark.parametrize(
    ("role", "guid"), [(AZURE, "local"), (AZURE, USER), (LOCAL, "azure")], ids=["local", "built-in", "azure"]
)
def test_a_role_cannot_replace_one_of_the_other_kind(state, role, guid):
    with pytest.raises(InvalidField):
        run(state, define(role, role_definition_id=guid, role_name="Unused"))
    run(state, define(role, role_definition_id="unused", role_name="Unused"))


def test_local_rbac_cannot_delete_an_azure_role(state):
    with pytest.raises(RoleDefinitionNotFound):
        run(state, DeleteRoleDefinition("azure"))
    run(state, DeleteRoleDefinition("local"))


@pytest.mark.parametrize(
    ("role", "valid", "invalid", "error"),
    [
        pytest.param("azure", GROUP, OTHER_GROUP, InvalidField, id="azure"),
        pytest.param("local", "/", GROUP, InvalidField, id="local"),
        pytest.param(USER, "/", GROUP, InvalidField, id="built-in"),
        pytest.param("unknown", GROUP, "/vaults/kv1", RoleDefinitionNotFound, id="unknown"),
    ],
)
def test_a_role_is_assignable_only_at_its_own_scopes(state, role, valid, invalid, error):
    with pytest.raises(error):
        run(state, assign(role, invalid))
    run(state, assign(role, valid))


@pytest.mark.parametrize(
    ("first", "second", "error"),
    [
        pytest.param(assign(USER, "/"), assign(USER, "/", "bob"), RoleAssignmentExists, id="principal"),
        pytest.param(assign(USER, "/"), assign("local", "/"), RoleAssignmentExists, id="role"),
        pytest.param(assign(VAULT_ROLE, GROUP), assign(VAULT_ROLE, OTHER_GROUP), ChangeRejected, id="scope"),
    ],
)
def test_an_update_cannot_change_what_an_assignment_grants(state, first, second, error):
    run(state, first)
    with pytest.raises(error):
        run(state, second)
    run(state, first)


@pytest.mark.parametrize(
    ("role", "scope"), [(USER, "/"), (VAULT_ROLE, "/vaults/kv1/keys/a")], ids=["role", "scope"]
)
def test_a_condition_that_would_restrict_nothing_is_rejected(state, role, scope):
    with pytest.raises(InvalidField):
        run(state, assign(role, scope, condition=CONDITION))
    run(state, assign(role, scope))


def test_a_value_in_a_condition_must_be_quoted():
    conditions.validate(CONDITION)
    with pytest.raises(InvalidField):
        conditions.validate(CONDITION.replace("'", ""))


def test_an_update_removes_a_condition_only_on_request(state):
    run(state, assign(VAULT_ROLE, "/vaults/kv1", condition=CONDITION))
    update = assign(VAULT_ROLE, "/vaults/kv1")
    with pytest.raises(InvalidField):
        run(state, update)
    assert run(state, replace(update, remove_condition=True)).assignment.condition == ""


@pytest.mark.parametrize("scopes", [("/", "/keys"), ("/keys/a",)], ids=["ambiguous", "elsewhere"])
def test_a_deletion_at_the_default_scope_must_not_miss_an_assignment(state, scopes):
    for scope in scopes:
        run(state, assign(USER, scope))
    role_management.check_deletion_scope(state, scopes[-1], "name")
    with pytest.raises(InvalidField):
        role_management.check_deletion_scope(state, "/", "name")


def test_the_length_of_a_resource_scope_is_limited(monkeypatch):
    monkeypatch.setattr(limits, "RESOURCE_SCOPE_BYTES_MAX", len(GROUP))
    assert roles.parse_scope(GROUP) == GROUP
    with pytest.raises(InvalidField):
        roles.parse_scope(GROUP + "s")
