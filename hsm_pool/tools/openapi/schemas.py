"""JSON Schema helpers, and the request and response objects that several routes share."""

from __future__ import annotations

from collections.abc import Iterable, Mapping
from typing import Any, Final

from hsm_pool import limits
from hsm_pool.common.algorithms import ALGORITHMS
from hsm_pool.partition.core.access.roles import WHOLE_POOL, DataAction
from hsm_pool.partition.core.model import Curve, KeyOperation, KeyType
from hsm_pool.partition.services.keys.azure_fields import RELEASE_POLICY_CONTENT_TYPE
from security_domain.officers import OFFICERS_MAX

Schema = Mapping[str, Any]

_HSM: Final = "-HSM"
EXTERNAL_KEY_ID: Final = "^[0-9a-zA-Z-]{1,64}$"


def text(description: str, **more: Any) -> Schema:
    """Return a string schema."""
    return {"type": "string", "description": description, **more}


def octets(description: str) -> Schema:
    """Return the schema of base64url-encoded bytes."""
    return text(f"{description}; base64url", pattern="^[A-Za-z0-9_-]*={0,2}$")


def number(description: str, **more: Any) -> Schema:
    """Return an integer schema."""
    return {"type": "integer", "description": description, **more}


def time(description: str) -> Schema:
    """Return the schema of a Unix timestamp in seconds."""
    return number(f"{description}; seconds since 1970", minimum=0)


def flag(description: str) -> Schema:
    """Return a boolean schema."""
    return {"type": "boolean", "description": description}


def one_of(description: str, values: Iterable[str]) -> Schema:
    """Return a string enum schema."""
    return text(description, enum=list(dict.fromkeys(values)))


def items(schema: Schema, **more: Any) -> Schema:
    """Return an array schema."""
    return {"type": "array", "items": schema, **more}


def ref(name: str) -> Schema:
    """Return a reference to a schema in :data:`COMPONENTS`."""
    return {"$ref": f"#/components/schemas/{name}"}


def taken(required: Mapping[str, Schema], optional: Mapping[str, Schema] | None = None) -> Schema:
    """Return the schema of a request object, in which unknown fields are ignored."""
    found: dict[str, Any] = {"type": "object", "properties": {**required, **(optional or {})}}
    return {**found, "required": list(required)} if required else found


def answered(required: Mapping[str, Schema], optional: Mapping[str, Schema] | None = None) -> Schema:
    """Return the schema of a response object, which has no additional fields."""
    return {**taken(required, optional), "additionalProperties": False}


def page(of: Schema) -> Schema:
    """Return the schema of one page of a list response."""
    return answered({"value": items(of)}, {"nextLink": text("URL of the next page; absent at the last one")})


CURVES: Final = one_of("Curve of an EC key", [curve.azure_name for curve in Curve if curve is not Curve.NONE])
KEY_OPERATIONS: Final = items(
    one_of("What the key may be used for", [operation.azure_name for operation in KeyOperation])
)
IN_A_URL: Final = {"maxLength": limits.STORAGE_TEXT_LENGTH_MAX, "pattern": "^[ -~]*$"}
KEY_TYPES: Final = [key_type.azure_name for key_type in KeyType]
DATA_ACTION: Final = one_of("What a role allows", [action.full_name for action in DataAction])
TAGS: Final = {"type": "object", "additionalProperties": text("Any text"), "maxProperties": limits.TAGS_MAX}
_AKP: Final = [found.name for found in ALGORITHMS if found.key_type is KeyType.AKP]


def algorithms(*operations: KeyOperation) -> Schema:
    """Return an enum schema of the algorithms that support any of these operations."""
    names = [found.name for found in ALGORITHMS if not found.operations.isdisjoint(operations)]
    return one_of("Algorithm", names)


