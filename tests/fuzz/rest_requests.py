"""One valid request for each REST route that parses a body, and what a pool needs to accept them.

Routes that make a partition connect to a host named in the request (backup storage, external key manager)
are left out on purpose: a mutated request must never cause network traffic.
"""

from __future__ import annotations

import base64
from typing import Any, NamedTuple

from cryptography.hazmat.primitives.serialization import Encoding, NoEncryption, PrivateFormat
from joserfc.jwk import ECKey

from hsm_pool.partition.core.access.roles import CRYPTO_USER, DataAction
from security_domain.encoding import canonical, encode
from tests.fuzz.keys import chain, ec_key
from tests.support.rest_client import RestClient
from tests.support.running_pool import PoolAccess
from tests.support.vault_client import VaultClient, body_of

VAULT = "inputs"
UNIQUE = "unique"
"""In a path: the sender replaces it, so that repeated requests do not exhaust an object's versions."""
_GUID = "6f1f7ac5-8b5c-4b8e-9a3e-0d1b1a2f3c4d"
_RESOURCE = f"/subscriptions/{_GUID}/resourceGroups/group/providers/Microsoft.KeyVault/vaults/managed"
_AUTHORIZATION = "/providers/Microsoft.Authorization"


class Request(NamedTuple):
    method: str
    path: str
    body: Any
    in_vault: bool = False

    @property
    def host(self) -> str:
        return f"{VAULT}.vault.localhost" if self.in_vault else "localhost"


_TAGS = {"tags": {"name": "value"}}
_ATTRIBUTES = {"attributes": {"enabled": True, "nbf": 1, "exp": 2**32}, **_TAGS}
_CONDITION = {"authority": "https://attestation.test", "allOf": [{"claim": "a.b", "equals": "c"}]}
_RELEASE_POLICY = {"data": encode(canonical({"version": "1.0.0", "anyOf": [_CONDITION]})), "immutable": False}
_POLICY = {
    "key_props": {"kty": "EC", "crv": "P-256", "exportable": True, "reuse_key": False},
    "secret_props": {"contentType": "application/x-pem-file"},
    "x509_props": {
        "subject": "CN=example.test, O=Example, C=US",
        "sans": {
            "dns_names": ["example.test"],
            "emails": ["a@example.test"],
            "upns": ["a@example.test"],
            "ipAddresses": ["192.0.2.1"],
            "uris": ["urn:a"],
        },
        "ekus": ["1.3.6.1.5.5.7.3.1"],
        "key_usage": ["digitalSignature"],
        "validity_months": 12,
        "basic_constraints": {"ca": False},
    },
    "lifetime_actions": [{"trigger": {"lifetime_percentage": 80}, "action": {"action_type": "AutoRenew"}}],
    "issuer": {"name": "Self"},
}
_PEM = b"".join(
    [
        ec_key(0).private_bytes(Encoding.PEM, PrivateFormat.PKCS8, NoEncryption()),
        *(certificate.public_bytes(Encoding.PEM) for certificate in chain()),
    ]
)
_ACCESS_POLICIES = [
    {"tenantId": _GUID, "objectId": _GUID, "permissions": {"keys": ["get"], "secrets": ["all"]}}
]
_VAULT_PROPERTIES = {
    "tenantId": _GUID,
    "sku": {"family": "A", "name": "standard"},
    "enableRbacAuthorization": False,
    "accessPolicies": _ACCESS_POLICIES,
    "networkAcls": {"defaultAction": "Deny", "ipRules": [{"value": "192.0.2.0/24"}]},
}
_PERSON = {"first_name": "a", "last_name": "b", "email": "a@example.test", "phone": "1"}
_ROTATION = [{"trigger": {"timeAfterCreate": "P90D"}, "action": {"type": "Rotate"}}]

