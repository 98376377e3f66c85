"""The request and response schemas of each REST route, for the OpenAPI document.

A route that has several paths is listed under its first path. Each example is a complete request body.
"""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from dataclasses import dataclass
from typing import Any, Final

from cryptography.hazmat.primitives.asymmetric import ec

from hsm_pool import limits
from hsm_pool.partition.core.access.roles import CRYPTO_USER, WHOLE_POOL, DataAction
from hsm_pool.partition.core.model import KeyOperation
from hsm_pool.partition.core.objects.ids import ObjectKind
from hsm_pool.partition.services.keys.azure_fields import RELEASE_POLICY_CONTENT_TYPE
from hsm_pool.tools.openapi import schemas
from hsm_pool.tools.openapi.schemas import (
    Schema,
    base64url,
    flag,
    items,
    number,
    ref,
    request_object,
    response_object,
    text,
)
from security_domain.encoding import canonical, encode
from security_domain.officers import OFFICERS_MAX

_DIGEST: Final = encode(bytes(32))
_TEXT: Final = encode(b"text of 16 bytes")
_GUID: Final = "6f1f7ac5-8b5c-4b8e-9a3e-0d1b1a2f3c4d"
_RSA: Final = "RSA-OAEP-256"
_STORAGE: Final = "https://account.blob.core.windows.net/container"
_SIGNED: Final = {"storageResourceUri": _STORAGE, "token": "sv=...&se=...&sig=..."}
_BY_IDENTITY: Final = {"storageResourceUri": _STORAGE, "useManagedIdentity": True}


@dataclass(frozen=True, slots=True)
class Exchange:
    summary: str
    response: Schema | None
    """The response body's schema, or None if there is no body."""
    request: Schema | None = None
    examples: Sequence[Mapping[str, Any]] = ()
    """Example request bodies. Together they cover every field that the server reads."""
    query: Sequence[str] = ()
    """Query parameters other than api-version."""
    status: int = 200
    polled: bool = False
    """Whether the response has an azure-asyncoperation header with a URL to poll."""
    may_be_absent: bool = False
    """Whether the route can return 404 even though its path has no parameter."""


def _example_key() -> dict[str, str]:
    """Return an obviously insecure EC private key (scalar 1) for use in examples."""
    point = ec.derive_private_key(1, ec.SECP256R1()).public_key().public_numbers()
    x, y, d = (encode(value.to_bytes(32, "big")) for value in (point.x, point.y, 1))
    return {"kty": "EC", "crv": "P-256", "x": x, "y": y, "d": d}


def _list(summary: str, item: str, *query: str) -> Exchange:
    return Exchange(summary, schemas.page(ref(item)), query=("maxresults", "$skiptoken", *query))


def shared_exchanges(kind: ObjectKind, *list_query: str) -> dict[str, Exchange]:
    """Describe the routes that every kind has. They refer to components such as Key and DeletedKeyItem."""
    noun, name = kind.noun, kind.noun.title()
    path, deleted = f"/{kind.value}/<name>", f"/deleted{kind.value}/<name>"
    backup = request_object({"value": base64url("The backup")})
    return {
        f"GET /{kind.value}": _list(f"List all {kind.value}", f"{name}Item", *list_query),
        f"GET {path}": Exchange(f"Read a {noun}", ref(name)),
        f"GET {path}/versions": _list(f"List the versions of a {noun}", f"{name}Item"),
        f"POST {path}/backup": Exchange(f"Back up a {noun} with all its versions", ref("Octets")),
        f"POST /{kind.value}/restore": Exchange(
            f"Restore a {noun} from its backup", ref(name), backup, [{"value": _TEXT}]
        ),
        f"DELETE {path}": Exchange(f"Delete a {noun}; it can be recovered", ref(f"Deleted{name}")),
        f"GET /deleted{kind.value}": _list(
            f"List the deleted {kind.value}", f"Deleted{name}Item", *list_query
        ),
        f"GET {deleted}": Exchange(f"Read a deleted {noun}", ref(f"Deleted{name}")),
        f"DELETE {deleted}": Exchange(f"Purge a deleted {noun}", None, status=204),
        f"POST {deleted}/recover": Exchange(f"Recover a deleted {noun}", ref(name)),
    }


def _crypto(
    summary: str,
    required: Mapping[str, Schema],
    optional: Mapping[str, Schema] | None = None,
    *examples: Mapping[str, Any],
    response: Schema | None = None,
) -> Exchange:
    response = response or ref("KeyOperationResult")
    return Exchange(summary, response, request_object(required, optional), examples)


