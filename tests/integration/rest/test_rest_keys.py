"""Keys, cryptography, roles and settings over REST on a real pool (G2, G3, G7, G8)."""

from __future__ import annotations

import base64
import hashlib
from typing import Any

import pytest
from cryptography.hazmat.primitives import hashes
from cryptography.hazmat.primitives.asymmetric import ec, utils

from hsm_pool.partition.core.access.roles import CRYPTO_AUDITOR, CRYPTO_OFFICER, CRYPTO_USER
from tests.support.rest_client import Reply, RestClient
from tests.support.running_pool import RunningPool

pytestmark = [pytest.mark.pool, pytest.mark.slow, pytest.mark.shared_pool("keys")]

DIGEST = hashlib.sha256(b"what is signed").digest()
ROLES = "/providers/Microsoft.Authorization"


def encoded(data: bytes) -> str:
    return base64.urlsafe_b64encode(data).rstrip(b"=").decode()


def decoded(text: str) -> bytes:
    return base64.urlsafe_b64decode(text + "=" * (-len(text) % 4))


@pytest.fixture(scope="module")
def user(pool: RunningPool) -> RestClient:
    """The client that a new pool comes with, which has all roles."""
    return RestClient(pool, name="development")


def body_of(reply: Reply) -> Any:
    """Return the response body of a call that must succeed."""
    assert reply.status in {200, 201}, reply.value
    return reply.value


def refused(reply: Reply, status: int, code: str) -> None:
    assert (reply.status, reply.code) == (status, code), reply.value


def test_key_lifecycle_over_rest(user: RestClient) -> None:
    """Create, read, update, delete, recover, delete and purge, with Azure's response fields."""
    key = body_of(user.call("POST", "/keys/life/create", {"kty": "EC", "tags": {"a": "b"}}))
    kid = key["key"]["kid"]
    assert kid.startswith(f"https://localhost:{user.port}/keys/life/")
    assert (key["key"]["kty"], key["key"]["crv"], key["tags"]) == ("EC-HSM", "P-256", {"a": "b"})
    version = kid.rpartition("/")[2]
    for path in ("/keys/life", "/keys/life/", f"/keys/life/{version}", f"//keys//life/{version}/"):
        assert body_of(user.call("GET", path)) == key
    changed = body_of(user.call("PATCH", "/keys/life/", {"attributes": {"enabled": False}, "tags": {}}))
    assert (changed["attributes"]["enabled"], "tags" in changed) == (False, False)
    deleted = body_of(user.call("DELETE", "/keys/life"))
    assert deleted["recoveryId"] == f"https://localhost:{user.port}/deletedkeys/life"
    refused(user.call("GET", "/keys/life"), 404, "KeyNotFound")
    body_of(user.call("POST", "/deletedkeys/life/recover"))
    body_of(user.call("DELETE", "/keys/life"))
    purged = user.call("DELETE", "/deletedkeys/life")
    assert (purged.status, purged.value) == (204, None)
    refused(user.call("GET", "/keys/life"), 404, "KeyNotFound")


def test_a_rest_signature_verifies_everywhere(pool: RunningPool, user: RestClient) -> None:
    """It verifies over REST, over gRPC, and with the public key in the response."""
    key = body_of(user.call("POST", "/keys/signs/create", {"kty": "EC-HSM", "crv": "P-256"}))["key"]
    signed = body_of(user.call("POST", "/keys/signs/sign", {"alg": "ES256", "value": encoded(DIGEST)}))
    assert (signed["kid"], signed["alg"]) == (key["kid"], "ES256")
    signature = decoded(signed["value"])
    question = {"alg": "ES256", "digest": encoded(DIGEST), "value": signed["value"]}
    assert body_of(user.call("POST", "/keys/signs/verify", question))["value"] is True
    other_digest = {**question, "digest": encoded(bytes(32))}
    assert body_of(user.call("POST", "/keys/signs/verify", other_digest))["value"] is False
    with pool.client() as client:
        client.verify("keys/signs", "ES256", DIGEST, signature)
    point = (int.from_bytes(decoded(key[name]), "big") for name in ("x", "y"))
    public = ec.EllipticCurvePublicNumbers(*point, ec.SECP256R1()).public_key()
    r, s = (int.from_bytes(half, "big") for half in (signature[:32], signature[32:]))
    public.verify(utils.encode_dss_signature(r, s), DIGEST, ec.ECDSA(utils.Prehashed(hashes.SHA256())))