_ATTRIBUTES: Final = {
    "enabled": flag("Whether the version can be used"),
    "nbf": time("Not to be used before"),
    "exp": time("Not to be used after"),
}
_EXPORTABLE: Final = flag("Whether the version can be released; it needs a release policy")
_NO_EXTERNAL_KEY: Final = {"type": "null", "description": "Can be set only when a key is created"}
_RELEASE_POLICY: Final = {
    "contentType": text("Content type of data", enum=[RELEASE_POLICY_CONTENT_TYPE]),
    "data": octets("The policy, a JSON object"),
    "immutable": flag("Whether the policy can never be changed"),
}
_KEY: Final = {"attributes": ref("KeyAttributes"), "key": ref("JsonWebKey")}
_MORE_OF_KEY: Final = {"tags": TAGS, "release_policy": answered(_RELEASE_POLICY)}
_DELETION: Final = {
    "deletedDate": time("When the key was deleted"),
    "recoveryId": text("URL of the deleted key"),
    "scheduledPurgeDate": time("When it is purged"),
}
_KEY_ID: Final = text("URL of the key, and of its version where one is meant")
_JOB: Final = {
    "status": one_of("Job status", ["InProgress", "Succeeded", "Failed"]),
    "statusDetails": {"type": ["string", "null"], "description": "Why it failed"},
    "error": {
        "description": "Why it failed",
        "anyOf": [
            answered(
                {"code": text("Reason"), "message": text("Error message"), "innererror": {"type": "null"}}
            ),
            {"type": "null"},
        ],
    },
    "startTime": time("When it began"),
    "endTime": {"type": ["integer", "null"], "description": "When it ended; seconds since 1970"},
    "jobId": text("Id of the job"),
}