def _backup(summary: str) -> Exchange:
    return Exchange(
        summary, ref("BackupJob"), ref("Storage"), [_SIGNED, _BY_IDENTITY], status=202, polled=True
    )


def _restore(summary: str, folder: str) -> Exchange:
    fields = {
        folder: text("Name of the backup's folder", **schemas.IN_A_URL),
        "sasTokenParameters": ref("Storage"),
    }
    examples = [{folder: "mhsm-1", "sasTokenParameters": storage} for storage in (_SIGNED, _BY_IDENTITY)]
    return Exchange(summary, ref("RestoreJob"), request_object(fields), examples, status=202, polled=True)


_OP = KeyOperation
_NEW_KEY: Final = {
    "key_ops": schemas.KEY_OPERATIONS,
    "attributes": ref("NewKeyAttributes"),
    "tags": schemas.TAGS,
    "release_policy": ref("NewReleasePolicy"),
}
_NO_ADDITIONAL_DATA: Final = {
    "aad": text("Must be empty: key wrapping does not authenticate it", maxLength=0)
}
_ADDITIONAL: Final = base64url("Additional authenticated data; used by GCM only")
_ML_DSA: Final = {
    "context": base64url("ML-DSA's context, from api-version 2026-05-01-preview"),
    "external_mu": base64url("ML-DSA's mu, which replaces alg, the message and the context"),
}
_ALGORITHM_OF_AKP: Final = "ML-DSA-65"
_CONDITION: Final = {"authority": "https://attestation", "allOf": [{"claim": "type", "equals": "tee"}]}
_RELEASE_POLICY: Final = {
    "contentType": RELEASE_POLICY_CONTENT_TYPE,
    "data": encode(canonical({"version": "1.0.0", "anyOf": [_CONDITION]})),
}
_LIFETIME: Final = {"trigger": {"timeAfterCreate": "P90D"}, "action": {"type": "Rotate"}}
_DEFINITION: Final = {
    "roleName": "Signer",
    "permissions": [{"dataActions": [DataAction.KEYS_SIGN.full_name]}],
}

_KEYS: Final = {
    **shared_exchanges(ObjectKind.KEY),
    "POST /keys/<name>/create": Exchange(
        "Create a key or a new version of it",
        ref("Key"),
        request_object(
            {},
            {
                "kty": text(
                    "Key type; omit for an external key",
                    enum=[k + hsm for k in schemas.KEY_TYPES for hsm in ("", "-HSM")],
                ),
                **_NEW_KEY,
                "crv": schemas.CURVES,
                "key_size": number("Size of an RSA or symmetric key in bits"),
                "public_exponent": number("Public exponent of an RSA key"),
                "alg": text("The one algorithm of an AKP key"),
            },
        ),
        [
            {"kty": "EC-HSM", "crv": "P-256", "key_ops": ["sign", "verify"], "tags": {"used": "for tests"}},
            {"kty": "RSA-HSM", "key_size": 2048},
            {"kty": "oct-HSM", "key_size": 256},
            {"kty": "AKP", "alg": _ALGORITHM_OF_AKP},
            {"kty": "EC", "attributes": {"exportable": True}, "release_policy": _RELEASE_POLICY},
            {"attributes": {"external_key": {"id": "wrapping-1"}}},
        ],
    ),
    "PUT /keys/<name>": Exchange(
        "Import a key, or a new version of one",
        ref("Key"),
        request_object(
            {
                "key": request_object(
                    {"kty": text("Key type")},
                    {
                        "key_ops": schemas.KEY_OPERATIONS,
                        "crv": text("Curve of an EC key"),
                        "key_size": number("Must be the key's size in bits"),
                        **{
                            name: base64url("Key component")
                            for name in ("n", "e", "d", "p", "q", "dp", "dq", "qi", "x", "y")
                        },
                        "k": base64url("A symmetric key"),
                        "key_hsm": base64url("A key transfer blob, instead of the key components"),
                    },
                )
            },
            {
                "attributes": ref("ImportedKeyAttributes"),
                "tags": _NEW_KEY["tags"],
                "release_policy": _NEW_KEY["release_policy"],
            },
        ),
        [
            {"key": {"kty": "oct", "k": _DIGEST}},
            {"key": _example_key(), "attributes": {"exportable": True}, "release_policy": _RELEASE_POLICY},
            {"key": {"kty": "RSA-HSM", "key_hsm": _TEXT}},
        ],
    ),
    "POST /keys/<name>/rotate": Exchange("Rotate a key by creating a new version", ref("Key")),
    "GET /keys/<name>/rotationpolicy": Exchange("Read the rotation policy of a key", ref("RotationPolicy")),
    "PUT /keys/<name>/rotationpolicy": Exchange(
        "Set the rotation policy of a key",
        ref("RotationPolicy"),
        request_object(
            {},
            {
                "lifetimeActions": items(ref("LifetimeAction"), maxItems=1),
                "attributes": request_object({}, {"expiryTime": text("Lifetime of a new version; ISO 8601")}),
            },
        ),
        [{"lifetimeActions": [_LIFETIME], "attributes": {"expiryTime": "P2Y"}}],
    ),
    "PATCH /keys/<name>": Exchange(
        "Update a key version; omitted fields keep their values",
        ref("Key"),
        request_object({}, {**_NEW_KEY, "attributes": ref("ChangedKeyAttributes")}),
        [
            {"attributes": {"enabled": True}, "key_ops": ["sign", "verify"], "tags": {}},
            {"release_policy": _RELEASE_POLICY},
        ],
    ),
    "GET /keys/<name>/attestation": Exchange("Read a key with its HSM attestation", ref("Key")),
    "POST /keys/<name>/release": Exchange(
        "Release a key to an attested environment",
        response_object({"value": text("The key, encrypted to the environment, as a JWS")}),
        request_object(
            {"target": text("Attestation of the environment, a JWT")},
            {"enc": text("How the key is encrypted"), "nonce": text("Echoed in the response")},
        ),
        [{"target": "TOKEN", "enc": "RSA_AES_KEY_WRAP_256", "nonce": "1"}],
    ),
}

