"""Request schemas of the REST routes; see :mod:`hsm_pool.common.azure.request_schema`."""

from __future__ import annotations

from typing import Final

from hsm_pool import limits
from hsm_pool.common.azure.request_schema import Fields, Schema, Unsupported, schema_of
from hsm_pool.partition.api.rest import object_fields
from hsm_pool.partition.core.certificates import certificate_policy_fields

_READ_ONLY: Final = ("id", "name", "type")

# -- keys and secrets ------------------------------------------------------------------------

RELEASE_POLICY: Final = Schema("contentType", "immutable", "data")
_NEW_KEY_ATTRIBUTES: Final = Schema(*object_fields.VALIDITY, "exportable", external_key=Schema("id"))

CREATE_KEY: Final = Schema(
    *("kty", "key_size", "public_exponent", "crv", "alg", "key_ops", "Hsm", "tags"),
    attributes=_NEW_KEY_ATTRIBUTES,
    release_policy=RELEASE_POLICY,
)
IMPORT_KEY: Final = Schema(
    *("Hsm", "tags"),
    key=Schema("kty", "crv", "key_size", "key_ops", "key_hsm"),
    attributes=_NEW_KEY_ATTRIBUTES,
    release_policy=RELEASE_POLICY,
)
UPDATE_KEY: Final = Schema(
    *("key_ops", "tags"),
    # Clients may send back the attributes that they read; key_size is a read-only one.
    attributes=Schema(*object_fields.VALIDITY, "exportable", "external_key", "key_size"),
    release_policy=RELEASE_POLICY,
)
ROTATION_POLICY: Final = Schema(
    attributes=Schema("expiryTime"),
    lifetimeActions=Schema(trigger=Schema("timeAfterCreate", "timeBeforeExpiry"), action=Schema("type")),
)
RELEASE_KEY: Final = Schema("target", "nonce", "enc")
ENCRYPTION: Final = Schema("alg", "value", "iv", "aad", "tag")
SECRET: Final = schema_of(object_fields.SET_SECRET)

# -- certificates ----------------------------------------------------------------------------

_POLICY_VALUES_MAX: Final = 12_000
"""Enough JSON values for a certificate policy in which every list has its maximum length."""


def _policy_schema(fields: Fields) -> Schema:
    """Return a schema that also rejects the camelCase and Azure CLI spellings of the names in ``fields``."""
    spellings = {name.replace("_", ""): name for name in fields if "_" in name}
    spellings |= {other: name for other, name in certificate_policy_fields.AZ_NAMES.items() if name in fields}
    rules: dict[str, Schema | Unsupported] = {
        other: Unsupported(f"the REST API calls this field {name}") for other, name in spellings.items()
    }
    rules |= {name: _policy_schema(field.fields) for name, field in fields.items() if field.fields}
    return schema_of(fields, _POLICY_VALUES_MAX, **rules)


CERTIFICATE_POLICY: Final = _policy_schema(certificate_policy_fields.POLICY)
CERTIFICATE: Final = schema_of(
    object_fields.IMPORT_CERTIFICATE, _POLICY_VALUES_MAX, policy=CERTIFICATE_POLICY
)
"""The schema of create, import and update requests."""
MERGE_CERTIFICATE: Final = schema_of(
    object_fields.MERGE_CERTIFICATE, policy=Unsupported("a merge uses the stored policy; update it first")
)
# An issuer's account and organization restrict nothing, so their content is not inspected.
ISSUER: Final = Schema(*object_fields.ISSUER.keys() - {"attributes"}, attributes=Schema("enabled"))

# -- roles -----------------------------------------------------------------------------------

_CONDITION: Final = Unsupported(
    "only role assignments can have a condition, and the role would apply without it"
)

ROLE_ASSIGNMENT: Final = Schema(
    *_READ_ONLY,
    properties=Schema(
        *("roleDefinitionId", "principalId", "principalType", "description", "scope"),
        *("condition", "conditionVersion"),
        delegatedManagedIdentityResourceId=Unsupported("delegation to another tenant is not supported"),
    ),
)
ROLE_DEFINITION: Final = Schema(
    *_READ_ONLY,
    properties=Schema(
        *("roleName", "description", "assignableScopes"),
        permissions=Schema("actions", "notActions", "dataActions", "notDataActions", condition=_CONDITION),
    ),
)

# -- vaults ----------------------------------------------------------------------------------

_ACCESS_POLICY: Final = Schema(
    *("tenantId", "objectId"),
    applicationId=Unsupported(
        "compound identities are not supported, and the principal would have access without the application"
    ),
    permissions=Schema("keys", "secrets", "certificates", "storage"),
)
_TOKEN_BINDING: Final = "token binding is not supported, and bearer tokens would still be accepted"  # noqa: S105

ACCESS_POLICIES: Final = Schema(
    *_READ_ONLY,
    values_max=limits.REST_VAULT_BODY_VALUES_MAX,
    properties=Schema(accessPolicies=_ACCESS_POLICY),
)
VAULT: Final = Schema(
    *(*_READ_ONLY, "location", "tags"),
    values_max=limits.REST_VAULT_BODY_VALUES_MAX,
    properties=Schema(
        *("tenantId", "createMode", "enableRbacAuthorization", "publicNetworkAccess"),
        *("enablePurgeProtection", "softDeleteRetentionInDays", "privateEndpointConnections"),
        *("enabledForDeployment", "enabledForDiskEncryption", "enabledForTemplateDeployment"),
        "enableCrossTenantAccessProtection",
        protectionKeysWrappingKey=Unsupported(
            "wrapping is not supported, and the vault would stay available without the Managed HSM's key"
        ),
        sku=Schema("family", "name"),
        accessPolicies=_ACCESS_POLICY,
        networkAcls=Schema("bypass", "defaultAction", "virtualNetworkRules", ipRules=Schema("value")),
        tokenBindingParameters=Schema(
            mode=Unsupported(_TOKEN_BINDING, "NotEnforced"),
            minimumTokenBindingStrength=Unsupported(_TOKEN_BINDING, "NoValidation"),
        ),
    ),
)

# -- the Managed HSM -------------------------------------------------------------------------

SECURITY_DOMAIN_DOWNLOAD: Final = Schema("certificates", "required")
EKM_CONNECTION: Final = Schema(
    "host", "path_prefix", "server_ca_certificates", "server_subject_common_name", "connectivity_mode"
)
