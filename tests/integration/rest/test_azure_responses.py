"""Requests that Azure accepts succeed, and responses have Azure's statuses, error codes and fields."""

from __future__ import annotations

import json
from collections.abc import Iterator
from contextlib import closing
from typing import Any

import pytest

from hsm_pool import errors
from security_domain.encoding import encode
from tests.support.in_process.pool import InProcessPool
from tests.support.rest_session import RestSession, audited_status

pytestmark = pytest.mark.slow

DIGEST = encode(bytes(32))
SIGN = {"alg": "ES256", "value": DIGEST}
POLICY = {"issuer": {"name": "Self"}, "key_props": {"kty": "EC"}, "x509_props": {"subject": "CN=test"}}
CREATE: dict[str, tuple[str, str, dict[str, Any]]] = {
    "keys": ("POST", "/create", {"kty": "EC"}),
    "secrets": ("PUT", "", {"value": "text"}),
    "certificates": ("POST", "/create", {"policy": POLICY}),
}


@pytest.fixture(scope="module")
def tenant(api_pool: InProcessPool) -> Iterator[RestSession]:
    with closing(RestSession(api_pool, "tenant")) as session:
        yield session


@pytest.fixture(scope="module")
def owner(api_pool: InProcessPool, tenant: RestSession) -> Iterator[RestSession]:
    """The administrator of the HSM and of "source". Only the tenant has access to "target"."""
    with closing(RestSession(api_pool)) as session, api_pool.client("administrator") as administrator:
        administrator.create_vault("source", administrators=[session.principal], purge_protection=True)
        administrator.create_vault("target", administrators=[tenant.principal])
        yield session


def create(session: RestSession, vault: str, kind: str, name: str, **fields: Any) -> Any:
    method, suffix, body = CREATE[kind]
    session.ok(method, f"/{kind}/{name}{suffix}", body | fields, vault=vault)
    return session.ok("GET", f"/{kind}/{name}", vault=vault)


def rotation_policy(expiry: str | None, **trigger: str) -> dict[str, Any]:
    action = {"action": {"type": "Rotate"}, "trigger": trigger}
    return {"lifetimeActions": [action], "attributes": {"expiryTime": expiry}}


def test_vaults_and_the_hsm_have_their_own_rotation_minimums(owner: RestSession) -> None:
    cases = [
        (rotation_policy(None, timeAfterCreate="P6D"), 400, 400),
        (rotation_policy(None, timeAfterCreate="P7D"), 200, 400),
        (rotation_policy(None, timeAfterCreate="P28D"), 200, 200),
        (rotation_policy("P27D", timeAfterCreate="P7D"), 400, 400),
        (rotation_policy("P28D", timeBeforeExpiry="P22D"), 400, 400),
        (rotation_policy("P28D", timeBeforeExpiry="P21D"), 200, 400),
        (rotation_policy("P29D", timeBeforeExpiry="P1D"), 400, 200),
    ]
    vaults = ("source", "")
    for vault in vaults:
        create(owner, vault, "keys", "rotated")
    for policy, *expected in cases:
        replies = [owner.send("PUT", "/keys/rotated/rotationpolicy", policy, vault=vault) for vault in vaults]
        assert [reply.status for reply in replies] == expected, policy


@pytest.mark.parametrize(
    ("expiry", "notify", "rotate"), [("P28D", "P7D", "P7D"), ("P100Y", "P36493D", "P1M")]
)
def test_terraform_rotation_policies_read_back(
    owner: RestSession, expiry: str, notify: str, rotate: str
) -> None:
    """The smallest and largest values that azurerm allows, and its request for a removed block."""
    create(owner, "source", "keys", "terraform")
    path, policy = "/keys/terraform/rotationpolicy", rotation_policy(expiry, timeBeforeExpiry=rotate)
    actions = policy["lifetimeActions"]
    actions.insert(0, {"action": {"type": "Notify"}, "trigger": {"timeBeforeExpiry": notify}})
    owner.ok("PUT", path, policy, vault="source")
    stored = owner.ok("GET", path, vault="source")
    assert (stored["lifetimeActions"], stored["attributes"]["expiryTime"]) == (actions, expiry)
    removed = owner.ok("PUT", path, {"lifetimeActions": []}, vault="source")
    assert "expiryTime" not in removed["attributes"]
    assert [action["action"]["type"] for action in removed["lifetimeActions"]] == ["Notify"]


