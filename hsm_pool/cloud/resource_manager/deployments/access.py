"""Keeps placeholders from granting access or opening a firewall.

A grant that depends on a placeholder is omitted, and a setting that does gets its most restrictive value.
A policy has no such value, so its deployment fails.
"""

from __future__ import annotations

import json
from typing import Any, Final

from hsm_pool.cloud.documents import Document
from hsm_pool.cloud.messages import ApiError
from hsm_pool.cloud.templates.placeholders import Origins, derive, guess_as, merge, origins_of
from hsm_pool.cloud.templates.resources import Resource
from hsm_pool.cloud.templates.values import Placeholder
from hsm_pool.common.azure.arm_json import field_at

_GRANTS: Final[dict[str, tuple[str, ...]]] = {
    "microsoft.authorization/roleassignments": ("principalId", "roleDefinitionId", "scope", "condition"),
    "microsoft.authorization/roledefinitions": ("permissions", "assignableScopes"),
    "microsoft.managedidentity/userassignedidentities/federatedidentitycredentials": (
        "issuer",
        "subject",
        "audiences",
    ),
    "microsoft.network/privateendpoints": ("privateLinkServiceConnections", "subnet"),
    "microsoft.keyvault/vaults/accesspolicies": (),
}
"""The types whose purpose is to grant access, with the properties that decide what they grant."""
_FIREWALL: Final[Document] = {
    "publicNetworkAccess": "Disabled",
    "networkAcls": {"defaultAction": "Deny", "bypass": "None", "ipRules": [], "virtualNetworkRules": []},
}
_RESTRICTIVE: Final[dict[str, Document]] = {
    "microsoft.keyvault/vaults": {
        **_FIREWALL,
        "accessPolicies": [],
        "enableRbacAuthorization": False,
        "enabledForDeployment": False,
        "enabledForDiskEncryption": False,
        "enabledForTemplateDeployment": False,
    },
    "microsoft.keyvault/vaults/accesspolicies": {"accessPolicies": []},
    "microsoft.keyvault/managedhsms": {**_FIREWALL, "initialAdminObjectIds": []},
    "microsoft.storage/storageaccounts": {
        **_FIREWALL,
        "allowSharedKeyAccess": False,
        "allowBlobPublicAccess": False,
        "immutableStorageWithVersioning": {"immutabilityPolicy": {"state": "Unlocked"}},
    },
}
"""The most restrictive value of each property that controls access. An array keeps its known items."""
_KEYS: Final = ("microsoft.keyvault/vaults/keys", "microsoft.keyvault/managedhsms/keys")
_POLICIES: Final[dict[str, tuple[str, ...]]] = {
    "microsoft.authorization/policyassignments": (
        "policyDefinitionId",
        "parameters",
        "notScopes",
        "enforcementMode",
        "overrides",
        "resourceSelectors",
    ),
    "microsoft.authorization/policysetdefinitions": ("policyDefinitions", "parameters"),
}
"""The properties that decide what a policy denies."""

Change = tuple[str, Origins]
"""A sentence that says what was changed, and the placeholders that caused it."""


def controlling_properties(kind: str) -> tuple[str, ...]:
    """Return the properties that decide who has access, for a lowercase resource type."""
    return (*_GRANTS.get(kind, ()), *_RESTRICTIVE.get(kind, ()))


def blocking_origins(resource: Resource, body: Document) -> Origins:
    """Return the placeholders because of which a grant must not be deployed at all."""
    return _deciding_origins(resource, body, _GRANTS)


def check_policy(resource: Resource, body: Document) -> None:
    """Raise ApiError if a placeholder would decide what a policy denies."""
    if origins := _deciding_origins(resource, body, _POLICIES):
        message = f"A policy must not depend on a value that only Azure can compute: {', '.join(origins)}."
        raise ApiError(400, "PlaceholderInPolicy", message)


