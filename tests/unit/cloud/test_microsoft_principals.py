"""Microsoft's first-party applications in Graph and at sign-in."""

from __future__ import annotations

import pytest

from hsm_pool.common.azure.microsoft_applications import APPLICATIONS
from tests.unit.cloud.tenant import Tenant, claims, error_number

RIGHTS_MANAGEMENT = "00000012-0000-0000-c000-000000000000"


@pytest.fixture
def tenant(tmp_path):
    return Tenant(tmp_path)


def find(tenant, name):
    return tenant.search("servicePrincipals", f"servicePrincipalNames/any(c:c eq '{name}')")


def sign_in(tenant, name):
    issued = tenant.principals.credentials(tenant.principals.named(name))
    return tenant.sign_in(issued["client_id"], issued["client_secret"])


def test_every_spelling_is_the_same_principal(tenant):
    for application in APPLICATIONS:
        (principal,) = tenant.search("servicePrincipals", f"appId eq '{application.application_id}'")
        assert principal["id"] != principal["appId"] == application.application_id
        assert tenant.search("servicePrincipals", f"displayName eq '{application.name}'") == [principal]
        assert tenant.ok("GET", f"servicePrincipals/{principal['id']}") == principal
        assert tenant.ok("GET", f"directoryObjects/{principal['id']}") == principal
        for spelling in (application.application_id.upper(), application.name, *application.urls):
            assert find(tenant, spelling) == [principal]
            token = claims(sign_in(tenant, spelling))
            assert (token["oid"], token["appid"]) == (principal["id"], principal["appId"])


def test_a_lowercase_word_is_still_the_users_own_principal(tenant):
    token = claims(sign_in(tenant, "dataverse"))
    assert token["oid"] == token["appid"] == find(tenant, "dataverse")[0]["id"]
    microsoft = claims(sign_in(tenant, "Dataverse"))
    assert token["oid"] not in [microsoft["oid"], *microsoft["groups"]]


def test_registration_deletion_and_registration_again(tenant):
    (before,) = find(tenant, RIGHTS_MANAGEMENT)
    body = {"appId": RIGHTS_MANAGEMENT, "accountEnabled": True}
    assert tenant.ok("GET", "servicePrincipals")["value"] == []
    assert tenant.request("POST", "servicePrincipals", body, token=tenant.token("alice")).status == 403
    for _ in range(2):
        created = tenant.request("POST", "servicePrincipals", body)
        assert (created.status, created.value["id"]) == (201, before["id"])
        assert tenant.ok("GET", "servicePrincipals")["value"] == find(tenant, "https://aadrm.com/")
        assert tenant.request("POST", "servicePrincipals", body).status == 409
        assert claims(sign_in(tenant, RIGHTS_MANAGEMENT))["oid"] == before["id"]

        tenant.ok("DELETE", f"servicePrincipals/{before['id']}")
        assert tenant.request("GET", f"servicePrincipals/{before['id']}").status == 404
        assert find(tenant, RIGHTS_MANAGEMENT) == []
        assert error_number(sign_in(tenant, RIGHTS_MANAGEMENT)) == 7000112


def test_an_unregistered_principal_can_be_disabled_but_gets_no_password(tenant):
    path = f"servicePrincipals/{find(tenant, RIGHTS_MANAGEMENT)[0]['id']}"
    assert tenant.request("POST", f"{path}/addPassword", {}).status == 400
    tenant.ok("PATCH", path, {"accountEnabled": False})
    assert error_number(sign_in(tenant, RIGHTS_MANAGEMENT)) == 7000112


def test_a_membership_under_the_application_id_applies_until_it_is_removed(tenant):
    group = tenant.group("services", RIGHTS_MANAGEMENT)
    assert group in claims(sign_in(tenant, RIGHTS_MANAGEMENT))["groups"]
    (member,) = tenant.ok("GET", f"groups/{group}/members")["value"]
    tenant.ok("DELETE", f"groups/{group}/members/{member['id']}/$ref")
    assert group not in claims(sign_in(tenant, RIGHTS_MANAGEMENT))["groups"]
