"""Finds the target of a gRPC call for the audit record of its failure.

Without the target of a denied call, nobody could tell at which scope the caller needs a role.
"""

from __future__ import annotations

from collections.abc import Callable
from functools import partial
from typing import Any

from hsm_pool.partition.api import failed_targets
from hsm_pool.partition.api.grpc.injected_faults import resource_of
from hsm_pool.partition.audit.record import CheckedAccess, Operation
from hsm_pool.partition.services.pipeline import operations
from hsm_pool.partition.services.testing import fault_targets


def record_target(method: str, request: Callable[[], Any], record: Operation) -> None:
    """Record the target and data action of a failed call. ``request`` returns its parsed request."""
    failed_targets.record_target(method, partial(_target_of, method, request), record)
    is_preliminary = record.checked.actions and not record.checked.scopes
    if is_preliminary and record.name in fault_targets.OBJECT_OPERATIONS:
        rule, vault = operations.OPERATIONS[method], record.addressed_vault
        if vault or record.object_id or not rule.scoped:
            action = operations.in_vault(method, rule.actions[0]) if vault else rule.actions[0]
            record.checked = CheckedAccess((action.full_name,))


def _target_of(method: str, request: Callable[[], Any]) -> str:
    if method.endswith(failed_targets.ASSIGNMENT_CHANGES):
        return getattr(request(), "scope", "")
    if method.startswith(failed_targets.VAULT_SERVICE):
        return f"vaults/{getattr(request(), 'name', '')}"
    return resource_of(request())