_CRYPTOGRAPHY: Final = {
    "POST /rng": Exchange(
        "Get random bytes",
        ref("Octets"),
        request_object({"count": number("Number of bytes", minimum=1, maximum=limits.RANDOM_BYTES_MAX)}),
        [{"count": 32}],
    ),
    "POST /keys/<name>/sign": _crypto(
        "Sign a digest",
        {},
        {
            "alg": schemas.algorithms(_OP.SIGN),
            "value": base64url("The digest, or ML-DSA's message"),
            **_ML_DSA,
        },
        {"alg": "ES256", "value": _DIGEST},
    ),
    "POST /keys/<name>/verify": _crypto(
        "Verify a signature",
        {"value": base64url("The signature")},
        {
            "alg": schemas.algorithms(_OP.VERIFY),
            "digest": base64url("The signed digest, or ML-DSA's message"),
            **_ML_DSA,
        },
        {"alg": "ES256", "digest": _DIGEST, "value": encode(bytes(64))},
        response=response_object(
            {
                "alg": schemas.algorithms(_OP.VERIFY),
                "kid": text("URL of the key version"),
                "value": flag("Whether the signature is valid"),
            }
        ),
    ),
    "POST /keys/<name>/encrypt": _crypto(
        "Encrypt",
        {"alg": schemas.algorithms(_OP.ENCRYPT), "value": base64url("The plaintext")},
        {"iv": base64url("Initialization vector of CBC"), "aad": _ADDITIONAL},
        {"alg": "A256GCM", "value": _TEXT, "aad": _TEXT},
        {"alg": _RSA, "value": _TEXT},
    ),
    "POST /keys/<name>/decrypt": _crypto(
        "Decrypt",
        {"alg": schemas.algorithms(_OP.DECRYPT), "value": base64url("The ciphertext")},
        {
            "iv": base64url("Initialization vector"),
            "tag": base64url("Authentication tag"),
            "aad": _ADDITIONAL,
        },
        {"alg": "A256GCM", "value": _TEXT, "iv": encode(bytes(12)), "tag": _TEXT, "aad": _TEXT},
    ),
    "POST /keys/<name>/wrapkey": _crypto(
        "Wrap a key",
        {"alg": schemas.algorithms(_OP.WRAP_KEY), "value": base64url("The key")},
        _NO_ADDITIONAL_DATA,
        {"alg": "A256KW", "value": _DIGEST},
        {"alg": _RSA, "value": _DIGEST},
    ),
    "POST /keys/<name>/unwrapkey": _crypto(
        "Unwrap a key",
        {"alg": schemas.algorithms(_OP.UNWRAP_KEY), "value": base64url("The wrapped key")},
        _NO_ADDITIONAL_DATA,
        {"alg": "A256KW", "value": _DIGEST},
    ),
    "POST /keys/<name>/securewrapkey": _crypto(
        "Generate a key and return it only in wrapped form",
        {"alg": schemas.algorithms(_OP.SECURE_WRAP_KEY)},
        None,
        {"alg": "A256KW"},
    ),
    "POST /keys/<name>/secureunwrapkey": _crypto(
        "Unwrap a key for an attested environment",
        {
            "alg": schemas.algorithms(_OP.SECURE_UNWRAP_KEY),
            "value": base64url("The wrapped key"),
            "target": text("Attestation of the environment, a JWT"),
        },
        None,
        {"alg": "A256KW", "value": _DIGEST, "target": "TOKEN"},
    ),
}