COMPONENTS: Final[Mapping[str, Schema]] = {
    "Error": answered({"error": answered({"code": text("Error code"), "message": text("Error message")})}),
    # -- keys ----------------------------------------------------------------------------
    "NewKeyAttributes": taken(
        {},
        {
            **_ATTRIBUTES,
            "exportable": _EXPORTABLE,
            "external_key": ref("ExternalKey"),
        },
    ),
    "ImportedKeyAttributes": taken(
        {}, {**_ATTRIBUTES, "exportable": _EXPORTABLE, "external_key": _NO_EXTERNAL_KEY}
    ),
    "ChangedKeyAttributes": taken(
        {}, {**_ATTRIBUTES, "exportable": flag("Must be the current value"), "external_key": _NO_EXTERNAL_KEY}
    ),
    "ExternalKey": taken(
        {"id": text("Name of the key at the external key manager", pattern=EXTERNAL_KEY_ID)}
    ),
    "NewReleasePolicy": taken({"data": _RELEASE_POLICY["data"]}, _RELEASE_POLICY),
    "KeyAttributes": answered(
        {
            "created": time("When the version was created"),
            "enabled": _ATTRIBUTES["enabled"],
            "exportable": flag("Whether it can be released"),
            "recoverableDays": number("Days for which a deleted key can be recovered"),
            "recoveryLevel": text("What happens to deleted keys"),
            "updated": time("When the version was changed last"),
        },
        {
            "exp": _ATTRIBUTES["exp"],
            "nbf": _ATTRIBUTES["nbf"],
            "key_size": number("Size of a symmetric key in bits"),
            "external_key": ref("ExternalKey"),
            "attestation": answered(
                {
                    "certificatePemFile": octets("Chain of certificates, PEM"),
                    "privateKeyAttestation": octets("Statement on the private or symmetric key"),
                    "publicKeyAttestation": octets("Statement on the public key"),
                    "version": text("Version of the attestation format"),
                }
            ),
        },
    ),
    "JsonWebKey": answered(
        {
            "key_ops": KEY_OPERATIONS,
            "kid": _KEY_ID,
            "kty": one_of("Key type", [name + _HSM for name in KEY_TYPES]),
        },
        {
            **{name: octets("Public key component") for name in ("n", "e", "x", "y", "pub")},
            "crv": CURVES,
            "alg": one_of("The one algorithm of an AKP key", _AKP),
        },
    ),
    "Key": answered(_KEY, _MORE_OF_KEY),
    "DeletedKey": answered({**_KEY, **_DELETION}, _MORE_OF_KEY),
    "KeyItem": answered({"attributes": ref("KeyAttributes"), "kid": _KEY_ID}, {"tags": TAGS}),
    "DeletedKeyItem": answered(
        {"attributes": ref("KeyAttributes"), "kid": _KEY_ID, **_DELETION}, {"tags": TAGS}
    ),
    "RotationPolicy": answered(
        {
            "id": text("URL of the policy"),
            "lifetimeActions": items(ref("LifetimeAction")),
            "attributes": answered(
                {},
                {
                    "expiryTime": text("Lifetime of a new version; ISO 8601"),
                    "created": time("When the policy was created"),
                    "updated": time("When it was changed last"),
                },
            ),
        }
    ),
    "LifetimeAction": taken(
        {
            "trigger": taken(
                {},
                {
                    "timeAfterCreate": text("Time after creation to rotate; ISO 8601, in whole days"),
                    "timeBeforeExpiry": text("Time before expiry to rotate; ISO 8601, in whole days"),
                },
            ),
            "action": taken({"type": text("Rotate", pattern="^[Rr][Oo][Tt][Aa][Tt][Ee]$")}),
        }
    ),
    "KeyOperationResult": answered(
        {"alg": text("As in the request"), "kid": _KEY_ID, "value": text("The result; base64url, or a JWS")},
        {
            "iv": octets("Initialization vector"),
            "tag": octets("Authentication tag"),
            "aad": octets("Additional data, as in the request"),
        },
    ),
    "Octets": answered({"value": octets("The bytes")}),
    # -- roles ---------------------------------------------------------------------------
    "RoleDefinition": answered(
        {
            "id": text("ID that role assignments refer to"),
            "name": text("GUID"),
            "type": text("Kind of resource"),
            "properties": answered(
                {
                    "assignableScopes": items(text("Always the whole pool"), maxItems=1),
                    "description": text("Role description"),
                    "permissions": items(
                        answered(
                            {
                                "actions": items({}, maxItems=0),
                                "notActions": items({}, maxItems=0),
                                "dataActions": items(DATA_ACTION),
                                "notDataActions": items(DATA_ACTION),
                            }
                        )
                    ),
                    "roleName": text("Name"),
                    "type": one_of("Role type", ["AKVBuiltInRole", "CustomRole"]),
                }
            ),
        }
    ),
    "RoleAssignment": answered(
        {
            "id": text("Scope and GUID"),
            "name": text("GUID"),
            "type": text("Kind of resource"),
            "properties": answered(
                {
                    "principalId": text("The assigned principal"),
                    "roleDefinitionId": text("ID of the role definition"),
                    "scope": text(f"Where: {WHOLE_POOL}, /keys or /keys/NAME"),
                }
            ),
        }
    ),
    "Setting": answered(
        {"name": text("Name"), "type": text("Kind of value"), "value": one_of("Value", ["true", "false"])}
    ),
    "EkmConnection": taken(
        {
            "host": text("Name of the external key manager's host, with or without a port"),
            "server_ca_certificates": items(text("DER in base64"), minItems=1),
        },
        {
            "path_prefix": text("Prefix for all request paths to the proxy"),
            "server_subject_common_name": text("Common name of its certificate"),
            "connectivity_mode": one_of("How it is reached", ["Public", "PrivateEndpoint"]),
        },
    ),
    "EkmPrivateEndpoint": answered(
        {
            "name": text("Name"),
            "provisioningState": one_of("Provisioning state", ["Succeeded"]),
            "properties": answered({"privateLinkServiceId": text("Target host")}),
            "privateLinkServiceConnectionState": answered(
                {"status": one_of("Approval status", ["Approved"])}
            ),
        }
    ),
    "EkmPrivateEndpointOperation": answered(
        {
            "jobId": text("Id of the operation"),
            "privateEndpointName": text("Name of the private endpoint"),
            "operationType": one_of("Operation type", ["Create", "Delete"]),
            "status": one_of("Operation status", ["Succeeded"]),
            "startTime": time("When it began"),
            "endTime": time("When it ended"),
        }
    ),
    # -- backups and the security domain --------------------------------------------------
    "Storage": taken(
        {"storageResourceUri": text("URL of a container of Azure Blob Storage", **IN_A_URL)},
        {
            "token": text("Shared access signature; needed without useManagedIdentity", **IN_A_URL),
            "useManagedIdentity": flag("Whether to access the storage with the pool's managed identity"),
        },
    ),
    "BackupJob": answered(
        {
            **_JOB,
            "azureStorageBlobContainerUri": {"type": ["string", "null"], "description": "URL of the backup"},
        }
    ),
    "RestoreJob": answered(_JOB),
    "OfficerCertificate": taken({"x5c": items(text("DER in base64"), minItems=1)}),
    "SecurityDomainStatus": answered(
        {
            "status": one_of("Operation status", ["InProgress", "Success"]),
            "status_details": text("Status message"),
        }
    ),
}

OFFICERS: Final = items(ref("OfficerCertificate"), maxItems=OFFICERS_MAX)
