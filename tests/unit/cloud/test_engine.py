"""The conventions that Resource Manager applies to every resource type."""

from __future__ import annotations

import pytest

from hsm_pool.cloud.messages import ApiError, Request, Response
from hsm_pool.cloud.tenant.principals import Caller
from hsm_pool.errors import InvalidField
from tests.unit.cloud.resource_manager import ADMIN, APPLICATION, GROUP, HSMS, VAULT_ID, Cloud, S

SITES = f"{GROUP}/providers/Microsoft.Web/sites"
SITE = f"{SITES}/Shop"
OTHER = f"{GROUP}2"
LOCK = "/providers/Microsoft.Authorization/locks/keep"
LOGS = "/providers/Microsoft.Insights/diagnosticSettings/logs"
PLACED = {"location": "West Europe"}


@pytest.fixture
def cloud(tmp_path):
    cloud = Cloud(tmp_path)
    assert [cloud.code("PUT", path, PLACED) for path in (GROUP, OTHER, SITE)] == [201, 201, 200]
    return cloud


def lock(cloud, scope, level="CanNotDelete"):
    assert cloud.code("PUT", scope + LOCK, {"properties": {"level": level}}) == 201


def test_a_recorded_resource_is_created_read_listed_and_deleted(cloud):
    body = {**PLACED, "id": "/x", "kind": "app", "tags": {"a": "1"}, "properties": {"x": {"y": 1, "z": 2}}}
    assert cloud.code("PUT", SITE.lower(), body) == 200
    cloud.call("PATCH", SITE, {"tags": {"b": "2"}, "properties": {"x": {"y": None}}})
    site = cloud.call("GET", SITE.replace(S, "/subscriptions/alias")).value
    assert site == {
        "id": SITE,
        "name": "Shop",
        "type": "Microsoft.Web/sites",
        "kind": "app",
        "location": "westeurope",
        "tags": {"b": "2"},
        "properties": site["properties"] | {"x": {"z": 2}, "provisioningState": "Succeeded"},
    }
    for path in (SITES, f"{S}/providers/microsoft.web/sites", f"{GROUP}/resources"):
        assert cloud.names(path) == ["Shop"]
    assert cloud.names(f"{OTHER}/resources") == cloud.names(SITES.replace(GROUP, OTHER)) == []
    assert cloud.code("PUT", SITE, {"location": "eastus"}) == "InvalidResourceLocation"
    assert [cloud.code("DELETE", SITE) for _ in range(2)] == [200, 204]
    assert cloud.code("GET", SITE) == cloud.code("PATCH", SITE, {}) == "ResourceNotFound"


def test_a_recorded_null_field_is_not_returned(cloud):
    """For a logic app, azurerm sends such a definition, and crashes if the null is returned."""
    definition = {"parameters": None, "actions": {}, "steps": [None, {"id": None, "retries": 0}]}
    written = cloud.call("PUT", SITE, {**PLACED, "properties": {"definition": definition}})
    for response in (written, cloud.call("GET", SITE)):
        assert response.value["properties"]["definition"] == {"actions": {}, "steps": [None, {"retries": 0}]}


def test_a_subnet_is_both_inline_and_a_child_resource(cloud):
    network = f"{GROUP}/providers/Microsoft.Network/virtualNetworks/net"
    subnets, changed = f"{network}/subnets", {"properties": {"addressPrefix": "10.0.0.0/24"}}
    assert cloud.code("PUT", f"{subnets}/a", {}) == "ParentResourceNotFound"
    created = cloud.call("PUT", network, {**PLACED, "properties": {"subnets": [{"name": "b"}]}})
    assert created.value["properties"]["subnets"] == [cloud.call("GET", f"{subnets}/B").value]
    assert cloud.call("GET", f"{subnets}/b").value["id"] == f"{subnets}/b"
    assert [cloud.code("PUT", f"{subnets}/{name}", changed) for name in "ab"] == [200, 200]
    kept = cloud.call("PUT", network, PLACED).value["properties"]["subnets"]
    assert [one["name"] for one in kept if "addressPrefix" in one["properties"]] == ["b", "a"]
    assert [cloud.code("DELETE", f"{subnets}/b") for _ in range(2)] == [200, 204]
    assert cloud.names(subnets) == ["a"]
    cloud.call("PUT", network, {**PLACED, "properties": {"subnets": []}})
    assert cloud.code("GET", f"{subnets}/a") == "ResourceNotFound"


def test_a_recorded_password_is_not_returned_or_stored_in_plaintext(cloud, tmp_path):
    properties = {"administratorLoginPassword": "hunter2-hunter2", "note": "visible-text"}
    responses = [cloud.call("PUT", SITE, {**PLACED, "properties": properties}), cloud.call("GET", SITES)]
    assert all("hunter2" not in str(one.value) and "visible-text" in str(one.value) for one in responses)
    stored = b"".join(file.read_bytes() for file in tmp_path.iterdir())
    assert b"microsoft.web/sites/shop" in stored
    assert b"hunter2" not in stored
    assert b"visible-text" not in stored