@pytest.mark.parametrize(
    ("kind", "algorithm"),
    [
        ({"kty": "oct"}, "A256GCM"),
        ({"kty": "oct-HSM", "key_size": 128}, "A128CBCPAD"),
        ({"kty": "RSA"}, "RSA-OAEP-256"),
    ],
)
def test_encrypt_and_decrypt_round_trip(user: RestClient, kind: dict[str, Any], algorithm: str) -> None:
    """Decryption uses the IV and tag that the response carries beside the ciphertext."""
    name = f"/keys/encrypts-{algorithm.lower()}"
    body_of(user.call("POST", f"{name}/create", kind))
    additional = b"" if algorithm.startswith("RSA") else b"beside"
    request = {"alg": algorithm, "value": encoded(b"text"), "aad": encoded(additional)}
    request |= {"iv": encoded(bytes(16))} if "CBC" in algorithm else {}
    sealed = body_of(user.call("POST", f"{name}/encrypt", request))
    back = {"aad": request["aad"], **{member: sealed[member] for member in sealed if member != "kid"}}
    assert decoded(body_of(user.call("POST", f"{name}/decrypt", back))["value"]) == b"text"
    if algorithm.endswith("GCM"):
        refused(user.call("POST", f"{name}/decrypt", {**back, "aad": encoded(b"other")}), 400, "BadParameter")


def test_a_change_holds_for_the_next_request_at_every_partition(pool: RunningPool, user: RestClient) -> None:
    """G2: no decision cached for an earlier request outlives the records that it was based on."""
    body_of(user.call("POST", "/keys/fresh/create", {"kty": "EC"}))
    everywhere = [user.at(index) for index in range(3)]
    sign = {"alg": "ES256", "value": encoded(DIGEST)}
    for changing in everywhere:
        for enabled in (False, True):
            for each in everywhere:
                each.call("POST", "/keys/fresh/sign", sign)  # caches the decision
            body_of(changing.call("PATCH", "/keys/fresh", {"attributes": {"enabled": enabled}}))
            for each in everywhere:
                response = each.call("POST", "/keys/fresh/sign", sign)
                if enabled:
                    body_of(response)
                else:
                    refused(response, 403, "Forbidden")


def test_a_caller_without_a_role_learns_nothing_about_the_request(pool: RunningPool) -> None:
    """G3: the error reveals neither whether the key exists nor whether the request is well formed."""
    stranger = RestClient(pool, name="stranger")
    for body in (b"no json", {}, {"alg": "ES256", "value": "!"}, {"alg": "none", "value": encoded(DIGEST)}):
        for name in ("signs", "never-made", "no name"):
            refused(
                stranger.call("POST", f"/keys/{name.replace(' ', '%20')}/sign", body), 403, "AccessDenied"
            )


def test_a_revoked_role_is_denied_on_the_next_request(pool: RunningPool, user: RestClient) -> None:
    """G2 and G3, with roles that are assigned and revoked over REST."""
    body_of(user.call("POST", "/keys/granted/create", {"kty": "EC"}))
    reader = RestClient(pool, name="rest-reader")
    sign = {"alg": "ES256", "value": encoded(DIGEST)}
    for scope, role in (("", CRYPTO_USER), ("/keys", CRYPTO_USER), ("/keys/granted", CRYPTO_USER)):
        refused(reader.call("POST", "/keys/granted/sign", sign), 403, "AccessDenied")
        path = f"{scope}{ROLES}/roleAssignments/6f1f7ac5-8b5c-4b8e-9a3e-0d1b1a2f3c4d"
        properties = {"roleDefinitionId": f"x/{role.role_definition_id}", "principalId": reader.principal}
        given = user.call("PUT", path, {"properties": properties})
        assert (given.status, given.value["properties"]["scope"]) == (201, scope or "/")
        body_of(reader.call("POST", "/keys/granted/sign", sign))
        assert body_of(user.call("GET", path)) == given.value
        assert body_of(user.call("DELETE", path)) == given.value
    refused(reader.call("POST", "/keys/granted/sign", sign), 403, "AccessDenied")


