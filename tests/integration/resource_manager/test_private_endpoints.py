"""Private endpoints: Resource Manager's engine in front of an in-process pool."""

from __future__ import annotations

import pytest

from hsm_pool import limits
from hsm_pool.errors import InvalidField
from tests.support.endpoint_site import (
    BLOCKED,
    CLOSED,
    CONTRIBUTOR,
    Site,
    status_of,
)
from tests.support.rest_client import RestClient
from tests.support.vault_client import whole_vault

pytestmark = pytest.mark.slow

SECRETS_USER = "4633458b-17de-408a-b874-0445c86b69e6"


@pytest.fixture
def site(api_pool, tmp_path):
    return Site(api_pool, tmp_path)


def test_access_needs_the_endpoint_the_claim_and_a_role(site):
    assert site.data() == BLOCKED
    assert status_of(site.connect()) == status_of(site.cloud.call("GET", site.endpoint)) == "Approved"
    assert site.connections() == [site.endpoint]
    assert site.data("PUT", "/secrets/one", {"value": "1"}) == 200
    assert site.data("POST", "/keys/one/create", {"kty": "EC"}) == 200
    signing = ("POST", "/keys/one//sign", {"alg": "ES256", "value": "A" * 43})
    for request in (("GET", "/secrets"), ("GET", "/secrets/one"), signing):
        assert site.data(*request) == 200  # a cached decision must not admit the next caller
        assert site.data(*request, claims={}, mhsm_private_network="true") == BLOCKED
    assert site.data(name="reader") == "ForbiddenByRbac"
    site.assign("reader", SECRETS_USER, site.group)
    assert site.data(name="reader") == 200


def test_a_public_address_passes_only_a_rule_that_contains_it(site):
    office = {"mhsm_public_address": "203.0.113.7"}
    site.connect()
    assert site.data(claims=office) == BLOCKED
    rules = {"defaultAction": "Deny", "ipRules": [{"value": "203.0.113.0/24"}]}
    opened = {"publicNetworkAccess": "Enabled", "networkAcls": rules}
    site.cloud.call("PATCH", site.vault, {"properties": opened}).result()
    assert site.data("POST", "/keys/one/create", {"kty": "EC"}, claims=office) == 200
    signing = ("POST", "/keys/one//sign", {"alg": "ES256", "value": "A" * 43})
    assert site.data(*signing, claims=office) == 200  # a cached decision must not admit the next caller
    assert site.data(*signing, claims={"mhsm_public_address": "198.51.100.7"}) == BLOCKED
    assert site.data(*signing, claims={}) == BLOCKED
    assert site.data(claims={"mhsm_public_address": "office"}) == 401


def test_connections_are_children_of_the_vault(site):
    path = f"{site.vault}/privateEndpointConnections"
    assert site.cloud.call("GET", path).result()["value"] == []
    site.connect().result()
    (connection,) = site.cloud.call("GET", path).result()["value"]
    assert (connection["name"], connection["properties"]["privateEndpoint"]["id"]) == ("link", site.endpoint)
    assert site.cloud.call("GET", connection["id"]).result() == connection
    assert site.cloud.call("GET", f"{path}/other").status == 404


def test_a_vault_lists_its_private_link_group(site):
    (group,) = site.cloud.call("GET", f"{site.vault}/privateLinkResources").result()["value"]
    assert group["id"] == f"{site.vault}/privateLinkResources/vault"
    assert (
        status_of(site.cloud.call("PUT", site.endpoint, site.body(groups=[group["properties"]["groupId"]])))
        == "Approved"
    )
    assert site.cloud.call("GET", f"{site.vault}x/privateLinkResources").status == 404