@pytest.mark.parametrize(
    ("kind", "status"),
    [
        ("Microsoft.Authorization/policyExemptions", 400),
        ("microsoft.authorization/DENYASSIGNMENTS", 400),
        ("Microsoft.KeyVault/vault", 404),
        ("NoNamespace/things", 404),
    ],
)
def test_a_type_that_would_need_an_effect_is_rejected_by_name(cloud, kind, status):
    response = cloud.call("PUT", f"{GROUP}/providers/{kind}/one", PLACED)
    assert response.status == status
    assert kind in response.value["error"]["message"]


def test_an_unsupported_method_and_a_missing_api_version_are_errors(cloud):
    response = cloud.call("POST", SITE + "/newpassword")
    assert (response.status, response.headers["Allow"]) == (405, "GET, HEAD")
    assert "Microsoft.Web/sites/newpassword" in response.value["error"]["message"]
    with pytest.raises(ApiError, match="api-version"):
        cloud.manager.handle(Request("GET", SITE), Caller(ADMIN, is_owner=True))


def test_a_resource_needs_its_group_and_parent(cloud):
    missing = SITE.replace("Bank", "nosuch")
    for method, path in (("PUT", missing), ("GET", missing), ("GET", f"{S}/resourceGroups/nosuch/resources")):
        assert cloud.code(method, path, PLACED) == "ResourceGroupNotFound"
    assert cloud.code("PUT", f"{SITES}/other/slots/a", PLACED) == "ParentResourceNotFound"
    assert cloud.code("PUT", VAULT_ID.replace("kv1", "kv2") + LOGS, {}) == "ParentResourceNotFound"
    assignment = f"{SITES}/other/providers/Microsoft.Authorization/roleAssignments/{ADMIN}"
    assert cloud.code("PUT", assignment, {}) == "ResourceNotFound"


@pytest.mark.parametrize("deleted", [SITE, GROUP])
def test_a_deletion_removes_children_and_role_assignments(cloud, deleted):
    survivor = SITE.replace(GROUP, OTHER)
    for path in (f"{SITE}/slots/a", SITE + LOGS, survivor):
        assert cloud.code("PUT", path, PLACED) == 200
    assert cloud.code("DELETE", deleted) == 200
    assert [found["id"] for found in cloud.documents.below("")] == [survivor]
    assert cloud.pool.cleared_scopes == [deleted]


def test_pages_cover_each_match_once_while_items_are_deleted(cloud):
    for number in range(7):
        cloud.call("PUT", f"{SITES}/a b{number}", {**PLACED, "tags": {"odd": str(number % 2)}})
    path, seen = f"{GROUP}/resources?$top=3&$filter=tagName eq 'odd' and tagValue eq '0'", []
    while path:
        page = cloud.call("GET", path).value
        seen.append([item["name"] for item in page["value"]])
        cloud.call("DELETE", page["value"][-1]["id"])
        path = page.get("nextLink", "").partition("azure.com")[2]
    assert seen == [["a b0", "a b2", "a b4"], ["a b6"]]


@pytest.mark.parametrize("query", ["$filter=name eq 'Shop'", "$top=0", "$top=x"])
def test_a_list_parameter_that_cannot_be_applied_is_rejected(cloud, query):
    with pytest.raises(InvalidField, match=query[1:4]):
        cloud.call("GET", f"{SITES}?{query}")


def test_locations_and_providers_are_listed_for_every_caller(cloud):
    locations = cloud.call("GET", f"{S}/locations", caller=APPLICATION).value["value"]
    assert {one["displayName"]: one["name"] for one in locations}["West Europe"] == "westeurope"
    for namespace, kind in (("microsoft.keyvault", "vaults"), ("Microsoft.Web", "sites")):
        provider = cloud.call("GET", f"{S}/providers/{namespace}", caller=APPLICATION).value
        assert kind in [one["resourceType"] for one in provider["resourceTypes"]]
    assert cloud.call("POST", f"{S}/providers/Microsoft.Sql/register").value["namespace"] == "Microsoft.Sql"


def test_a_new_principal_starts_with_no_rights(cloud):
    for path in (GROUP, SITE, SITES, HSMS, f"{GROUP}/resources", f"{SITES}/missing/slots", SITE + LOCK):
        assert cloud.code("GET", path, caller=APPLICATION) == "AuthorizationFailed"
    for path in (f"{S}/resourceGroups", f"{S}/resources", f"{S}/providers/Microsoft.KeyVault/managedHSMs"):
        assert cloud.call("GET", path, caller=APPLICATION).value == {"value": []}


def test_a_named_principal_reads_groups_but_not_recorded_bodies(cloud):
    assert [cloud.code("GET", path, caller="alice") for path in (GROUP, SITE)] == [200, "AuthorizationFailed"]


