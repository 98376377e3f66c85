"""JSON Schema helpers, and the request and response objects that several routes share."""

from __future__ import annotations

from collections.abc import Iterable, Mapping
from typing import Any, Final

from hsm_pool import limits
from hsm_pool.common.azure.request_schema import Field, Fields
from hsm_pool.common.keys.algorithms import ALGORITHMS
from hsm_pool.partition.core.access.roles import ACTIONS_BY_NAME, PREFIX, WHOLE_POOL
from hsm_pool.partition.core.model import Curve, KeyOperation, KeyType
from hsm_pool.partition.services.keys.azure_fields import DERIVE_KEY, RELEASE_POLICY_CONTENT_TYPE
from security_domain.officers import OFFICERS_MAX

Schema = Mapping[str, Any]

_HSM: Final = "-HSM"
_JSON_TYPES: Final[Mapping[type, str]] = {str: "string", int: "integer", bool: "boolean", dict: "object"}
EXTERNAL_KEY_ID: Final = "^[0-9a-zA-Z-]{1,64}$"


def text(description: str, **more: Any) -> Schema:
    return {"type": "string", "description": description, **more}


def base64url(description: str) -> Schema:
    return text(f"{description}; base64url", pattern="^[A-Za-z0-9_-]*={0,2}$")


def number(description: str, **more: Any) -> Schema:
    return {"type": "integer", "description": description, **more}


def time(description: str) -> Schema:
    return number(f"{description}; seconds since 1970", minimum=0)


def flag(description: str) -> Schema:
    return {"type": "boolean", "description": description}


def one_of(description: str, values: Iterable[str]) -> Schema:
    return text(description, enum=list(dict.fromkeys(values)))


def items(schema: Schema, **more: Any) -> Schema:
    return {"type": "array", "items": schema, **more}


def ref(name: str) -> Schema:
    return {"$ref": f"#/components/schemas/{name}"}


def request_object(required: Mapping[str, Schema], optional: Mapping[str, Schema] | None = None) -> Schema:
    """Return the schema of a request object, in which unknown fields are ignored."""
    found: dict[str, Any] = {"type": "object", "properties": {**required, **(optional or {})}}
    return {**found, "required": list(required)} if required else found


def response_object(required: Mapping[str, Schema], optional: Mapping[str, Schema] | None = None) -> Schema:
    """Return the schema of a response object. The schema allows only the listed fields."""
    return {**request_object(required, optional), "additionalProperties": False}


def page(of: Schema) -> Schema:
    return response_object(
        {"value": items(of)},
        {"nextLink": {"type": ["string", "null"], "description": "URL of the next page"}},
    )


def declared_object(fields: Fields) -> Schema:
    required = {name: field for name, field in fields.items() if field.required}
    return request_object(declared_fields(required), declared_fields(fields))


def declared_fields(fields: Fields) -> dict[str, Schema]:
    return {name: TAGS if name == "tags" else _declared_field(field) for name, field in fields.items()}


def _declared_field(field: Field) -> Schema:
    schema: dict[str, Any] = {"type": _JSON_TYPES[field.type]}
    if field.fields:
        schema |= declared_object(field.fields)
    if field.length_max:
        schema["maxProperties" if field.type is dict else "maxLength"] = field.length_max
    if field.description:
        schema["description"] = field.description
    return items(schema) if field.repeated else schema


CURVES: Final = one_of("Curve of an EC key", [curve.azure_name for curve in Curve if curve is not Curve.NONE])
KEY_OPERATIONS: Final = items(
    one_of(
        "What the key may be used for", [*(operation.azure_name for operation in KeyOperation), DERIVE_KEY]
    )
)
IN_A_URL: Final = {"maxLength": limits.STORAGE_TEXT_LENGTH_MAX, "pattern": "^[ -~]*$"}
KEY_TYPES: Final = [key_type.azure_name for key_type in KeyType]
DATA_ACTION: Final = one_of("What a role allows", [PREFIX + name for name in ACTIONS_BY_NAME])
TAGS: Final = {"type": "object", "additionalProperties": text("Any text"), "maxProperties": limits.TAGS_MAX}
_AKP: Final = [found.name for found in ALGORITHMS if found.key_type is KeyType.AKP]


def algorithms(*operations: KeyOperation) -> Schema:
    names = [found.name for found in ALGORITHMS if not found.operations.isdisjoint(operations)]
    return one_of("Algorithm", names)


