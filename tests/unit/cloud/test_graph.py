"""Microsoft Graph: stored objects, objects that exist by name alone, filters and authorization."""

from __future__ import annotations

import json
from urllib.parse import quote, urlsplit

import pytest

from hsm_pool import limits
from hsm_pool.common.azure.directory_ids import new_id
from tests.unit.cloud.tenant import CHOSEN_CLIENT_ID, Tenant, claims, error_number

FEDERATED = {"name": "ci-main", "issuer": "https://ci.example", "subject": "main", "audiences": ["api://a"]}


@pytest.fixture
def tenant(tmp_path):
    created = Tenant(tmp_path)
    yield created
    created.documents.close()


def ids(found):
    return [one["id"] for one in found]


def by_principal_name(tenant, name):
    return ids(tenant.search("servicePrincipals", f"servicePrincipalNames/any(c:c eq '{name}')"))


def groups_in_token(tenant, name):
    credentials = tenant.principals.credentials(tenant.principals.named(name))
    return claims(tenant.sign_in(credentials["client_id"], credentials["client_secret"])).get("groups")


def test_every_name_resolves_to_the_id_in_its_tokens(tenant):
    alice = tenant.principals.object_id("alice")
    for text in ("displayName eq 'alice'", "startswith(displayName,'alice')", f"appId eq '{alice}'"):
        assert ids(tenant.search("servicePrincipals", text)) == [alice]
    assert by_principal_name(tenant, "alice") == by_principal_name(tenant, alice) == [alice]
    assert ids(tenant.search("users", "userPrincipalName eq 'alice'")) == [alice]
    assert tenant.ok("GET", f"servicePrincipals/{alice}")["id"] == alice
    me = tenant.ok("GET", "me", token=tenant.token("alice"))
    assert (me["id"], me["displayName"]) == (alice, "alice")


def test_the_chosen_client_id_resolves_to_the_development_client(tenant):
    token = claims(tenant.sign_in(CHOSEN_CLIENT_ID, "development-secret"))
    assert (token["appid"], token["oid"]) == (CHOSEN_CLIENT_ID, tenant.principals.object_id("development"))
    assert by_principal_name(tenant, CHOSEN_CLIENT_ID) == [token["oid"]]
    assert ids(tenant.search("servicePrincipals", f"appId eq '{CHOSEN_CLIENT_ID}'")) == [token["oid"]]


def test_the_searches_before_a_creation_find_only_stored_objects(tenant):
    command = {"commandname": "ad sp create-for-rbac"}

    def searches():
        return (
            ids(tenant.search("servicePrincipals", "displayName eq 'alice'", headers=command)),
            ids(tenant.search("applications", "startswith(displayName,'alice')")),
            ids(tenant.search("groups", "displayName eq 'alice' and mailNickname eq 'alice'")),
        )

    assert searches() == ([], [], [])
    (application, principal), group = tenant.application("alice"), tenant.group("alice")
    assert searches() == ([principal["id"]], [application["id"]], [group])
    named = tenant.principals.object_id("alice")
    assert len({application["id"], application["appId"], principal["id"], group, named}) == 5
    assert ids(tenant.search("servicePrincipals", "displayName eq 'alice'")) == [principal["id"]]
    assert ids(tenant.search("groups", "displayName eq 'alice'")) == [group]
    assert by_principal_name(tenant, "alice") == [named]


def test_a_generated_id_resolves_only_to_its_own_object(tenant):
    application, principal = tenant.application(identifierUris=["api://shop"])
    group, identity = tenant.group("team"), tenant.identity()
    assert by_principal_name(tenant, application["appId"].upper()) == [principal["id"]]
    assert by_principal_name(tenant, "api://shop") == [principal["id"]]
    assert by_principal_name(tenant, identity["clientId"]) == [identity["principalId"]]
    assert by_principal_name(tenant, group) == by_principal_name(tenant, principal["id"]) == []
    wanted = {"ids": [principal["id"], group, identity["principalId"], application["appId"], "text"]}
    found = tenant.ok("POST", "directoryObjects/getByIds", wanted)["value"]
    assert [(one["displayName"], one["@odata.type"].rpartition(".")[2]) for one in found] == [
        ("shop", "servicePrincipal"),
        ("team", "group"),
        ("worker", "servicePrincipal"),
    ]


