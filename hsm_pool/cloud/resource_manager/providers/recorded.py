"""Stores resources of the types that are not simulated, so that a whole template can be deployed.

A recorded resource has no effect. A type whose purpose is to restrict access is therefore rejected.
"""

from __future__ import annotations

import re
from typing import Any, Final

from hsm_pool.cloud.documents import Document, DocumentStore
from hsm_pool.cloud.messages import ApiError
from hsm_pool.cloud.resource_manager.provider import Call, ResourceType
from hsm_pool.cloud.resource_manager.providers.subscription import REGISTER
from hsm_pool.cloud.resource_manager.stored import StoredResources
from hsm_pool.common.json_fields import JsonFields
from hsm_pool.common.resource_ids import SUBSCRIPTION_TYPE, ResourceId

_NAMESPACE: Final = re.compile(r"[A-Za-z0-9]{1,64}(\.[A-Za-z0-9]{1,64}){1,3}")
_SIMULATED_NAMESPACES: Final = (
    "microsoft.keyvault/",
    "microsoft.managedidentity/",
    "microsoft.resources/",
    "microsoft.authorization/",
)
"""Callers expect an effect from every type in these namespaces."""
_RESTRICTING_TYPES: Final = (
    "microsoft.authorization/policy",
    "microsoft.authorization/denyassignments",
    "microsoft.blueprint/",
    "microsoft.network/networksecurityperimeters",
    "microsoft.resources/deploymentstacks",
)
_SECRET_FIELDS: Final = ("password", "secret", "connectionstring", "accesskey", "accountkey")


class RecordedTypes:
    """The handlers for every type that has no provider."""

    def __init__(self, documents: DocumentStore) -> None:
        self._resources = StoredResources(documents, _record, None, render=_without_secrets)

    def type_of(self, target: ResourceId) -> ResourceType:
        """Return the handlers for the type of ``target``.

        Raises:
            ApiError: The type cannot be recorded.
        """
        name = target.type.lower()
        if target.parent.type == SUBSCRIPTION_TYPE and name.partition("/")[2] == REGISTER.name:
            return REGISTER
        if name.startswith(_RESTRICTING_TYPES):
            message = f"{target.type} is not simulated. It restricts access, so it cannot just be recorded."
            raise ApiError(400, "InvalidResourceType", message)
        is_valid = target.subscription and _NAMESPACE.fullmatch(name.partition("/")[0])
        if not is_valid or name.startswith(_SIMULATED_NAMESPACES):
            raise ApiError(404, "InvalidResourceType", f"The resource type '{target.type}' is not simulated.")
        return self._resources.type(target.type)


def _record(_: Call, body: JsonFields, __: Document | None) -> Document:
    return {**body.value, "properties": {**body.nested("properties").value, "provisioningState": "Succeeded"}}


def _without_secrets(value: Any) -> Any:
    """Remove the string fields that Azure accepts but never returns, such as passwords."""
    if isinstance(value, list):
        return [_without_secrets(item) for item in value]
    if not isinstance(value, dict):
        return value
    return {
        name: item if name == "tags" else _without_secrets(item)
        for name, item in value.items()
        if not (isinstance(item, str) and name.lower().endswith(_SECRET_FIELDS))
    }