_ATTRIBUTES: Final = {
    "enabled": flag("Whether the version can be used"),
    "nbf": time("Not to be used before"),
    "exp": time("Not to be used after"),
}
STATE: Final = {
    "created": time("When the version was created"),
    "enabled": _ATTRIBUTES["enabled"],
    "updated": time("When the version was changed last"),
}
RECOVERY: Final = {
    "recoverableDays": number("Days for which a deleted object can be recovered"),
    "recoveryLevel": text("What happens to deleted objects"),
}
_EXPORTABLE: Final = flag("Whether the version can be released; it needs a release policy")
_NO_EXTERNAL_KEY: Final = {"type": "null", "description": "Can be set only when a key is created"}
_RELEASE_POLICY: Final = {
    "contentType": text("Content type of data", enum=[RELEASE_POLICY_CONTENT_TYPE]),
    "data": base64url("The policy, a JSON object"),
    "immutable": flag("Whether the policy can never be changed"),
}
_KEY: Final = {"attributes": ref("KeyAttributes"), "key": ref("JsonWebKey")}
_MORE_OF_KEY: Final = {"tags": TAGS, "release_policy": response_object(_RELEASE_POLICY)}
DELETION: Final = {
    "deletedDate": time("When the object was deleted"),
    "recoveryId": text("URL of the deleted object"),
    "scheduledPurgeDate": time("When it is purged"),
}
_KEY_ID: Final = text("URL of the key, and of its version where one is meant")
_JOB: Final = {
    "status": one_of("Job status", ["InProgress", "Succeeded", "Failed"]),
    "statusDetails": {"type": ["string", "null"], "description": "Why it failed"},
    "error": {
        "description": "Why it failed",
        "anyOf": [
            response_object(
                {"code": text("Reason"), "message": text("Error message"), "innererror": {"type": "null"}}
            ),
            {"type": "null"},
        ],
    },
    "startTime": time("When it began"),
    "endTime": {"type": ["integer", "null"], "description": "When it ended; seconds since 1970"},
    "jobId": text("Id of the job"),
}
_INNER_ERROR: Final = response_object({"code": text("More specific code, in a vault")})

