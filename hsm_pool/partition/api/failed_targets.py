"""Names the target of a failed request in its audit record, even if the operation never ran."""

from __future__ import annotations

from collections.abc import Callable
from contextlib import suppress
from typing import Final

from hsm_pool.errors import RequestError
from hsm_pool.partition.audit.record import Operation, RoleChange
from hsm_pool.partition.core.access import roles
from hsm_pool.partition.services.testing import fault_injector, fault_targets
from hsm_pool.partition.services.vaults.vaults import checked_name

VAULT_SERVICE: Final = "/mhsm.vaults.v1.VaultService/"
ASSIGNMENT_CHANGES: Final = ("/CreateRoleAssignment", "/DeleteRoleAssignment")


def record_target(method: str, target: Callable[[], str], record: Operation) -> None:
    """Add the valid parts of a request's target to its record, unless the operation has already done so.

    ``target`` returns an unvalidated path: ``[vaults/{vault}/]{collection}/{name}``, ``vaults/{vault}``, or
    the scope of a role assignment.
    """
    if record.object_id or record.role:
        return
    with suppress(RequestError):
        if method.endswith(ASSIGNMENT_CHANGES):
            record.role = RoleChange(scope=roles.parse_scope(target()))
        elif record.name in fault_targets.OBJECT_OPERATIONS or method.startswith(VAULT_SERVICE):
            vault, collection, name = fault_injector.split(target())
            record.addressed_vault = vault and checked_name(vault)
            record.object_id = fault_injector.object_id(vault, collection, name)