def test_lists_come_in_pages(user: RestClient) -> None:
    """Each page links to the next one, using the host name that the client used."""
    for number in range(5):
        body_of(user.call("POST", f"/keys/page-{number}/create", {"kty": "EC"}))
    found, path = [], "/keys?maxresults=2"
    while path:
        page = body_of(user.call("GET", path))
        assert len(page["value"]) <= 2
        found += [item["kid"].rpartition("/")[2] for item in page["value"]]
        path = page.get("nextLink", "").removeprefix(f"https://localhost:{user.port}")
        path = path.replace("api-version=7.5&", "")
    assert found == sorted(set(found))
    assert {f"page-{number}" for number in range(5)} <= set(found)


def test_role_responses_have_azures_format(user: RestClient) -> None:
    """Built-in roles, a custom one, and the error codes for missing ones."""
    path = f"{ROLES}/roleDefinitions"
    listed = {role["name"]: role for role in body_of(user.call("GET", path))["value"]}
    assert {CRYPTO_OFFICER.role_definition_id, CRYPTO_AUDITOR.role_definition_id} <= set(listed)
    assert listed[CRYPTO_AUDITOR.role_definition_id]["properties"]["type"] == "AKVBuiltInRole"
    absent = "0b3c2f5e-7a41-4a37-8b7e-5c0f6a1d2e3f"
    refused(user.call("GET", f"{path}/{absent}"), 404, "RoleDefinitionNotFound")
    refused(user.call("GET", f"{ROLES}/roleAssignments/{absent}"), 404, "RoleAssignmentNotFound")


def test_the_setting_is_persisted(user: RestClient) -> None:
    """Every partition returns it, and only true or false is accepted."""
    path = "/settings/AllowKeyManagementOperationsThroughARM"
    for value in ("true", "false"):
        body_of(user.call("PATCH", path, {"value": value}))
        assert [body_of(user.at(index).call("GET", path))["value"] for index in range(3)] == [value] * 3
    refused(user.call("PATCH", path, {"value": "perhaps"}), 400, "BadParameter")
    refused(user.call("GET", "/settings/other"), 400, "InvalidSetting")


@pytest.mark.parametrize(
    ("method", "path", "body", "status"),
    [
        ("POST", "/keys/wrong/create", {}, 400),
        ("POST", "/keys/wrong/create", {"kty": "EC", "crv": "P-999"}, 400),
        ("POST", "/keys/wrong/create", {"kty": 1}, 400),
        ("POST", "/keys/wrong/create", {"kty": "RSA", "key_size": "2048"}, 400),
        ("POST", "/keys/wrong/create", {"kty": "RSA", "key_size": 10**30}, 400),
        ("POST", "/keys/wrong/create", {"kty": "EC", "tags": {"a": 1}}, 400),
        ("POST", "/keys/wrong/create", {"kty": "EC", "attributes": []}, 400),
        ("POST", "/keys/wrong/create", {"kty": "EC", "attributes": {"external_key": {"id": "x"}}}, 400),
        ("POST", "/keys/a%20b/create", {"kty": "EC"}, 400),
        ("POST", "/keys/%00/create", {"kty": "EC"}, 400),
        ("PUT", "/keys/wrong", {"key": {"kty": "EC", "d": "x"}}, 400),
        ("PUT", "/keys/wrong", {"key": {"kty": "oct", "k": "AA"}}, 400),
        ("POST", "/keys/restore", {"value": "AAAA"}, 400),
        ("POST", "/rng", {"count": 0}, 400),
        ("POST", "/rng", {"count": 129}, 400),
        ("GET", "/keys?maxresults=0", None, 400),
        ("GET", "/keys?$skiptoken=%ff", None, 400),
        ("GET", "/keys/wrong", None, 404),
        ("POST", "/keys/wrong/sign", {"alg": "ES256", "value": ""}, 404),
        ("GET", "/nothing", None, 404),
        ("PATCH", "/rng", {}, 405),
    ],
)
def test_an_invalid_request_is_rejected_and_changes_nothing(
    user: RestClient, method: str, path: str, body: Any, status: int
) -> None:
    """G8: the error has Azure's format and no internal details, and no key is created."""
    response = user.call(method, path, body)
    assert response.status == status, response.value
    assert set(response.value["error"]) == {"code", "message"}
    assert response.code != "InternalError"
    refused(user.call("GET", "/keys/wrong"), 404, "KeyNotFound")
