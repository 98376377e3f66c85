"""Finds the role assignments that matter for a request, and says whether each one grants it.

The result describes the current assignments. The pool alone decides what is allowed.
"""

from __future__ import annotations

from collections.abc import Iterable, Mapping
from contextlib import suppress
from dataclasses import dataclass
from functools import cached_property
from typing import Final

from hsm_pool.cli.access.role_commands import definitions
from hsm_pool.client.cloud_errors import CloudError
from hsm_pool.client.pool import Pool
from hsm_pool.common.azure import action_patterns
from hsm_pool.common.azure.resource_ids import SUBSCRIPTION_KEY, ResourceId, contains
from hsm_pool.common.guids import GUID
from hsm_pool.console.cloud import Cloud
from hsm_pool.console.permissions import Need
from hsm_pool.errors import PermissionDenied
from hsm_pool.partition.core.access import azure_roles
from hsm_pool.partition.core.access.resource_scopes import PREFIXES, RESOURCES
from hsm_pool.partition.core.access.roles import WHOLE_POOL, is_whole_pool, vault_of_scope
from hsm_pool.partition.core.model import AzurePermissions
from mhsm.roles.v1 import roles_pb2

GRANTS: Final = "Grants it"
GRANTS_CONDITIONALLY: Final = "Grants it if the condition is met"
LACKS: Final = "Lacks the permission"
ELSEWHERE: Final = "Applies to another scope"
GRANTS_IF_IN_SCOPE: Final = "Grants it if the vault is in this scope"
_GROUPS_MAX: Final = 50
"""The number of a caller's groups whose assignments are read."""


@dataclass(frozen=True, slots=True)
class Role:
    """A local role, which has only ``data_actions``, or a role of Azure RBAC."""

    name: str
    permissions: AzurePermissions
    is_custom: bool = False

    def allows(self, need: Need, scope: str) -> bool:
        """Return whether the role allows a request if it is assigned at a scope that covers the request."""
        found = self.permissions
        if scope.startswith(PREFIXES) and not need.is_in_vault:
            action = need.management_action
            return bool(action) and action_patterns.allows(found.actions, found.not_actions, action)
        return action_patterns.allows(found.data_actions, found.not_data_actions, need.action.full_name)


@dataclass(frozen=True, slots=True)
class Finding:
    """What one assignment does for a request."""

    assignment: roles_pb2.RoleAssignment
    role: Role
    result: str

    @property
    def grants(self) -> bool:
        """Whether the assignment can allow the request."""
        return self.result in {GRANTS, GRANTS_CONDITIONALLY, GRANTS_IF_IN_SCOPE}


def describe(scope: str) -> str:
    """Return a stored scope in words, such as "resource group shop"."""
    if scope.startswith(RESOURCES):
        resource = ResourceId.parse(scope)
        if resource.root:
            return f"resource {resource.name}"
        return f"resource group {resource.group}" if resource.group else "subscription"
    match scope.split("/")[1:]:
        case ["vaults", vault]:
            return f"vault {vault}"
        case ["vaults", vault, kind, name]:
            return f"{kind.removesuffix('s')} {name} in vault {vault}"
        case ["keys", name]:
            return f"key {name}"
    return "all keys" if scope == "/keys" else "whole pool"


def _covers_unknown_vault(scope: str) -> bool | None:
    """Like ``Assignments.covers``, for an audit record that names no vault, such as that of a list."""
    if not scope.startswith(RESOURCES):
        return None
    resource = ResourceId.parse(scope)
    return None if resource.group and not resource.root else resource.key == SUBSCRIPTION_KEY