def test_deleting_an_application_deletes_all_that_depends_on_it(tenant):
    application, principal = tenant.application()
    group, path = tenant.group("team", principal["id"]), f"applications/{application['id']}"
    tenant.ok("POST", f"{path}/federatedIdentityCredentials", FEDERATED)
    tenant.ok("DELETE", path)
    assert tenant.ok("GET", f"groups/{group}/members")["value"] == []
    tenant.ok("DELETE", f"groups/{group}")
    assert tenant.documents.below("/directory") == []
    for gone in (path, f"servicePrincipals/{principal['id']}", f"groups/{group}"):
        assert tenant.request("GET", gone).status == tenant.request("DELETE", gone).status == 404
    assert by_principal_name(tenant, application["appId"]) == []


def test_only_the_two_owners_may_write(tenant):
    application, principal = tenant.application("administrator")
    password = tenant.password(application)
    impostor = tenant.sign_in(application["appId"], password["secretText"]).value["access_token"]
    caller = tenant.principals.caller(impostor)
    assert (caller.is_owner, caller.is_named) == (False, False)
    app, group = f"applications/{application['id']}", f"groups/{tenant.group('team', principal['id'])}"
    writes = [
        ("POST", "applications", {"displayName": "x"}),
        ("PATCH", app, {"displayName": "x"}),
        ("POST", f"{app}/addPassword", {}),
        ("POST", f"{app}/microsoft.graph.addPassword", {}),
        ("POST", f"servicePrincipals/{principal['id']}/addPassword", {}),
        ("POST", f"{app}/removePassword", {"keyId": password["keyId"]}),
        ("POST", f"{app}/federatedIdentityCredentials", FEDERATED),
        ("DELETE", f"{app}/federatedIdentityCredentials/ci-main", None),
        ("DELETE", f"{group}/members/{principal['id']}/$ref", None),
        ("POST", f"{group}/members/$ref", {"@odata.id": principal["id"]}),
        ("DELETE", "/_mhsm/issuers?issuer=https://ci.example", None),
        ("DELETE", group, None),
        ("DELETE", app, None),
    ]
    for write in writes:
        for token in (impostor, tenant.token("alice")):
            assert tenant.request(*write, token=token).error_code == "Authorization_RequestDenied", write
        assert tenant.request(*write, token=tenant.token("administrator")).is_success, write


def test_a_password_is_shown_once_and_not_stored(tenant):
    application, _ = tenant.application()
    password = tenant.password(application)["secretText"]
    assert password not in json.dumps(tenant.documents.below("/directory"))
    (shown,) = tenant.ok("GET", f"applications/{application['id']}")["passwordCredentials"]
    assert (shown["secretText"], "hash" in shown) == (None, False)


def test_an_action_may_have_a_qualified_name(tenant):
    application, principal = tenant.application()
    group, app = tenant.group("team", principal["id"]), f"applications/{application['id']}"
    password = tenant.ok("POST", f"{app}/microsoft.graph.addPassword", {})
    assert tenant.sign_in(application["appId"], password["secretText"]).status == 200
    tenant.ok("POST", f"{app}/microsoft.graph.removePassword", {"keyId": password["keyId"]})
    assert tenant.sign_in(application["appId"], password["secretText"]).status == 401
    found = tenant.ok("POST", "directoryObjects/microsoft.graph.getByIds", {"ids": [group]})
    assert ids(found["value"]) == [group]
    for action in ("getMemberGroups", "checkMemberGroups"):
        path = f"servicePrincipals/{principal['id']}/microsoft.graph.{action}"
        assert tenant.ok("POST", path, {"groupIds": [group]})["value"] == [group]


def test_a_caller_cannot_choose_ids(tenant):
    owner = tenant.principals.object_id("administrator")
    application, principal = tenant.application(id=owner, appId=owner)
    tenant.ok("PATCH", f"servicePrincipals/{principal['id']}", {"id": owner, "appId": owner})
    assert owner not in json.dumps(tenant.documents.below("/directory"))
    assert tenant.request("POST", "servicePrincipals", {"appId": owner}).status == 400
    assert tenant.request("POST", "servicePrincipals", {"appId": application["appId"]}).status == 409
    assert tenant.request("POST", f"servicePrincipals/{owner}/addPassword", {}).status == 400


