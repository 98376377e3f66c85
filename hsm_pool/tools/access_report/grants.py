"""Decides which grants were used, and which built-in roles would be enough."""

from __future__ import annotations

from collections.abc import Iterable, Mapping
from dataclasses import dataclass
from functools import lru_cache
from itertools import combinations
from typing import Final

from hsm_pool.common.azure.resource_ids import ResourceId, contains
from hsm_pool.partition.core.access import conditions, roles, vault_access
from hsm_pool.partition.core.access.resource_scopes import RESOURCES
from hsm_pool.partition.core.access.vault_access import VAULT_ROLES, VaultAction
from hsm_pool.tools.access_report.usage import ANY_OBJECT, MANAGED_HSM, VAULT, Activity, Need, Resource


@dataclass(frozen=True, slots=True)
class Role:
    name: str
    actions: frozenset[str]
    """The full names of its data actions."""


BUILT_IN: Final = {
    guid: Role(role.role_name, frozenset(action.full_name for action in role.data_actions))
    for table in (roles.BUILT_IN_ROLES, VAULT_ROLES)
    for guid, role in table.items()
}


@dataclass(frozen=True, slots=True)
class Vault:
    resource_group: str = ""
    """Empty if it is unknown."""
    uses_access_policies: bool = False


@dataclass(frozen=True, slots=True)
class Grant:
    """A role assignment, or one permission of an access policy."""

    role: Role
    """For an access policy, the role's name is the permission."""
    scope: str
    hsm: str = ""
    """The Managed HSM, for one of its local roles."""
    condition: str = ""
    is_access_policy: bool = False

    def was_used(self, activities: Mapping[Resource, Activity], vaults: Mapping[str, Vault]) -> bool:
        """Return whether this grant allows any of the authorized requests, even if another grant does too."""
        return any(
            self._allows(need, resource, scope)
            for resource, activity in activities.items()
            if self._applies_in(resource, vaults.get(resource.name, Vault()))
            for need, scopes in activity.scopes.items()
            if need.action in self.role.actions
            for scope in scopes
        )

    def _applies_in(self, resource: Resource, vault: Vault) -> bool:
        if resource.type != VAULT:
            return resource == (MANAGED_HSM, self.hsm)
        if vault.uses_access_policies != self.is_access_policy:
            return False
        if not self.scope.startswith(RESOURCES):
            return self.scope == roles.WHOLE_POOL or roles.vault_of_scope(self.scope) == resource.name
        assigned = ResourceId.parse(self.scope)
        is_in_group = not assigned.group or vault.resource_group.lower() in {"", assigned.group.lower()}
        return is_in_group and not assigned.root

    def _allows(self, need: Need, resource: Resource, scope: str) -> bool:
        if self.is_access_policy:
            return _vault_action(need) in vault_access.allowed_by((self.role.name,), listing=need.listing)
        if scope == ANY_OBJECT:
            return True
        if self.condition:
            secret = scope.partition(f"{roles.vault_scope(resource.name)}/secrets/")[2]
            if not conditions.evaluate(self.condition, _vault_action(need), resource.name, secret):
                return False
        is_inherited = roles.is_whole_pool(self.scope) or self.scope.startswith(RESOURCES)
        return is_inherited or contains(self.scope.lower(), scope.lower())


def _vault_action(need: Need) -> VaultAction:
    return VaultAction(need.action.removeprefix(vault_access.PREFIX))


@lru_cache(maxsize=1_024)
def narrowest_roles(actions: frozenset[str]) -> tuple[str, ...]:
    """Return the GUIDs of the built-in roles that cover ``actions`` and allow the least else.

    Reading metadata counts less than any other action, so ``keys/read`` gets a reader's role instead of a
    smaller one that can unwrap keys. There are at most ten candidates, so all combinations are compared.
    """
    candidates = [guid for guid, role in BUILT_IN.items() if role.actions & actions]

    def cost(guids: Iterable[str]) -> tuple[int, int, int]:
        allowed = {action for guid in guids for action in BUILT_IN[guid].actions}
        return len(actions - allowed), sum("/read" not in action for action in allowed), len(allowed)

    choices = (guids for size in range(len(candidates) + 1) for guids in combinations(candidates, size))
    return tuple(sorted(min(choices, key=cost), key=lambda guid: BUILT_IN[guid].name))