COMPONENTS: Final[Mapping[str, Schema]] = {
    "Error": response_object(
        {
            "error": response_object(
                {"code": text("Error code"), "message": text("Error message")},
                {"innererror": {"anyOf": [_INNER_ERROR, {"type": "null"}]}},
            )
        }
    ),
    # -- keys ----------------------------------------------------------------------------
    "NewKeyAttributes": request_object(
        {},
        {
            **_ATTRIBUTES,
            "exportable": _EXPORTABLE,
            "external_key": ref("ExternalKey"),
        },
    ),
    "ImportedKeyAttributes": request_object(
        {}, {**_ATTRIBUTES, "exportable": _EXPORTABLE, "external_key": _NO_EXTERNAL_KEY}
    ),
    "ChangedKeyAttributes": request_object(
        {}, {**_ATTRIBUTES, "exportable": flag("Must be the current value"), "external_key": _NO_EXTERNAL_KEY}
    ),
    "ExternalKey": request_object(
        {"id": text("Name of the key at the external key manager", pattern=EXTERNAL_KEY_ID)}
    ),
    "NewReleasePolicy": request_object({"data": _RELEASE_POLICY["data"]}, _RELEASE_POLICY),
    "KeyAttributes": response_object(
        {**STATE, **RECOVERY, "exportable": flag("Whether it can be released")},
        {
            "exp": _ATTRIBUTES["exp"],
            "nbf": _ATTRIBUTES["nbf"],
            "key_size": number("Size of a symmetric key in bits"),
            "hsmPlatform": text("In a vault, 0 for a software key and 2 for an HSM key"),
            "external_key": ref("ExternalKey"),
            "attestation": response_object(
                {
                    "certificatePemFile": base64url("Chain of certificates, PEM"),
                    "privateKeyAttestation": base64url("Statement on the private or symmetric key"),
                    "publicKeyAttestation": base64url("Statement on the public key"),
                    "version": text("Version of the attestation format"),
                }
            ),
        },
    ),
    "JsonWebKey": response_object(
        {
            "key_ops": KEY_OPERATIONS,
            "kid": _KEY_ID,
            "kty": one_of("Key type", [name + _HSM for name in KEY_TYPES]),
        },
        {
            **{name: base64url("Public key component") for name in ("n", "e", "x", "y", "pub")},
            "crv": CURVES,
            "alg": one_of("The one algorithm of an AKP key", _AKP),
        },
    ),
    "Key": response_object(_KEY, _MORE_OF_KEY),
    "DeletedKey": response_object({**_KEY, **DELETION}, _MORE_OF_KEY),
    "KeyItem": response_object({"attributes": ref("KeyAttributes"), "kid": _KEY_ID}, {"tags": TAGS}),
    "DeletedKeyItem": response_object(
        {"attributes": ref("KeyAttributes"), "kid": _KEY_ID, **DELETION}, {"tags": TAGS}
    ),
    "RotationPolicy": response_object(
        {
            "id": text("URL of the policy"),
            "lifetimeActions": items(ref("LifetimeAction")),
            "attributes": response_object(
                {},
                {
                    "expiryTime": text("Lifetime of a new version; ISO 8601"),
                    "created": time("When the policy was created"),
                    "updated": time("When it was changed last"),
                },
            ),
        }
    ),
    "LifetimeAction": request_object(
        {
            "trigger": request_object(
                {},
                {
                    "timeAfterCreate": text("Time after creation to rotate; ISO 8601, in whole days"),
                    "timeBeforeExpiry": text("Time before expiry to rotate; ISO 8601, in whole days"),
                },
            ),
            "action": request_object({"type": text("Rotate", pattern="^[Rr][Oo][Tt][Aa][Tt][Ee]$")}),
        }
    ),
    "KeyOperationResult": response_object(
        {"alg": text("As in the request"), "kid": _KEY_ID, "value": text("The result, in base64url")},
        {
            "jws": text("Secure unwrap only: the result as a JWS"),
            "iv": base64url("Initialization vector"),
            "tag": base64url("Authentication tag"),
            "aad": base64url("Additional data, as in the request"),
        },
    ),
    "Octets": response_object({"value": base64url("The bytes")}),
    # -- roles ---------------------------------------------------------------------------
    "RoleDefinition": response_object(
        {
            "id": text("ID that role assignments refer to"),
            "name": text("GUID"),
            "type": text("Kind of resource"),
            "properties": response_object(
                {
                    "assignableScopes": items(text("Always the whole pool"), maxItems=1),
                    "description": text("Role description"),
                    "permissions": items(
                        response_object(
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
    "RoleAssignment": response_object(
        {
            "id": text("Scope and GUID"),
            "name": text("GUID"),
            "type": text("Kind of resource"),
            "properties": response_object(
                {
                    "principalId": text("The assigned principal"),
                    "roleDefinitionId": text("ID of the role definition"),
                    "scope": text(f"Where: {WHOLE_POOL}, /keys or /keys/NAME"),
                },
                {"condition": text("Restricts the role to some secrets"), "conditionVersion": text("2.0")},
            ),
        }
    ),
    "Setting": response_object(
        {"name": text("Name"), "type": text("Kind of value"), "value": one_of("Value", ["true", "false"])}
    ),
    "EkmConnection": request_object(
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
    "EkmPrivateEndpoint": response_object(
        {
            "name": text("Name"),
            "location": text("Always local"),
            "provisioningState": one_of("Provisioning state", ["Succeeded"]),
            "properties": response_object(
                {
                    "privateLinkServiceId": text("Target host"),
                    "privateLinkServiceConnectionName": text("Name of the connection"),
                }
            ),
            "privateLinkServiceConnectionState": response_object(
                {
                    "status": one_of("Approval status", ["Approved"]),
                    "description": text("Reason for the status"),
                    "actionsRequired": text("What the owner must do"),
                }
            ),
        }
    ),
    "EkmPrivateEndpointOperation": response_object(
        {
            "jobId": text("Id of the operation"),
            "privateEndpointName": text("Name of the private endpoint"),
            "operationType": one_of("Operation type", ["Create", "Delete"]),
            "status": one_of("Operation status", ["Succeeded"]),
            "statusDetails": text("The operation's last step"),
            "startTime": time("When it began"),
            "endTime": time("When it ended"),
        }
    ),
    # -- backups and the security domain --------------------------------------------------
    "Storage": request_object(
        {"storageResourceUri": text("URL of a container of Azure Blob Storage", **IN_A_URL)},
        {
            "token": text("Shared access signature; needed without useManagedIdentity", **IN_A_URL),
            "useManagedIdentity": flag("Whether to access the storage with the pool's managed identity"),
        },
    ),
    "BackupJob": response_object(
        {
            **_JOB,
            "azureStorageBlobContainerUri": {"type": ["string", "null"], "description": "URL of the backup"},
        }
    ),
    "RestoreJob": response_object(_JOB),
    "OfficerCertificate": request_object({"x5c": items(text("DER in base64"), minItems=1)}),
    "SecurityDomainStatus": response_object(
        {
            "status": one_of("Operation status", ["InProgress", "Success"]),
            "status_details": text("Status message"),
        }
    ),
}

OFFICERS: Final = items(ref("OfficerCertificate"), maxItems=OFFICERS_MAX)