@pytest.mark.parametrize(
    ("collection", "fields"),
    [
        ("applications", {"displayName": ""}),
        ("applications", {"displayName": 1}),
        ("applications", {"identifierUris": ["alice"]}),
        ("applications", {"identifierUris": ["API://taken"]}),
        ("applications", {"passwordCredentials": [{"secretText": "chosen"}]}),
        ("applications", {"keyCredentials": [{"key": "AAAA"}]}),
        ("applications", {"accountEnabled": False}),
        ("applications", {"isdisabled": True}),
        ("applications", {"servicePrincipalLockConfiguration": {"isEnabled": True}}),
        ("applications", {"notes": "x" * limits.DIRECTORY_OBJECT_BYTES_MAX}),
        ("groups", {"mailNickname": ""}),
        ("groups", {"membershipRule": "user.city -eq 'Oslo'"}),
        ("groups", {"securityEnabled": False}),
    ],
    ids=lambda value: value if isinstance(value, str) else next(iter(value)),
)
def test_an_invalid_object_is_not_stored(tenant, collection, fields):
    tenant.application(identifierUris=["api://taken"])
    before = tenant.documents.below("/directory")
    assert (
        tenant.request("POST", collection, {"displayName": "x", "mailNickname": "x"} | fields).status == 400
    )
    assert tenant.documents.below("/directory") == before


def test_filters_are_enforced(tenant):
    shop, _ = tenant.application("shop", identifierUris=["api://shop", "api://store"])
    other, _ = tenant.application("Bob's shop", identifierUris=["api://shop/2"])
    for text, expected in {
        "identifierUris/any(s:s eq 'api://shop')": [shop],
        "identifierUris/any(s:s eq 'api://store') and startswith(displayName,'SH')": [shop],
        "identifierUris/any(s:s eq 'api://store') and displayName eq 'x'": [],
        "displayName eq 'Bob''s shop'": [other],
        f"displayName eq 'shop' or appId eq '{other['appId']}'": [shop, other],
    }.items():
        assert ids(tenant.search("applications", text)) == sorted(ids(expected)), text
    for query in (
        "$filter=" + quote(text) for text in ("notes eq 'x'", "id gt 'a'", "tags/any(t:t ne 'x')", "'")
    ):
        assert tenant.request("GET", f"servicePrincipals?{query}").status == 400, query
    assert tenant.request("GET", "groups?$search=x").status == 400


def test_a_list_has_pages(tenant):
    groups = sorted(tenant.group(name) for name in "abc")
    first = tenant.ok("GET", "groups?$top=2")
    link = urlsplit(first["@odata.nextLink"])
    second = tenant.ok("GET", f"{link.path}?{link.query}")
    assert (ids(first["value"]), second) == (groups[:2], {"value": [tenant.ok("GET", f"groups/{groups[2]}")]})


def test_the_requests_of_terraforms_group_data_source(tenant):
    text = "displayName eq 'Platform Team' and mailEnabled eq false and securityEnabled eq true"
    (group,) = tenant.ok("GET", f"/beta/groups?$filter={quote(text)}")["value"]
    assert group["id"] == tenant.principals.object_id("group/Platform Team")
    assert tenant.search("groups", "displayName eq 'Platform Team' and mailEnabled eq true") == []
    for relation in ("members", "owners"):
        assert tenant.ok("GET", f"/beta/groups/{group['id']}/{relation}?$select=id") == {"value": []}
    tenant.add_member(group["id"], tenant.principals.object_id("alice")).result()
    assert groups_in_token(tenant, "alice") == [group["id"]]


def test_tokens_list_nested_groups_as_they_are_at_sign_in(tenant):
    alice = tenant.principals.object_id("alice")
    inner = tenant.group("inner", alice)
    outer, unrelated = tenant.group("outer", inner), tenant.group("unrelated")
    tenant.add_member(inner, outer).result()  # a cycle
    assert groups_in_token(tenant, "alice") == sorted([inner, outer])
    check = tenant.ok("POST", f"directoryObjects/{alice}/checkMemberGroups", {"groupIds": [outer, unrelated]})
    assert check == {"value": [outer]}
    assert groups_in_token(tenant, "bob") is None
    tenant.ok("DELETE", f"groups/{outer}")
    assert groups_in_token(tenant, "alice") == [inner]
    tenant.ok("DELETE", f"groups/{inner}/members/{alice}/$ref")
    assert groups_in_token(tenant, "alice") is None
    assert tenant.request("DELETE", f"groups/{inner}/members/{alice}/$ref").status == 404


def test_a_member_must_be_a_principal_or_another_group(tenant):
    application, principal = tenant.application()
    group = tenant.group("team", principal["id"])
    members = (principal["id"], group, application["id"], application["appId"], "alice")
    assert [tenant.add_member(group, one).status for one in members] == [400, 400, 400, 404, 404]