@pytest.mark.parametrize("kind", CREATE)
def test_a_backup_restores_into_another_vault(owner: RestSession, tenant: RestSession, kind: str) -> None:
    name = f"moved-{kind}"
    create(owner, "source", kind, name)
    original = create(owner, "source", kind, name, tags={"team": "a"})
    backup = owner.ok("POST", f"/{kind}/{name}/backup", vault="source")
    assert owner.send("POST", f"/{kind}/restore", backup, vault="target").status == 403
    for other in CREATE.keys() - {kind}:
        assert tenant.send("POST", f"/{other}/restore", backup, vault="target").status == 400

    tenant.ok("POST", f"/{kind}/restore", backup, vault="target")
    assert tenant.send("POST", f"/{kind}/restore", backup, vault="target").status == 409
    assert len(tenant.ok("GET", f"/{kind}/{name}/versions", vault="target")["value"]) == 2
    assert owner.ok("GET", f"/{kind}/{name}", vault="source") == original
    for part in CREATE if kind == "certificates" else [kind]:
        source = owner.ok("GET", f"/{part}/{name}", vault="source")
        target = tenant.ok("GET", f"/{part}/{name}", vault="target")
        del source["attributes"]["recoveryLevel"]
        assert target["attributes"].pop("recoveryLevel") == "Recoverable+Purgeable"
        assert target == json.loads(json.dumps(source).replace("//source.", "//target."))
    if kind != "secrets":
        signature = tenant.ok("POST", f"/keys/{name}/sign", SIGN, vault="target")["value"]
        signed = {**SIGN, "digest": DIGEST, "value": signature}
        assert owner.ok("POST", f"/keys/{name}/verify", signed, vault="source") == {"value": True}


def test_a_pending_certificate_restores_into_another_vault(owner: RestSession, tenant: RestSession) -> None:
    create(owner, "source", "certificates", "pending", policy=POLICY | {"issuer": {"name": "Unknown"}})
    backup = owner.ok("POST", "/certificates/pending/backup", vault="source")
    tenant.ok("POST", "/certificates/restore", backup, vault="target")
    path = "/certificates/pending/pending"
    assert tenant.ok("GET", path, vault="target")["csr"] == owner.ok("GET", path, vault="source")["csr"]


@pytest.mark.parametrize(("source", "target"), [("", "source"), ("source", "")])
def test_backups_do_not_cross_between_hsm_and_vaults(owner: RestSession, source: str, target: str) -> None:
    name = f"stays-in-{source or 'hsm'}"
    create(owner, source, "keys", name)
    backup = owner.ok("POST", f"/keys/{name}/backup", vault=source)
    assert owner.send("POST", "/keys/restore", backup, vault=target).status == 400
    assert owner.send("GET", f"/keys/{name}", vault=target).status == 404


def test_the_hsm_reports_deleted_keys_as_not_found(api_pool: InProcessPool, owner: RestSession) -> None:
    create(owner, "", "keys", "deleted")
    replies = [owner.send("GET", "/deletedkeys/deleted")]
    owner.ok("DELETE", "/keys/deleted")
    replies += [owner.send("GET", "/keys/deleted"), owner.send("POST", "/keys/deleted/sign", SIGN)]
    assert [(reply.status, reply.code) for reply in replies] == [(404, "KeyNotFound")] * 3
    with api_pool.client() as client, pytest.raises(errors.KeySoftDeleted):
        client.get_key("keys/deleted")


@pytest.mark.parametrize("vault", ["", "source"])
@pytest.mark.parametrize("attributes", [{"exp": 1_000}, {"nbf": 2**33}, {"enabled": False}], ids=str)
def test_an_unusable_key_is_forbidden(
    api_pool: InProcessPool, owner: RestSession, vault: str, attributes: dict[str, Any]
) -> None:
    owner.ok("POST", "/keys/unusable/create", {"kty": "EC", "attributes": attributes}, vault=vault)
    reply = owner.send("POST", "/keys/unusable/sign", SIGN, vault=vault)
    assert (reply.status, reply.code, audited_status(api_pool, reply)) == (403, "Forbidden", 403)


