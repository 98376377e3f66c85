"""User-assigned managed identities and their federated credentials.

Sources: the Managed Service Identity API; Microsoft Entra, "Important considerations and restrictions for
federated identity credentials".
"""

from __future__ import annotations

import re
from collections.abc import Sequence
from dataclasses import replace
from typing import Final

from hsm_pool import limits
from hsm_pool.cloud.documents import Document, DocumentStore
from hsm_pool.cloud.messages import ApiError
from hsm_pool.cloud.resource_manager.fields import location_of
from hsm_pool.cloud.resource_manager.provider import ArmCall, ResourceType
from hsm_pool.cloud.resource_manager.stored import StoredResources
from hsm_pool.common.azure.directory_ids import new_application_id, new_id
from hsm_pool.common.azure.request_schema import Schema, Unsupported
from hsm_pool.common.azure.resource_ids import GROUP_TYPE
from hsm_pool.common.json_fields import JsonFields

TYPE: Final = "Microsoft.ManagedIdentity/userAssignedIdentities"
_CREDENTIAL_TYPE: Final = f"{TYPE}/federatedIdentityCredentials"
_IDENTITY_SCHEMA: Final = Schema(
    *("location", "tags"),
    properties=Schema(
        isolationScope=Unsupported("regional isolation is not simulated", "None"),
        assignmentRestrictions=Schema(providers=Unsupported("assignment restrictions are not simulated")),
    ),
)
_CREDENTIAL_SCHEMA: Final = Schema(
    properties=Schema(
        *("issuer", "subject", "audiences"),
        claimsMatchingExpression=Unsupported("only an exact subject can be matched"),
    )
)
_NAME: Final = re.compile(r"[A-Za-z0-9][A-Za-z0-9_-]{2,127}")
_IDENTITY_NAME_LENGTH_MAX: Final = 128
_CREDENTIAL_NAME_LENGTH_MAX: Final = 120
_CLAIM_LENGTH_MAX: Final = 600


class Identities:
    """Validates and stores the resources. The directory finds them by their aliases at sign-in."""

    def __init__(self, tenant_id: str, documents: DocumentStore) -> None:
        self._tenant_id = tenant_id
        self._documents = documents

    def types(self) -> Sequence[ResourceType]:
        """Return the identity type and its child type, which Azure does not let callers patch."""
        identities = StoredResources(self._documents, self._build_identity, _IDENTITY_SCHEMA, aliases)
        credentials = StoredResources(self._documents, self._build_credential, _CREDENTIAL_SCHEMA)
        return [identities.type(TYPE), replace(credentials.type(_CREDENTIAL_TYPE), patch=None)]

    def _build_identity(self, call: ArmCall, body: JsonFields, stored: Document | None) -> Document:
        _check_name(call, _IDENTITY_NAME_LENGTH_MAX)
        if call.id.parent.type != GROUP_TYPE:
            raise ApiError(400, "BadRequest", "A user-assigned identity must be in a resource group.")
        properties = stored["properties"] if stored else new_principal(self._tenant_id)
        return {"location": location_of(body), "properties": properties}

    def _build_credential(self, call: ArmCall, body: JsonFields, stored: Document | None) -> Document:
        _check_name(call, _CREDENTIAL_NAME_LENGTH_MAX)
        properties = body.nested("properties")
        claims = {name: _required_claim(properties, name) for name in ("issuer", "subject")}
        audiences = properties.bounded_strings("audiences", _CLAIM_LENGTH_MAX) or ()
        if len(audiences) != 1:
            raise properties.field_error("must have exactly one audience", "audiences")
        others = [
            other for other in self._documents.below(call.id.parent.key, _CREDENTIAL_TYPE) if other != stored
        ]
        if any(claims.items() <= other["properties"].items() for other in others):
            raise ApiError(400, "BadRequest", "The identity has a credential with this issuer and subject.")
        if len(others) >= limits.FEDERATED_CREDENTIALS_MAX:
            message = (
                f"An identity can have at most {limits.FEDERATED_CREDENTIALS_MAX} federated credentials."
            )
            raise ApiError(400, "BadRequest", message)
        return {"properties": {**claims, "audiences": list(audiences)}}


def new_principal(tenant_id: str) -> Document:
    """Return the ``properties`` of a new managed identity. As in Azure, its two ids differ."""
    return {"tenantId": tenant_id, "principalId": new_id(), "clientId": new_application_id()}


def aliases(identity: Document) -> list[str]:
    """Return the aliases by which the directory finds a managed identity."""
    properties = identity["properties"]
    return [f"principal:{properties['principalId']}", f"client:{properties['clientId']}"]


def _check_name(call: ArmCall, length_max: int) -> None:
    if not _NAME.fullmatch(call.id.name) or len(call.id.name) > length_max:
        rule = f"3 to {length_max} letters, digits, hyphens and underscores, starting with a letter or digit"
        raise ApiError(400, "BadRequest", f"The name must have {rule}.")


def _required_claim(properties: JsonFields, name: str) -> str:
    value = properties.bounded_string(name, _CLAIM_LENGTH_MAX)
    if not value:
        raise properties.field_error("must not be empty", name)
    return value
