"""A REST request that removes access either removes it or fails. Azure's SDKs ignore a deletion's 404."""

from __future__ import annotations

import uuid

import pytest

from tests.support.azure_rbac import ASSIGNMENTS, SECRETS_USER, TENANT, Principal, new_group, vault_in
from tests.support.role_tables import GUIDS
from tests.support.vault_client import body_of

pytestmark = pytest.mark.slow

CRYPTO_USER = GUIDS["Crypto User"]


@pytest.fixture
def admin(api_pool):
    admin = Principal(api_pool, "development")
    body_of(admin.rest.call("POST", "/keys/signer/create", {"kty": "EC"}))
    return admin


@pytest.fixture
def user(api_pool):
    return Principal(api_pool)


def assign(admin, user, scope, name="", role=CRYPTO_USER):
    body = {"properties": {"roleDefinitionId": role, "principalId": user.id}}
    return body_of(admin.rest.call("PUT", f"{scope}{ASSIGNMENTS}/{name or uuid.uuid4()}", body))


def delete(caller, scope, assignment):
    return caller.rest.call("DELETE", f"{scope}{ASSIGNMENTS}/{assignment['name']}")


def reads_key(user):
    status = user.rest.call("GET", "/keys/signer").status
    assert status in {200, 403}
    return status == 200


@pytest.mark.parametrize("assigned", ["", "/keys"])
@pytest.mark.parametrize("given", ["", "/keys"])
def test_the_root_and_keys_scopes_share_their_assignments(admin, user, assigned, given):
    assignment = assign(admin, user, assigned)
    assert assignment["id"] == f"{ASSIGNMENTS}/{assignment['name']}"
    assert assignment["properties"]["scope"] == (assigned or "/")
    assert body_of(admin.rest.call("GET", assignment["id"])) == assignment
    assert reads_key(user)
    assert body_of(delete(admin, given, assignment)) == assignment
    assert not reads_key(user)
    assert delete(admin, given, assignment).code == "RoleAssignmentNotFound"


@pytest.mark.parametrize(
    ("assigned", "given", "named"),
    [
        ("/keys/signer", "", "scope /keys/signer"),
        ("/keys/signer", "/keys/other", "another scope"),
        ("/keys", "/keys/signer", "another scope"),
    ],
)
def test_a_deletion_at_another_scope_fails(admin, user, assigned, given, named):
    assignment = assign(admin, user, assigned)
    rejected = delete(admin, given, assignment)
    assert (rejected.status, rejected.code) == (400, "BadParameter")
    assert f"it is at {named}," in rejected.value["error"]["message"]
    assert reads_key(user)
    assert delete(user, given, assignment).status == 403


def test_a_name_at_both_whole_pool_scopes_is_ambiguous(api_pool, admin, user):
    other = Principal(api_pool)
    assignment = assign(admin, user, "/keys")
    assign(admin, other, "", assignment["name"])
    assert delete(admin, "", assignment).status == 400
    assert (reads_key(user), reads_key(other)) == (True, True)
    body_of(delete(admin, "/keys", assignment))
    assert (reads_key(user), reads_key(other)) == (False, True)
    body_of(delete(admin, "", assignment))
    assert not reads_key(other)


def test_a_list_spells_a_key_scope_as_the_request_does(admin, user):
    """Before a deletion, az keeps only the listed assignments whose scope equals its --scope."""
    assign(admin, user, "/keys/SIGNER")
    listed = body_of(admin.rest.call("GET", f"/keys/SIGNER{ASSIGNMENTS}"))["value"]
    assert {entry["properties"]["scope"] for entry in listed} == {"/keys/SIGNER"}


def test_a_role_that_is_removed_from_a_deleted_vault_stays_removed(admin, user):
    vault = admin.new_vault(new_group())
    assignment = admin.grant(user, SECRETS_USER, vault)
    assert admin("DELETE", vault).status == 200
    assert user("DELETE", assignment).status == 403
    assert admin("DELETE", assignment).status == 200
    body_of(admin.put_vault(vault, createMode="recover"))
    assert admin.reads(vault)
    assert not user.reads(vault)


def test_a_vault_role_at_the_root_is_not_reported_as_deleted(admin, user):
    """Resource Manager lists such a role as inherited from Azure's root scope."""
    vault = admin.new_vault(new_group())
    assignment = assign(admin, user, "", role=SECRETS_USER)
    listed = body_of(admin("GET", vault + ASSIGNMENTS))["value"]
    (inherited,) = (entry["id"] for entry in listed if entry["name"] == assignment["name"])
    assert user.reads(vault)
    assert admin("DELETE", inherited).status >= 400 or not user.reads(vault)


def policy(principal, *permissions):
    return {"tenantId": TENANT, "objectId": principal.id, "permissions": {"secrets": permissions}}


@pytest.mark.parametrize(
    ("granted", "removed", "status", "gets", "lists"),
    [
        (["all"], "Get", 200, False, True),
        (["get", "list"], "all", 200, False, False),
        (["All", "get"], "get", 200, False, True),
        (["all"], "all", 200, False, False),
        (["get"], "list", 200, True, False),
        (["get", "list"], "read", 400, True, True),
    ],
)
def test_removing_a_permission_from_an_access_policy(admin, user, granted, removed, status, gets, lists):
    vault = vault_in(new_group())
    policies = [policy(admin, "set"), policy(user, *granted)]
    body_of(admin.put_vault(vault, enableRbacAuthorization=False, accessPolicies=policies))
    body_of(admin.data(vault)("PUT", "/secrets/db", {"value": "v"}))
    response = admin("PUT", f"{vault}/accessPolicies/remove", {"accessPolicies": [policy(user, removed)]})
    assert response.status == status
    assert user.reads(vault) == gets
    assert (user.data(vault)("GET", "/secrets").status == 200) == lists