def test_a_connection_survives_changes_to_the_vault_but_not_its_deletion(site):
    site.connect().result()
    site.cloud.call("PUT", site.vault, CLOSED).result()
    site.cloud.call("PATCH", site.vault, {"tags": {"a": "b"}}).result()
    assert site.data() == 200
    site.cloud.call("DELETE", site.vault).result()
    assert site.cloud.code("DELETE", site.endpoint) == 200
    site.cloud.call("PUT", site.vault, whole_vault(createMode="recover")).result()
    assert (site.data(), site.connections()) == (BLOCKED, [])


@pytest.mark.parametrize("deleted", ["endpoint", "network"])
def test_access_ends_with_the_endpoint_or_its_group(site, deleted):
    assert [site.connect().status for _ in range(2)] == [201, 200]
    assert site.data() == 200
    assert site.cloud.code("DELETE", getattr(site, deleted).upper()) == 200
    assert (site.data(), site.connections()) == (BLOCKED, [])


def test_an_interrupted_change_leaves_no_access_without_an_endpoint_and_can_be_retried(site):
    site.link.lost = "POST"
    assert site.connect().status == 503
    assert site.cloud.call("GET", site.endpoint).value["properties"]["provisioningState"] == "Failed"
    assert site.data() == BLOCKED
    site.link.lost = "DELETE"
    assert status_of(site.connect()) == "Approved"
    assert [site.cloud.code(method, site.endpoint) for method in ("DELETE", "GET")] == [
        "ServiceUnavailable",
        200,
    ]
    site.link.lost = ""
    assert (site.cloud.code("DELETE", site.endpoint), site.data()) == (200, BLOCKED)


def test_only_connecting_needs_a_role_on_the_vault(site):
    operator = site.assign("operator", CONTRIBUTOR, site.network)
    site.connect().result()
    administrator, site.link.client = site.link.client, RestClient(site.pool, name="operator")
    assert (site.cloud.code("DELETE", site.endpoint, caller=operator), site.data()) == (200, BLOCKED)
    assert site.connect(caller=operator).error_code == "LinkedAuthorizationFailed"
    assert site.cloud.code("GET", site.endpoint) == "ResourceNotFound"
    assert site.connect().error_code == "AuthorizationFailed", "the pool checks too"
    own, site.link.client = site.link.client, administrator
    site.assign("operator", CONTRIBUTOR, site.vault)
    site.link.client = own
    assert (status_of(site.connect(caller=operator)), site.data()) == ("Approved", 200)


def test_pending_connections_and_other_targets_admit_nobody(site):
    manual = "manualPrivateLinkServiceConnections"
    assert status_of(site.cloud.call("PUT", site.endpoint, site.body(kind=manual)), manual) == "Pending"
    assert site.connect().error_code == "CannotChangePrivateLinkConnectionOnPrivateEndpoint"
    storage = site.body(
        f"{site.group}/providers/Microsoft.Storage/storageAccounts/{site.name}", groups=["blob"]
    )
    assert status_of(site.cloud.call("PUT", f"{site.endpoint}2", storage)) == "Approved"
    assert site.cloud.code("PUT", f"{site.endpoint}2/privateDnsZoneGroups/default", {}) == 200
    assert site.data() == BLOCKED


def test_an_invalid_endpoint_is_rejected(site, monkeypatch):
    for missing in (f"{site.vault}x", site.vault.replace(site.group, site.network)):
        assert site.cloud.code("PUT", site.endpoint, site.body(missing)) == "InvalidPrivateLinkServiceId"
    no_subnet = site.body()
    del no_subnet["properties"]["subnet"]
    for body in (site.body(groups=["blob"]), site.body("vault"), site.body(kind="other"), no_subnet):
        with pytest.raises(InvalidField):
            site.cloud.call("PUT", site.endpoint, body)
    assert site.cloud.code("GET", site.endpoint) == "ResourceNotFound"
    monkeypatch.setattr(limits, "VAULT_PRIVATE_ENDPOINTS_MAX", 1)
    assert site.connect().is_success
    assert not site.cloud.call("PUT", f"{site.endpoint}2", site.body()).is_success
    assert site.connections() == [site.endpoint]
