"""Places role assignments in Resource Manager's hierarchy of subscription, groups and resources.

An assignment in a vault is stored with the scope ``/vaults/NAME...``, so that it follows its vault. Any other
Resource Manager scope is stored as the resource id that the client wrote. Both forms are compared by their
``ResourceId.key``. The pool's own scopes, ``/`` and ``/keys...``, are outside this hierarchy.
"""

from __future__ import annotations

import json
from functools import lru_cache
from typing import Final

from hsm_pool import limits
from hsm_pool.common.azure.resource_ids import SUBSCRIPTION_KEY, ResourceId, contains
from hsm_pool.errors import InvalidField
from hsm_pool.partition.core.model import AzurePermissions, VaultRecord, vault_name
from hsm_pool.partition.core.state import View

RESOURCES: Final = "/subscriptions/"
VAULTS: Final = "/vaults/"
PREFIXES: Final = (RESOURCES, VAULTS)
"""The prefixes of the stored scopes at which Azure RBAC applies."""
DEFAULT_GROUP: Final = "vaults"
"""The stored group of a vault that Resource Manager did not create."""
VAULT_DEPTH: Final = 4
"""The number of pairs in the id of a vault."""


def parse(text: str, field: str = "scope") -> ResourceId:
    """Parse the id of a subscription, resource group or resource."""
    if len(text.encode()) > limits.RESOURCE_SCOPE_BYTES_MAX:
        raise InvalidField(f"{field} must have at most {limits.RESOURCE_SCOPE_BYTES_MAX} bytes", field=field)
    resource = ResourceId.parse(text, field)
    if resource.pairs[-1][0] == "providers":
        raise InvalidField(f"{field} must be a subscription, resource group or resource", field=field)
    return resource


def vault_in(resource: ResourceId) -> str:
    """Return the lowercase name of the vault that is or contains ``resource``, or ""."""
    root = ResourceId(resource.pairs[:VAULT_DEPTH])
    is_vault = len(root.pairs) == VAULT_DEPTH and root.type.lower() == "microsoft.keyvault/vaults"
    return root.name.lower() if is_vault and root.group else ""


def stored_form(resource: ResourceId) -> str:
    """Return the scope under which the assignments at ``resource`` are stored."""
    if vault := vault_in(resource):
        children = ((kind.lower(), name) for kind, name in resource.pairs[VAULT_DEPTH:])
        return VAULTS + vault + str(ResourceId(tuple(children)))
    return str(resource)


@lru_cache(maxsize=4_096)
def resource_key(scope: str) -> str:
    """Return the key of a stored scope that is a resource id."""
    return ResourceId.parse(scope).key


def key_of(view: View, scope: str) -> str:
    """Return the key of a stored scope, or "" for the pool's own scopes and those of a deleted vault."""
    if scope.startswith(RESOURCES):
        return resource_key(scope)
    vault = view.get(vault_name(scope.split("/")[2])) if scope.startswith(VAULTS) else None
    return key_in(vault, scope) if isinstance(vault, VaultRecord) and not vault.deleted else ""


def key_in(vault: VaultRecord, scope: str = "") -> str:
    """Return the key of a vault, or of a stored scope in it. It names the vault's stored group."""
    group, _ = _placement(vault.resource)
    path = scope or VAULTS + vault.name
    return f"{SUBSCRIPTION_KEY}/resourcegroups/{group}/providers/microsoft.keyvault{path}".lower()


def is_in_group(vault: VaultRecord, group: str) -> bool:
    """Return whether a vault can be addressed through a resource group.

    A vault that Resource Manager did not create is found in every group.
    """
    own, in_every_group = _placement(vault.resource)
    return in_every_group or own.lower() == group.lower()


def is_assignable(permissions: AzurePermissions, key: str) -> bool:
    """Return whether a role may be assigned at the scope with this key."""
    return any(scope == "/" or contains(resource_key(scope), key) for scope in permissions.assignable_scopes)


@lru_cache(maxsize=2 * limits.VAULTS_MAX)
def _placement(resource: str) -> tuple[str, bool]:
    """Return a vault's stored group, and whether it is found in every group.

    Releases that stored no ``name`` stored the default group when they updated such a vault.
    """
    stored = json.loads(resource or "{}")
    group = stored.get("group", DEFAULT_GROUP)
    return group, group == DEFAULT_GROUP and "name" not in stored