@pytest.mark.parametrize("kind", CREATE)
def test_a_protected_purge_is_forbidden(api_pool: InProcessPool, owner: RestSession, kind: str) -> None:
    create(owner, "source", kind, f"protected-{kind}")
    owner.ok("DELETE", f"/{kind}/protected-{kind}", vault="source")
    reply = owner.send("DELETE", f"/deleted{kind}/protected-{kind}", vault="source")
    assert (reply.status, reply.code, audited_status(api_pool, reply)) == (403, "Forbidden", 403)
    assert "purge protection is enabled" in reply.value["error"]["message"]


def test_a_denial_names_the_access_policy(
    api_pool: InProcessPool, owner: RestSession, tenant: RestSession
) -> None:
    def denial(session: RestSession, method: str, path: str, vault: str = "policies") -> tuple[str, str]:
        reply = session.send(method, path, None if method == "GET" else {}, vault=vault)
        assert (reply.status, reply.code) == (403, "Forbidden")
        error = reply.value["error"]
        return error["innererror"]["code"], error["message"].replace(f"/{vault}/", "/VAULT/")

    with api_pool.client("administrator") as administrator:
        administrator.create_vault("policies", uses_access_policies=True)
        assert denial(tenant, "GET", "/secrets/a") == denial(tenant, "GET", "/secrets/a", "missing")
        assert denial(owner, "GET", "/secrets/a")[0] == "ForbiddenByPolicy", "the owner can list vaults"
        assert denial(owner, "GET", "/secrets/a", "target")[0] == "ForbiddenByRbac"
        administrator.update_vault("policies", access_policies={tenant.principal: ["keys/verify"]})
    for method, path, permission in (
        ("GET", "/secrets/a", "secrets get"),
        ("PUT", "/secrets/a", "secrets set"),
        ("GET", "/keys/a", "keys get"),
        ("GET", "/keys", "keys list"),
        ("GET", "/keys/a/versions", "keys list"),
        ("GET", "/keys/a/rotationpolicy", "keys getrotationpolicy"),
        ("GET", "/certificates/issuers", "certificates listissuers"),
    ):
        code, message = denial(tenant, method, path)
        assert code == "ForbiddenByPolicy"
        assert f"does not have {permission} permission on key vault 'policies'" in message


def test_the_hsm_names_algorithm_and_key_in_a_verify_response(owner: RestSession) -> None:
    kid = create(owner, "", "keys", "verifier")["key"]["kid"]
    signature = owner.ok("POST", "/keys/verifier/sign", SIGN)["value"]
    verified = owner.ok("POST", "/keys/verifier/verify", {**SIGN, "digest": DIGEST, "value": signature})
    assert verified == {"alg": "ES256", "kid": kid, "value": True}


@pytest.mark.parametrize("kind", CREATE)
def test_empty_tags_read_back(owner: RestSession, kind: str) -> None:
    name = f"tagged-{kind}"

    def stored_tags() -> list[Any]:
        parts = CREATE if kind == "certificates" else [kind]
        bundles = [owner.ok("GET", f"/{part}/{name}", vault="source") for part in parts]
        items = owner.ok("GET", f"/{kind}", vault="source")["value"]
        (item,) = (one for one in items if one.get("id", one.get("kid")).endswith(name))
        return [document.get("tags") for document in (*bundles, item)]

    def update(body: dict[str, Any]) -> None:
        owner.ok("PATCH", f"/{kind}/{name}", body, vault="source")

    for step, expected in (
        (lambda: create(owner, "source", kind, name, tags={}), {}),
        (lambda: update({"attributes": {"enabled": True}}), {}),
        (lambda: create(owner, "source", kind, name), None),
        (lambda: update({"tags": {"a": "b"}}), {"a": "b"}),
        (lambda: update({"tags": {}}), {}),
    ):
        step()
        found = stored_tags()
        assert found == [expected] * len(found)


def test_empty_issuer_credentials_read_back(owner: RestSession) -> None:
    def write(method: str, **fields: Any) -> Any:
        owner.ok(method, "/certificates/issuers/ca", {"provider": "Test", **fields}, vault="source")
        return owner.ok("GET", "/certificates/issuers/ca", vault="source").get("credentials")

    assert write("PUT") is None
    assert write("PUT", credentials={}) == {}
    assert write("PUT", credentials={"pwd": "hidden"}) == {}
    assert write("PATCH", credentials={"account_id": "7"}) == {"account_id": "7"}
    assert write("PATCH", credentials={}) == {"account_id": "7"}