_PROVIDER: Final = "/providers/Microsoft.Authorization"
_ACTIONS: Final = items(schemas.DATA_ACTION)
_ROLES: Final = {
    f"GET {_PROVIDER}/roleDefinitions": _list("List all roles", "RoleDefinition"),
    f"GET {_PROVIDER}/roleDefinitions/<id>": Exchange("Read a role", ref("RoleDefinition")),
    f"PUT {_PROVIDER}/roleDefinitions/<id>": Exchange(
        "Create or update a role definition",
        ref("RoleDefinition"),
        request_object(
            {
                "properties": request_object(
                    {
                        "roleName": text("Name", minLength=1, maxLength=limits.ROLE_NAME_LENGTH_MAX),
                    },
                    {
                        "permissions": items(
                            request_object(
                                {},
                                {
                                    "dataActions": _ACTIONS,
                                    "notDataActions": _ACTIONS,
                                    "actions": items({}, maxItems=0),
                                    "notActions": items({}, maxItems=0),
                                },
                            )
                        ),
                        "description": text("Role description", maxLength=limits.ROLE_DESCRIPTION_LENGTH_MAX),
                        "assignableScopes": items({"const": WHOLE_POOL}, maxItems=1),
                    },
                )
            }
        ),
        [{"properties": _DEFINITION}],
        status=201,
    ),
    f"DELETE {_PROVIDER}/roleDefinitions/<id>": Exchange("Delete a role", ref("RoleDefinition")),
    f"GET {_PROVIDER}/roleAssignments": _list("List role assignments", "RoleAssignment", "$filter"),
    f"GET {_PROVIDER}/roleAssignments/<id>": Exchange("Read an assignment", ref("RoleAssignment")),
    f"PUT {_PROVIDER}/roleAssignments/<id>": Exchange(
        "Create a role assignment",
        ref("RoleAssignment"),
        request_object(
            {
                "properties": request_object(
                    {
                        "roleDefinitionId": text("Role definition ID; any prefix before the GUID is ignored"),
                        "principalId": text("GUID, or client/NAME"),
                    },
                    {
                        "scope": text("Must be the scope in the URL"),
                        "condition": text("Restricts a vault role to some secrets (Azure ABAC)"),
                        "conditionVersion": text("2.0"),
                    },
                )
            }
        ),
        [{"properties": {"roleDefinitionId": CRYPTO_USER.role_definition_id, "principalId": _GUID}}],
        status=201,
    ),
    f"DELETE {_PROVIDER}/roleAssignments/<id>": Exchange("Delete a role assignment", ref("RoleAssignment")),
}

_MANAGER: Final = {
    "host": "keys.example.com:8443",
    "server_ca_certificates": ["MIIB"],
    "path_prefix": "/api/v1",
    "server_subject_common_name": "keys.example.com",
    "connectivity_mode": "Public",
}

