"""Parses and builds the JSON of Azure RBAC's role definitions."""

from __future__ import annotations

from typing import Any

from hsm_pool import limits
from hsm_pool.common.azure.resource_ids import ResourceId
from hsm_pool.common.json_fields import JsonFields
from hsm_pool.partition.api.rest.resource_documents import AUTHORIZATION
from hsm_pool.partition.audit.record import timestamp
from hsm_pool.partition.core.access import resource_scopes
from hsm_pool.partition.core.model import AzurePermissions, RoleDefinitionRecord
from hsm_pool.partition.services.pipeline import values


def parse(guid: str, properties: JsonFields) -> RoleDefinitionRecord:
    """Return the custom role that a request defines."""
    blocks = properties.objects("permissions")
    if len(blocks) > 1:
        raise properties.field_error("must have at most one element", "permissions")
    block = blocks[0] if blocks else JsonFields({})
    patterns = (
        _patterns(block, "actions"),
        _patterns(block, "notActions"),
        _patterns(block, "dataActions"),
        _patterns(block, "notDataActions"),
    )
    given = properties.strings("assignableScopes") or ()
    scopes = tuple(str(resource_scopes.parse(scope, "assignableScopes")) for scope in given)
    if not scopes:
        raise properties.field_error("must have at least one scope", "assignableScopes")
    maximum = limits.AZURE_ROLE_BYTES_MAX
    if sum(len(text.encode()) + 4 for texts in (*patterns, scopes) for text in texts) > maximum:
        raise properties.field_error(f"and assignableScopes must not exceed {maximum} bytes", "permissions")
    description, maximum = properties.string("description"), limits.ROLE_DESCRIPTION_LENGTH_MAX
    if len(description) > maximum:
        raise properties.field_error(f"must have at most {maximum} characters", "description")
    return RoleDefinitionRecord(
        values.guid(guid, "role_definition_id"),
        values.text(properties.string("roleName"), "roleName", 1, limits.ROLE_NAME_LENGTH_MAX),
        description,
        (),
        (),
        AzurePermissions(*patterns, scopes),
    )


def _patterns(block: JsonFields, name: str) -> tuple[str, ...]:
    """Reject what cannot be an action: in ``notActions``, it would exclude nothing.

    Surrounding spaces are removed, because the custom role in Microsoft's Key Vault RBAC guide has one.
    """
    patterns = tuple(pattern.strip(" ") for pattern in block.strings(name) or ())
    for pattern in patterns:
        is_word = pattern.isascii() and pattern.isprintable() and " " not in pattern
        if not is_word or {"/", "*"}.isdisjoint(pattern):
            raise block.field_error("must contain actions such as Microsoft.KeyVault/vaults/read", name)
    return patterns


def definition_id(scope: ResourceId, guid: str) -> str:
    """Return the id of a role definition. It starts with the subscription, unless ``scope`` is the tenant."""
    return f"{ResourceId(scope.pairs[:1])}{AUTHORIZATION}/roleDefinitions/{guid}"


def role_type(permissions: AzurePermissions) -> str:
    """Return Azure's name for the kind of role. Only built-in roles are assignable at the root."""
    return "BuiltInRole" if "/" in permissions.assignable_scopes else "CustomRole"


def document(scope: ResourceId, role: RoleDefinitionRecord) -> dict[str, Any]:
    assert role.azure
    times = {"createdOn": timestamp(role.created_ms), "updatedOn": timestamp(role.updated_ms)}
    return {
        "id": definition_id(scope, role.role_definition_id),
        "name": role.role_definition_id,
        "type": "Microsoft.Authorization/roleDefinitions",
        "properties": {
            "roleName": role.role_name,
            "type": role_type(role.azure),
            "description": role.description,
            "assignableScopes": list(role.azure.assignable_scopes),
            "permissions": [permission_fields(role.azure)],
            **(times if role.created_ms else {}),
        },
    }


def permission_fields(permissions: AzurePermissions) -> dict[str, list[str]]:
    return {
        "actions": list(permissions.actions),
        "notActions": list(permissions.not_actions),
        "dataActions": list(permissions.data_actions),
        "notDataActions": list(permissions.not_data_actions),
    }
