"""Explains a permission error by naming the missing data action and a built-in role that would grant it."""

from __future__ import annotations

import re
from collections.abc import Mapping
from dataclasses import dataclass
from typing import Final

from hsm_pool.client.command_lines import Placeholder
from hsm_pool.common.audit.audit_record import AuditRecord
from hsm_pool.partition.core.access.roles import (
    BUILT_IN_ROLES,
    WHOLE_POOL,
    Action,
    DataAction,
    vault_of_scope,
)
from hsm_pool.partition.core.access.vault_access import VAULT_ROLES, VaultAction
from hsm_pool.partition.services.pipeline import operations

_ACTIONS: Final[Mapping[str, Action]] = {action.full_name: action for action in (*DataAction, *VaultAction)}
_MANAGEMENT_ACTIONS: Final = {
    operation: f"Microsoft.KeyVault/vaults/{verb}"
    for operation, verb in {
        "VaultGet": "read",
        "VaultPut": "write",
        "VaultPatch": "write",
        "VaultDelete": "delete",
    }.items()
}
_KEY_URI: Final = re.compile(r"https://[^/]+/(?:deleted)?keys/([0-9A-Za-z-]+)", re.IGNORECASE)
"""The record of a REST request that was denied before it was parsed has the key only in its URI."""
_RULES: Final = {rule.audit_name: rule for rule in operations.OPERATIONS.values() if rule.actions}


@dataclass(frozen=True, slots=True)
class Need:
    action: Action
    scope: str
    """Empty if the audit record does not say which vault or object the request was for."""
    management_action: str = ""
    """The action on ``vault`` that suffices instead, for a request to Resource Manager."""
    vault: str = ""

    @property
    def is_in_vault(self) -> bool:
        """Whether the request is for a vault's keys, secrets or certificates."""
        return isinstance(self.action, VaultAction)

    @property
    def resource_scope(self) -> str:
        """The scope that a role of Azure RBAC must cover."""
        return f"/vaults/{self.vault}" if self.vault else self.scope


@dataclass(frozen=True, slots=True)
class Grant:
    """A role assignment that would allow a denied request."""

    principal: str
    action: str
    role: str
    scope: str
    """Empty if it is unknown. The user must then enter one, because a wider scope would grant too much."""

    @property
    def vault(self) -> str:
        """The name of the vault that the assignment's scope is in, or "" if the scope is not in a vault."""
        return vault_of_scope(self.scope)

    @property
    def words(self) -> tuple[str, ...]:
        options = (
            "--role",
            self.role,
            "--assignee",
            self.principal,
            "--scope",
            self.scope or Placeholder("SCOPE"),
        )
        return ("mhsm", "role", "assignment", "create", *options)


def for_error(metadata: Mapping[str, str], principal: str, vault: str, scope: str = "") -> list[Grant]:
    """Return the role assignments that would allow a request for which the console got PermissionDenied.

    ``metadata`` is the error's metadata. ``vault`` is the request's vault, or "" for the Managed HSM.
    ``scope`` is that of its object, if it has one.
    """
    action = _ACTIONS.get(metadata.get("action", "").partition(" or ")[0])
    if action is None or "address" in metadata:  # only firewalls name it
        return []
    if vault:
        action = operations.in_vault("", action)
    widest = f"/vaults/{vault}" if vault and isinstance(action, VaultAction) else WHOLE_POOL
    return _grants(principal, action, metadata.get("scope", scope or widest))


def for_record(record: AuditRecord, principal: str) -> list[Grant]:
    """Return the role assignments that would have allowed the denied request in an audit record."""
    if not record.is_denial:
        return []
    return [grant for need in needs_of(record) for grant in _grants(principal, need.action, need.scope)]


def needs_of(record: AuditRecord) -> list[Need]:
    """Return what the request in an audit record needed.

    The record of a denied stream or batch names neither a vault nor an object. It could have been meant for
    the Managed HSM or for a vault, so one need is returned for each case.
    """
    rule = _RULES.get(record.operation)
    if rule is None or record.denied_by_firewall:  # no role would have helped
        return []
    action = rule.actions[0]
    in_vault = operations.in_vault(rule.method, action)
    name = record.object_id
    if "/" in name:
        return [Need(in_vault, f"/vaults/{name}")]
    if not record.vault and (addressed := _KEY_URI.match(record.uri)):
        name = name or addressed[1]
    if name and rule.scoped:
        return [Need(action, f"/keys/{name}")]
    if record.vault and isinstance(in_vault, VaultAction):
        return [Need(in_vault, f"/vaults/{record.vault}")]
    if record.vault and rule.audit_name in _MANAGEMENT_ACTIONS:
        return [Need(action, WHOLE_POOL, _MANAGEMENT_ACTIONS[rule.audit_name], record.vault)]
    if record.role_scope:
        return [Need(action, record.role_scope)]
    is_for_hsm = bool(record.uri) or list(record.checked_actions) == [action.full_name]
    return [
        Need(each, "" if rule.scoped or isinstance(each, VaultAction) else WHOLE_POOL)
        for each in dict.fromkeys((action, action if is_for_hsm else in_vault))
    ]


def _grants(principal: str, action: Action, scope: str) -> list[Grant]:
    """Return an assignment of the least privileged built-in role that has the data action, if any."""
    candidates = [
        (sum("/read" not in each.value for each in role.data_actions), len(role.data_actions), role.role_name)
        for roles in (BUILT_IN_ROLES, VAULT_ROLES)
        for role in roles.values()
        if action in role.data_actions
    ]
    return [Grant(principal, action.full_name, min(candidates)[2], scope)] if candidates else []