_POOL: Final = {
    "GET /settings": Exchange("List all settings", response_object({"settings": items(ref("Setting"))})),
    "GET /settings/<setting>": Exchange("Read a setting", ref("Setting")),
    "PATCH /settings/<setting>": Exchange(
        "Change a setting",
        ref("Setting"),
        request_object({"value": text("true or false")}),
        [{"value": "true"}],
    ),
    "GET /ekm": Exchange(
        "Read the connection to the external key manager", ref("EkmConnection"), may_be_absent=True
    ),
    "POST /ekm/create": Exchange(
        "Connect the pool to an external key manager", ref("EkmConnection"), ref("EkmConnection"), [_MANAGER]
    ),
    "PATCH /ekm": Exchange(
        "Update the connection to the external key manager; omitted fields keep their values",
        ref("EkmConnection"),
        ref("EkmConnection"),
        [_MANAGER],
        may_be_absent=True,
    ),
    "DELETE /ekm": Exchange(
        "Delete the connection; external keys remain but cannot be used",
        ref("EkmConnection"),
        may_be_absent=True,
    ),
    "GET /ekm/certificate": Exchange(
        "Get the client certificate details that identify this pool to the external key manager",
        response_object(
            {
                "ca_certificates": items(text("DER in base64")),
                "subject_common_name": text("Common name of the pool's client certificate"),
            }
        ),
    ),
    "POST /ekm/check": Exchange(
        "Check the connection and get the external key manager's product information",
        response_object(
            {
                "api_version": text("Version of the proxy API"),
                "proxy_vendor": text("Vendor of the proxy"),
                "proxy_name": text("Name of the proxy"),
                "ekm_vendor": text("Vendor of the external key manager"),
                "ekm_product": text("Product name of the external key manager"),
            }
        ),
        may_be_absent=True,
    ),
    "GET /ekm/privateendpoint": Exchange(
        "List the private endpoints to the external key manager",
        response_object({"value": items(ref("EkmPrivateEndpoint"))}),
    ),
    "GET /ekm/privateendpoint/<endpoint>": Exchange("Read a private endpoint", ref("EkmPrivateEndpoint")),
    "POST /ekm/privateendpoint/<endpoint>": Exchange(
        "Create a private endpoint",
        ref("EkmPrivateEndpointOperation"),
        request_object({"privateLinkServiceId": text("Target host, with an optional port")}),
        [{"privateLinkServiceId": "keys.example.com:8443"}],
        status=202,
        polled=True,
    ),
    "DELETE /ekm/privateendpoint/<endpoint>": Exchange(
        "Delete a private endpoint", ref("EkmPrivateEndpointOperation"), status=202, polled=True
    ),
    "GET /ekm/privateendpoint/operations/<job>": Exchange(
        "Get the status of a private endpoint operation", ref("EkmPrivateEndpointOperation")
    ),
    "POST /backup": _backup("Back up all keys"),
    "POST /prebackup": _backup("Check whether a backup would succeed"),
    "GET /backup/<job>/pending": Exchange("Get the status of a backup", ref("BackupJob"), polled=True),
    "PUT /restore": _restore("Restore all keys; keys not in the backup are lost", "folderToRestore"),
    "PUT /prerestore": _restore("Check whether a restore would succeed", "folderToRestore"),
    "PUT /keys/<name>/restore": _restore("Restore one key from a full backup", "folder"),
    "GET /restore/<job>/pending": Exchange("Get the status of a restore", ref("RestoreJob"), polled=True),
    "POST /securitydomain/download": Exchange(
        "Create and download the security domain, encrypted to a quorum of officers",
        response_object({"value": text("The security domain, encrypted to the officers")}),
        request_object(
            {"certificates": schemas.OFFICERS},
            {"required": number("Quorum needed to decrypt it", minimum=0, maximum=OFFICERS_MAX)},
        ),
        [{"certificates": [{"x5c": ["MIIC"]}], "required": 2}],
        status=202,
        polled=True,
    ),
    "GET /securitydomain/download/pending": Exchange(
        "Confirm a download; this makes the pool active",
        ref("SecurityDomainStatus"),
        query=("generation",),
        polled=True,
    ),
    "GET /securitydomain/upload": Exchange(
        "Get the transfer key for encrypting a security domain upload",
        response_object({"key_format": text("Format"), "transfer_key": text("The key, a JWK")}),
    ),
    "POST /securitydomain/upload": Exchange(
        "Upload a security domain to a pool that is new or locked",
        ref("SecurityDomainStatus"),
        request_object({"value": text("The security domain, encrypted to the transfer key")}),
        [{"value": "DOCUMENT"}],
        status=202,
        polled=True,
    ),
    "GET /securitydomain/upload/pending": Exchange(
        "Get the status of an upload", ref("SecurityDomainStatus"), polled=True
    ),
}

EXCHANGES: Final[Mapping[str, Exchange]] = {**_KEYS, **_CRYPTOGRAPHY, **_ROLES, **_POOL}
"""The Managed HSM's exchanges, by method and path."""