def test_a_role_applies_below_its_scope_only(cloud):
    cloud.pool.grant(GROUP.upper(), "*", excluded=["Microsoft.Authorization/*/Write"])
    assert cloud.code("PUT", f"{SITES}/new", PLACED, caller=APPLICATION) == 200
    listed = cloud.call("GET", f"{S}/resourceGroups", caller=APPLICATION).value["value"]
    assert [group["name"] for group in listed] == ["Bank"]
    assert cloud.code("PUT", SITE.replace(GROUP, OTHER), PLACED, caller=APPLICATION) == "AuthorizationFailed"
    denied = cloud.call("PUT", GROUP + LOCK, {"properties": {"level": "ReadOnly"}}, caller=APPLICATION)
    assert "'Microsoft.Authorization/locks/write'" in denied.value["error"]["message"]
    permissions = "/providers/Microsoft.Authorization/permissions"
    found = [cloud.call("GET", scope + permissions, caller=APPLICATION).value for scope in (SITE, OTHER)]
    assert [len(page["value"]) for page in found] == [1, 0]


def test_a_reader_changes_nothing(cloud):
    cloud.pool.grant(S, "*/read")
    assert cloud.code("GET", SITE, caller=APPLICATION) == 200
    for method in ("PUT", "PATCH", "DELETE"):
        for path in (GROUP, SITE, f"{HSMS}/hsm1"):
            assert cloud.code(method, path, PLACED, caller=APPLICATION) == "AuthorizationFailed"


@pytest.mark.parametrize("scope", [S, GROUP, SITE])
def test_a_lock_protects_its_scope_and_the_group_around_it(cloud, scope):
    cloud.call("PUT", f"{SITE}/slots/a", {})
    lock(cloud, scope)
    assert {cloud.code("DELETE", path) for path in (GROUP, SITE.upper(), f"{SITE}/slots/a")} == {
        "ScopeLocked"
    }
    assert cloud.code("PUT", SITE, PLACED) == 200
    for listed in (GROUP, SITE):
        assert cloud.names(listed + LOCK.removesuffix("/keep")) == ["keep"]
    assert cloud.code("DELETE", OTHER) == ("ScopeLocked" if scope == S else 200)
    assert [cloud.code("DELETE", path) for path in (scope + LOCK, GROUP)] == [200, 200]


def test_a_read_only_lock_forbids_writes(cloud):
    lock(cloud, GROUP, "readonly")
    for method, path in (
        ("PATCH", GROUP),
        ("PUT", f"{SITES}/new"),
        ("PUT", f"{HSMS}/hsm1"),
        ("DELETE", SITE),
    ):
        assert cloud.code(method, path, PLACED) == "ScopeLocked"
    assert cloud.code("GET", SITE) == 200
    with pytest.raises(InvalidField, match="level"):
        cloud.call("PUT", GROUP + LOCK, {"properties": {}})


def test_a_vault_has_the_locks_of_its_stored_group_in_every_group(cloud):
    elsewhere = VAULT_ID.replace("shop", "Bank")
    lock(cloud, elsewhere)
    assert cloud.call("GET", VAULT_ID + LOCK).value["id"] == VAULT_ID + LOCK
    for path in (VAULT_ID, VAULT_ID.replace("shop", "Bank2"), f"{S}/resourceGroups/shop"):
        assert cloud.code("DELETE", path) == "ScopeLocked"
    assert cloud.pool.changes == []
    cloud.call("DELETE", elsewhere + LOCK)
    cloud.call("PUT", VAULT_ID + LOGS, {})
    assert cloud.code("DELETE", elsewhere) == 200
    assert cloud.code("GET", VAULT_ID + LOGS) == "ResourceNotFound"


def test_a_deletion_that_the_pool_denies_keeps_the_vaults_documents(cloud):
    cloud.call("PUT", VAULT_ID + LOGS, {}).result()
    forward, denial = cloud.pool.forward, Response(403, {"error": {"code": "AuthorizationFailed"}})
    cloud.pool.forward = lambda request: denial if request.method == "DELETE" else forward(request)
    assert cloud.code("DELETE", VAULT_ID) == "AuthorizationFailed"
    assert cloud.code("GET", VAULT_ID + LOGS) == 200


def test_a_lock_protects_the_role_assignments_of_its_group(cloud):
    assignment = f"/providers/Microsoft.Authorization/roleAssignments/{ADMIN}"
    lock(cloud, GROUP)
    assert [cloud.code("DELETE", group + assignment) for group in (GROUP, OTHER)] == ["ScopeLocked", 200]
    assert cloud.pool.changes == [("DELETE", OTHER + assignment)]


def test_role_definitions_at_the_tenant_have_no_subscription_and_keep_the_pools_denial(cloud):
    role = f"/providers/Microsoft.Authorization/roleDefinitions/{ADMIN}"
    cloud.pool.forward = lambda request: Response(200, {"id": "/" + "/".join(request.parts)})
    assert [cloud.call("GET", path).value["id"] for path in (role, S + role)] == [role, S + role]
    cloud.pool.forward = lambda _: Response(403, {"error": {"code": "AuthorizationFailed"}})
    assert cloud.code("GET", role) == "AuthorizationFailed"