def test_a_token_with_too_many_groups_lists_none(tenant):
    alice, directory = tenant.principals.named("alice"), tenant.principals.directory
    with directory.transaction():
        for _ in range(limits.TOKEN_GROUPS_MAX):
            directory.add_member(new_id(), alice.object_id)
    assert len(groups_in_token(tenant, "alice")) == limits.TOKEN_GROUPS_MAX
    directory.add_member(new_id(), alice.object_id)
    token = claims(tenant.sign_in(alice.client_id, tenant.principals.credentials(alice)["client_secret"]))
    assert "groups" not in token
    assert "groups" in token["_claim_names"]


def test_federated_credentials_of_an_application(tenant):
    application, _ = tenant.application()
    path = f"applications/{application['id']}/federatedIdentityCredentials"
    created = tenant.ok("POST", path, FEDERATED)
    assert tenant.request("POST", path, FEDERATED | {"subject": "other"}).status == 409
    for fields in (
        {},
        {"audiences": []},
        {"subject": ""},
        {"issuer": "ci"},
        {"claimsMatchingExpression": {}},
    ):
        body = FEDERATED | {"name": "second"} | ({"subject": "other"} if fields else {}) | fields
        assert tenant.request("POST", path, body).status == 400, fields
    tenant.ok("PATCH", f"{path}/ci-main", {"subject": "release"})
    assert tenant.ok("GET", f"{path}/{created['id']}") == created | {"subject": "release"}
    statuses = [
        tenant.request("POST", path, FEDERATED | {"name": f"name{number}", "subject": str(number)}).status
        for number in range(limits.FEDERATED_CREDENTIALS_MAX)
    ]
    assert statuses == [201] * (limits.FEDERATED_CREDENTIALS_MAX - 1) + [400]


def test_a_secret_is_valid_only_for_its_own_principal(tenant):
    (application, _), (other, _) = tenant.application("alice"), tenant.application("other")
    password = tenant.password(application)["secretText"]
    named = tenant.principals.credentials(tenant.principals.named("alice"))
    for client_id, secret in (
        (other["appId"], password),
        (named["client_id"], password),
        (application["appId"], named["client_secret"]),
        (application["appId"], "development-secret"),
        (application["appId"], ""),
    ):
        assert error_number(tenant.sign_in(client_id, secret)) == 7000215


@pytest.mark.parametrize("collection", ["applications", "servicePrincipals", "groups"])
def test_owners_are_recorded_and_grant_nothing(tenant, collection):
    alice, bob = map(tenant.principals.object_id, ("alice", "bob"))
    url = "https://graph.microsoft.com/v1.0/directoryObjects"
    client_id = tenant.ok("POST", "applications", {"displayName": "shop"})["appId"]
    body = {"displayName": "shop", "mailNickname": "shop", "appId": client_id}
    created = tenant.ok("POST", collection, body | {"owners@odata.bind": [f"{url}/{alice}"]})
    path = f"{collection}/{created['id']}"

    def add(owner):
        return tenant.request("POST", f"{path}/owners/$ref", {"@odata.id": f"{url}/{owner}"}).status

    assert [add(bob), add(bob), add(new_id()), add("text")] == [204, 400, 404, 404]
    tenant.ok("PATCH", path, {"@owners": []})
    assert ids(tenant.ok("GET", f"{path}/owners")["value"]) == sorted([alice, bob])
    assert tenant.ok("GET", path) == created
    assert tenant.request("DELETE", path, token=tenant.token("alice")).status == 403
    assert [tenant.request("DELETE", f"{path}/owners/{alice}/$ref").status for _ in range(2)] == [204, 404]
    assert ids(tenant.ok("GET", f"{path}/owners")["value"]) == [bob]


def test_an_application_can_be_created_with_a_password(tenant):
    application, principal = tenant.application(passwordCredentials=[{"displayName": "first"}])
    password = application["passwordCredentials"][0]["secretText"]
    assert claims(tenant.sign_in(application["appId"], password))["oid"] == principal["id"]
    assert password not in json.dumps(tenant.documents.below("/directory"))


def test_null_clears_only_optional_fields(tenant):
    application, _ = tenant.application(groupMembershipClaims=None, notes="draft", isDisabled=True)
    assert application["groupMembershipClaims"] is None
    path = f"applications/{application['id']}"
    tenant.ok("PATCH", path, dict.fromkeys(application))
    assert tenant.ok("GET", path) == application | {"notes": None}
