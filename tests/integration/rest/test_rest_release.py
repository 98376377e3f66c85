"""Key release and secure unwrap over REST, read as Microsoft's clients read them (G3)."""

from __future__ import annotations

import json
import uuid
from contextlib import closing
from typing import Any

from cryptography.hazmat.primitives import hashes
from cryptography.hazmat.primitives.asymmetric import padding

from hsm_pool.client import tokens
from hsm_pool.common.azure import development_authority
from security_domain.encoding import decode, encode
from tests.support.released_keys import ENVIRONMENT, JWK, unwrap_released_key
from tests.support.rest_client import RestClient
from tests.support.rest_session import RestSession
from tests.support.role_tables import GUIDS

SECRET = bytes(range(32))
CLAIM = "x-ms-sevsnpvm-vmpl"
RULE = {"authority": development_authority.NAME, "allOf": [{"claim": CLAIM, "equals": "0"}]}
POLICY = {"data": encode(json.dumps({"version": "1.0.0", "anyOf": [RULE]}).encode())}
EXPORTABLE = {
    "key": {"kty": "oct-HSM", "k": encode(SECRET), "key_size": 256},
    "attributes": {"exportable": True},
    "release_policy": POLICY,
}
OAEP = padding.OAEP(padding.MGF1(hashes.SHA256()), hashes.SHA256(), None)


def attestation(pool, level: int = 0) -> str:
    return tokens.development_attestation(pool.connection, {CLAIM: level}, [JWK])["attestation_token"]


def part(jws: str, index: int) -> dict[str, Any]:
    return json.loads(decode(jws.split(".")[index]))


def key_in(key_hsm: str) -> bytes:
    blob = json.loads(decode(key_hsm))
    return unwrap_released_key(blob["header"]["enc"], ENVIRONMENT, decode(blob["ciphertext"]))


def release(pool, call) -> str:
    assert call("PUT", "/keys/released", EXPORTABLE).status == 200
    jws = call("POST", "/keys/released/release", {"target": attestation(pool)}).value["value"]
    assert key_in(part(jws, 1)["response"]["key"]["key"]["key_hsm"]) == SECRET
    return jws


def unwrap_request(pool, call) -> dict[str, str]:
    """Wrap a chosen key, as Microsoft's set-up script for confidential VMs does."""
    key = {"kty": "oct-HSM", "key_ops": ["wrapKey", "secureUnwrapKey"], "release_policy": POLICY}
    assert call("POST", "/keys/wrapping/create", key).status == 200
    wrapped = call("POST", "/keys/wrapping/wrapkey", {"alg": "A256KWPAD", "value": encode(SECRET)}).value
    return {"alg": "A256KWPAD", "value": wrapped["value"], "target": attestation(pool)}


def test_secure_unwrap_returns_one_rsa_block_and_the_jws(api_pool) -> None:
    call = RestClient(api_pool, name="development").call
    request = unwrap_request(api_pool, call)
    response = call("POST", "/keys/wrapping/secureunwrapkey", request).value
    assert ENVIRONMENT.decrypt(decode(response["value"]), OAEP) == SECRET
    assert key_in(part(response["jws"], 1)["response"]["key_hsm"]) == SECRET
    plain = {"alg": request["alg"], "value": request["value"]}
    assert "does not permit" in call("POST", "/keys/wrapping/unwrapkey", plain).value["error"]["message"]


def test_a_declared_size_must_be_that_of_the_imported_key(api_pool) -> None:
    call = RestClient(api_pool, name="development").call
    reply = call("PUT", "/keys/sized", {"key": {**EXPORTABLE["key"], "key_size": 128}})
    assert (reply.status, "key.key_size" in reply.value["error"]["message"]) == (400, True)
    assert call("GET", "/keys/sized").status == 404
    assert call("PUT", "/keys/sized", EXPORTABLE).status == 200


def test_a_denial_names_the_claim_only_to_a_caller_that_may_read_the_policy(api_pool) -> None:
    reader = RestClient(api_pool, name="development")
    releaser = RestClient(api_pool, name="releaser")
    role = {"roleDefinitionId": GUIDS["Crypto Service Release User"], "principalId": releaser.principal}
    path = f"/providers/Microsoft.Authorization/roleAssignments/{uuid.uuid4()}"
    assert reader.call("PUT", path, {"properties": role}).status == 201
    release(api_pool, reader.call)
    unwrapping = unwrap_request(api_pool, reader.call)
    unmet = attestation(api_pool, level=1)

    def denial(client: RestClient, path: str, body: dict[str, str]) -> str:
        reply = client.call("POST", path, body)
        assert reply.status == 403
        return reply.value["error"]["message"]

    assert CLAIM in denial(reader, "/keys/released/release", {"target": unmet})
    assert CLAIM in denial(reader, "/keys/wrapping/secureunwrapkey", {**unwrapping, "target": unmet})
    for client, token in ((releaser, unmet), (reader, unmet[:-4] + "AAAA")):
        message = denial(client, "/keys/released/release", {"target": token})
        assert "does not meet the release policy" in message
        assert CLAIM not in message


def test_a_released_vault_key_has_the_retention_of_its_vault(api_pool) -> None:
    with closing(RestSession(api_pool)) as owner, api_pool.client("administrator") as administrator:
        administrator.create_vault(
            "releasing", administrators=[owner.principal], recoverable_days=11, purge_protection=True
        )
        key = {"kty": "EC-HSM", "attributes": {"exportable": True}, "release_policy": POLICY}
        owner.ok("POST", "/keys/released/create", key, vault="releasing")
        target = {"target": attestation(api_pool)}
        jws = owner.ok("POST", "/keys/released/release", target, vault="releasing")["value"]

    attributes = part(jws, 1)["response"]["key"]["attributes"]
    assert attributes["recoverableDays"] == 11
    assert attributes["recoveryLevel"] == "CustomizedRecoverable"