class Assignments:
    """Reads roles for one page. Without Resource Manager, its custom roles and vaults' groups are unknown."""

    def __init__(self, pool: Pool, cloud: Cloud) -> None:
        self._pool, self._cloud = pool, cloud

    def role(self, role_definition_id: str) -> Role:
        """Return a role. An unknown one has its GUID as its name, and no permissions."""
        if (known := azure_roles.BUILT_IN.get(role_definition_id)) and known.azure:
            return Role(known.role_name, known.azure)
        role = self._local_roles.get(role_definition_id) or self._custom_roles.get(role_definition_id)
        return role or Role(role_definition_id, AzurePermissions())

    def group_of(self, vault: str) -> str:
        """Return the resource group of a vault, or "" if it is unknown."""
        return self._groups.get(vault.lower(), "")

    def covers(self, assigned: str, wanted: str) -> bool | None:
        """Return whether a role at one stored scope applies at another; None if the vault's group decides."""
        vault = vault_of_scope(wanted)
        if not assigned.startswith(RESOURCES):
            return (
                assigned == WHOLE_POOL
                or contains(assigned.lower(), wanted.lower())
                or (is_whole_pool(assigned) and not vault)
            )
        resource = ResourceId.parse(assigned)
        if not vault or resource.root:
            return False
        if resource.key == SUBSCRIPTION_KEY:
            return True
        return resource.group.lower() == group.lower() if (group := self.group_of(vault)) else None

    def scopes_above(self, scope: str) -> list[str]:
        """Return, in words, each scope at which a role would apply to ``scope``, narrowest first."""
        scopes = [describe(scope)]
        if vault := vault_of_scope(scope):
            group = self.group_of(vault)
            scopes += [
                f"vault {vault}",
                f"resource group {group}" if group else "its resource group",
                "subscription",
            ]
        return list(dict.fromkeys([*scopes, describe(WHOLE_POOL)]))

    def explain(self, principal: str, needs: Iterable[Need]) -> list[Finding]:
        """Return the assignments of a principal and its groups that have the scope or the permission."""
        groups: list[str] = []
        if GUID.fullmatch(principal):
            with suppress(CloudError, PermissionDenied):
                groups = self._cloud.groups_of(principal)[:_GROUPS_MAX]
        findings = []
        for holder in (principal, *groups):
            for assignment in self._pool.list_role_assignments("", holder):
                role = self.role(assignment.role_definition_id)
                results = {self._result(assignment, role, need) for need in needs}
                order = (GRANTS, GRANTS_CONDITIONALLY, GRANTS_IF_IN_SCOPE, ELSEWHERE, LACKS)
                if result := next((each for each in order if each in results), None):
                    findings.append(Finding(assignment, role, result))
        return sorted(findings, key=lambda finding: not finding.grants)

    def _result(self, assignment: roles_pb2.RoleAssignment, role: Role, need: Need) -> str | None:
        scope = assignment.scope
        wanted = need.resource_scope if scope.startswith(PREFIXES) else need.scope
        covers = self.covers(scope, wanted or WHOLE_POOL)
        if need.is_in_vault and not need.scope and scope.startswith(PREFIXES):
            covers = _covers_unknown_vault(scope)
        if not role.allows(need, scope):
            return LACKS if covers else None
        if not covers:
            return GRANTS_IF_IN_SCOPE if covers is None else ELSEWHERE
        return GRANTS_CONDITIONALLY if assignment.condition else GRANTS

    @cached_property
    def _local_roles(self) -> Mapping[str, Role]:
        return {
            role.role_definition_id: Role(
                role.role_name,
                AzurePermissions((), (), tuple(role.data_actions), tuple(role.not_data_actions)),
                role.role_type != roles_pb2.ROLE_TYPE_BUILT_IN,
            )
            for role in definitions(self._pool)
        }

    @cached_property
    def _custom_roles(self) -> Mapping[str, Role]:
        roles = {}
        with suppress(CloudError, PermissionDenied):
            for definition in self._cloud.resources(
                "providers/Microsoft.Authorization/roleDefinitions", "2022-04-01"
            ):
                blocks = definition["properties"]["permissions"]
                patterns = [
                    tuple(pattern for block in blocks for pattern in block[name])
                    for name in ("actions", "notActions", "dataActions", "notDataActions")
                ]
                roles[definition["name"]] = Role(
                    definition["properties"]["roleName"], AzurePermissions(*patterns), True
                )
        return roles

    @cached_property
    def _groups(self) -> Mapping[str, str]:
        with suppress(CloudError, PermissionDenied):
            vaults = self._cloud.resources("providers/Microsoft.KeyVault/vaults", "2026-02-01")
            return {vault["name"].lower(): ResourceId.parse(vault["id"]).group for vault in vaults}
        return {}
