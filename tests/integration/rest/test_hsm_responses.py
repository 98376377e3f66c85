"""A Managed HSM accepts the requests of Microsoft's clients, and responds as Azure was recorded to."""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import closing
from typing import Any

import pytest

from hsm_pool.common.key_kinds import KeyOperation
from security_domain.encoding import encode
from tests.in_process.pool import InProcessPool
from tests.support.rest_client import RestClient
from tests.support.rest_session import RestSession

pytestmark = pytest.mark.slow

DIGEST = encode(bytes(32))
ENCRYPTION = {"encrypt", "decrypt", "wrapKey", "unwrapKey"}
SIGNING = {"sign", "verify"}


@pytest.fixture(scope="module")
def owner(api_pool: InProcessPool) -> Iterator[RestSession]:
    """The administrator of the HSM and of the vault "shop"."""
    with closing(RestSession(api_pool)) as session, api_pool.client("administrator") as administrator:
        administrator.create_vault("shop", administrators=[session.principal])
        yield session


@pytest.fixture(scope="module")
def hsm(api_pool: InProcessPool) -> RestClient:
    """A caller with all roles, whose responses are validated against the OpenAPI document."""
    return RestClient(api_pool, name="development")


def test_keys_and_jobs_of_an_hsm_need_no_api_version(hsm: RestClient, owner: RestSession) -> None:
    owner.ok("POST", "/keys/openssl/create", {"kty": "EC"})
    owner.ok("POST", "/keys/openssl/create", {"kty": "EC"}, vault="shop")
    assert hsm.call("GET", "/keys/openssl", version="").status == 200
    assert hsm.call("POST", "/keys/openssl/sign", {"alg": "ES256", "value": DIGEST}, version="").status == 200
    assert hsm.call("GET", "/keys/openssl", version="8").status == 400
    assert hsm.call("GET", "/settings", version="").status == 400
    for operation in ("backup", "restore"):
        assert "api-version" not in str(hsm.call("GET", f"/{operation}/{'0' * 32}/pending", version="").value)
    in_vault = hsm.call("GET", "/keys/openssl", version="", Host="shop.vault.localhost")
    assert in_vault.status == 400
    assert "api-version" in in_vault.value["error"]["message"]


def operations(client: RestClient, method: str, path: str, body: Any = None) -> set[str]:
    reply = client.call(method, path, body)
    assert reply.status == 200, reply.value
    return set(reply.value["key"]["key_ops"])


@pytest.mark.parametrize(
    ("key_type", "expected"),
    [
        ("oct", {*ENCRYPTION, *SIGNING, "deriveKey"}),
        ("EC", {*SIGNING, "deriveKey"}),
        ("RSA", ENCRYPTION | SIGNING),
    ],
)
def test_default_key_operations(hsm: RestClient, key_type: str, expected: set[str]) -> None:
    path = f"/keys/default-{key_type}"
    assert operations(hsm, "POST", f"{path}/create", {"kty": key_type}) == expected
    assert operations(hsm.at(1), "GET", path) == expected
    rotation = {"action": {"type": "Rotate"}, "trigger": {"timeAfterCreate": "P30D"}}
    assert hsm.call("PUT", f"{path}/rotationpolicy", {"lifetimeActions": [rotation]}).status == 200
    assert operations(hsm, "POST", f"{path}/rotate") == expected
    assert operations(hsm, "PATCH", path, {"key_ops": sorted(expected)}) == expected


def test_an_imported_aes_key_signs_by_default(hsm: RestClient) -> None:
    assert "deriveKey" in operations(hsm, "PUT", "/keys/mac", {"key": {"kty": "oct", "k": DIGEST}})
    assert hsm.call("POST", "/keys/mac/sign", {"alg": "HS256", "value": DIGEST}).status == 200


def test_derive_key_follows_key_ops_and_stays_out_of_grpc(hsm: RestClient, api_pool: InProcessPool) -> None:
    assert operations(hsm, "POST", "/keys/derives/create", {"kty": "EC", "key_ops": ["sign"]}) == {"sign"}
    both = {"sign", "deriveKey"}
    assert operations(hsm, "PATCH", "/keys/derives", {"key_ops": ["DERIVEKEY", "sign"]}) == both
    assert operations(hsm, "PATCH", "/keys/derives", {"tags": {"a": "b"}}) == both
    with api_pool.client() as client:
        assert list(client.get_key("keys/derives").key_operations) == [KeyOperation.SIGN]
    assert operations(hsm, "PATCH", "/keys/derives", {"key_ops": ["verify"]}) == {"verify"}


def test_derive_key_is_rejected_alone_on_rsa_and_in_vaults(owner: RestSession) -> None:
    owner.ok("POST", "/keys/rsa/create", {"kty": "RSA"})
    both = {"key_ops": ["sign", "deriveKey"]}
    replies = [
        owner.send("POST", "/keys/alone/create", {"kty": "EC", "key_ops": ["deriveKey"]}),
        owner.send("POST", "/keys/rsa/create", {"kty": "RSA", **both}),
        owner.send("PATCH", "/keys/rsa", both),
        owner.send("POST", "/keys/ec/create", {"kty": "EC", **both}, vault="shop"),
    ]
    assert [reply.status for reply in replies] == [400] * 4
    assert set(owner.ok("POST", "/keys/ec/create", {"kty": "EC"}, vault="shop")["key"]["key_ops"]) == SIGNING


def test_a_missing_key_has_no_versions(hsm: RestClient) -> None:
    reply = hsm.call("GET", "/keys/absent/versions")
    assert (reply.status, reply.value) == (200, {"value": []})


def test_only_deleted_certificates_are_listed_with_their_retention(owner: RestSession) -> None:
    policy = {"issuer": {"name": "Self"}, "key_props": {"kty": "EC"}, "x509_props": {"subject": "CN=web"}}
    owner.ok("POST", "/certificates/web/create", {"policy": policy}, vault="shop")
    (active,) = owner.ok("GET", "/certificates", vault="shop")["value"]
    owner.ok("DELETE", "/certificates/web", vault="shop")
    (deleted,) = owner.ok("GET", "/deletedcertificates", vault="shop")["value"]
    assert deleted["attributes"].keys() - active["attributes"].keys() == {"recoveryLevel", "recoverableDays"}