REQUESTS = {
    "create key": Request(
        "POST",
        f"/keys/{UNIQUE}/create",
        {
            "kty": "EC",
            "crv": "P-256",
            "key_ops": ["sign"],
            "attributes": {"exportable": True},
            "release_policy": _RELEASE_POLICY,
            **_TAGS,
        },
    ),
    "import key": Request(
        "PUT", f"/keys/{UNIQUE}", {"key": ECKey.import_key(ec_key(0)).as_dict(private=True), **_ATTRIBUTES}
    ),
    "update key": Request("PATCH", "/keys/updated", {"key_ops": ["sign"], **_ATTRIBUTES}),
    "rotation policy": Request(
        "PUT",
        "/keys/updated/rotationpolicy",
        {"attributes": {"expiryTime": "P2Y"}, "lifetimeActions": _ROTATION},
    ),
    "sign": Request("POST", "/keys/ec/sign", {"alg": "ES256", "value": encode(bytes(32))}),
    "verify": Request(
        "POST", "/keys/ec/verify", {"alg": "ES256", "digest": encode(bytes(32)), "value": encode(bytes(64))}
    ),
    "encrypt": Request("POST", "/keys/aes/encrypt", {"alg": "A256GCM", "value": "AAAA", "aad": "AAAA"}),
    "random bytes": Request("POST", "/rng", {"count": 4}),
    "role definition": Request(
        "PUT",
        f"{_AUTHORIZATION}/roleDefinitions/{_GUID}",
        {
            "properties": {
                "roleName": "Signer",
                "description": "Signs",
                "assignableScopes": ["/"],
                "permissions": [{"dataActions": [DataAction.KEYS_SIGN.full_name], "notDataActions": []}],
            }
        },
    ),
    "role assignment": Request(
        "PUT",
        f"{_AUTHORIZATION}/roleAssignments/{_GUID}",
        {"properties": {"roleDefinitionId": CRYPTO_USER.role_definition_id, "principalId": _GUID}},
    ),
    "vault": Request("PUT", _RESOURCE, {"location": "local", "properties": _VAULT_PROPERTIES, **_TAGS}),
    "update vault": Request("PATCH", _RESOURCE, {"properties": _VAULT_PROPERTIES, **_TAGS}),
    "access policies": Request(
        "PUT", f"{_RESOURCE}/accessPolicies/replace", {"properties": {"accessPolicies": _ACCESS_POLICIES}}
    ),
    "secret": Request("PUT", f"/secrets/s{UNIQUE}", {"value": "a", "contentType": "b", **_ATTRIBUTES}, True),
    "create certificate": Request(
        "POST", f"/certificates/{UNIQUE}/create", {"policy": _POLICY, **_TAGS}, True
    ),
    "import certificate": Request(
        "POST",
        f"/certificates/{UNIQUE}/import",
        {"value": base64.b64encode(_PEM).decode(), "policy": {"key_props": {"exportable": True}}, **_TAGS},
        True,
    ),
    "certificate policy": Request("PATCH", "/certificates/updated/policy", _POLICY, True),
    "contacts": Request(
        "PUT", "/certificates/contacts", {"contacts": [{"email": "a@example.test", "name": "a"}]}, True
    ),
    "issuer": Request(
        "PUT",
        "/certificates/issuers/issuer",
        {"provider": "Test", "credentials": {"account_id": "a"}, "org_details": {"admin_details": [_PERSON]}},
        True,
    ),
}


def prepare(pool: PoolAccess) -> RestClient:
    """Create the objects that the requests refer to; return a caller who may send all of them."""
    caller = RestClient(pool, name="development")  # type: ignore[arg-type]
    with pool.client("administrator") as administrator:
        administrator.create_vault(VAULT, administrators=[caller.principal, "client/administrator"])
    for name, key_type in (("ec", "EC"), ("updated", "EC"), ("aes", "oct")):
        body_of(caller.call("POST", f"/keys/{name}/create", {"kty": key_type}))
    body_of(caller.call("PUT", _RESOURCE, REQUESTS["vault"].body, Host="localhost"))
    body_of(VaultClient(caller, VAULT)("POST", "/certificates/updated/create", {"policy": _POLICY}))
    return caller