def _deciding_origins(resource: Resource, body: Document, types: dict[str, tuple[str, ...]]) -> Origins:
    names = types.get(resource.id.type.lower())
    if names is None:
        return ()
    properties = field_at(body, "properties")
    deciding = [field_at(properties, name) for name in names] if isinstance(properties, dict) else properties
    return merge(origins_of(deciding), resource.condition_origins, resource.scope_origins)


def restrict(resource: Resource, body: Document) -> tuple[Document, list[Change]]:
    """Return a request in which no placeholder controls access, and the changes that this needed."""
    changes: list[Change] = []
    if restrictive := _RESTRICTIVE.get(resource.id.type.lower()):
        # The request might not be sent on Azure, or be sent to another resource.
        properties = derive(
            field_at(body, "properties"), merge(resource.condition_origins, resource.id_origins)
        )
        if isinstance(properties, dict) and (
            mode := origins_of(field_at(properties, "enableRbacAuthorization"))
        ):
            # Either mode could grant access that the other does not.
            properties = _with(properties, "accessPolicies", derive([], mode))
        if origins_of(properties):
            body = _with(body, "properties", _restrict(properties, restrictive, "properties", changes))
    if resource.id.type.lower() in _KEYS:
        body = _restrict_release(body, changes)
    identity = field_at(body, "identity")
    fields = guess_as(identity, "object")
    if (
        isinstance(fields, dict)
        and field_at(fields, "userAssignedIdentities")
        and (origins := origins_of(identity))
    ):
        has_own = "systemassigned" in guess_as(derive(field_at(fields, "type"), origins), "string").lower()
        body = _with(body, "identity", {"type": "SystemAssigned" if has_own else "None"})
        changes.append(("identity.userAssignedIdentities was omitted", origins))
    return body, changes


def _restrict_release(key: Document, changes: list[Change]) -> Document:
    """Return a key that is not exportable if a placeholder would decide who can release it."""
    properties = field_at(key, "properties")
    fields = guess_as(properties, "object")
    attributes, policy = field_at(fields, "attributes"), field_at(fields, "release_policy")
    if guess_as(policy, "any") is None:
        return key
    enclosing = [value for value in (properties, attributes) if isinstance(value, Placeholder)]
    origins = origins_of([*enclosing, policy, field_at(attributes, "exportable")])
    if not origins:
        return key
    changes.append(("properties.release_policy was omitted, and the key is not exportable", origins))
    attributes = _with(guess_as(derive(attributes, origins), "object"), "exportable", False)
    return _with(key, "properties", _with(_with(fields, "attributes", attributes), "release_policy", None))


def _restrict(value: Any, restrictive: Any, path: str, changes: list[Change]) -> Any:
    if isinstance(restrictive, dict):
        if isinstance(value, Placeholder):
            changes.append((f"Each access setting in {path} got its most restrictive value", value.origins))
            fields = {name: derive(item, value.origins) for name, item in guess_as(value, "object").items()}
            for name, item in restrictive.items():
                fields = _with(fields, name, item)
            return fields
        for name, inner in restrictive.items():
            if origins_of(item := field_at(value, name)):
                value = _with(value, name, _restrict(item, inner, f"{path}.{name}", changes))
        return value
    if not isinstance(restrictive, list):
        changes.append((f"{path} was set to {json.dumps(restrictive)}", origins_of(value)))
        return restrictive
    items = value if isinstance(value, list) else []
    if isinstance(value, Placeholder):
        items = value.known_items
        changes.append((f"{path}[{len(items)}] and any later items were omitted", value.origins))
    causes = list(map(origins_of, items))
    changes += [(f"{path}[{index}] was omitted", origins) for index, origins in enumerate(causes) if origins]
    return [item for item, origins in zip(items, causes, strict=True) if not origins]


def _with(fields: Document, name: str, value: Any) -> Document:
    return {key: item for key, item in fields.items() if key.lower() != name.lower()} | {name: value}
