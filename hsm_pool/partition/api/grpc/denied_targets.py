"""Adds the target of a call to its audit record if the role check has denied the call before parsing it.

Without the target, nobody could tell at which scope the caller needs a role.
"""

from __future__ import annotations

from collections.abc import Callable
from contextlib import suppress
from typing import Any

from hsm_pool.errors import RequestError
from hsm_pool.partition.api.grpc.injected_faults import resource_of
from hsm_pool.partition.api.grpc.requests import parse_request
from hsm_pool.partition.audit.record import CheckedAccess
from hsm_pool.partition.services.pipeline import operations
from hsm_pool.partition.services.pipeline.call import Call
from hsm_pool.partition.services.testing import fault_injector, fault_targets
from hsm_pool.partition.services.vaults.vaults import checked_name


def record_target(call: Call, data: bytes, parse: Callable[[bytes], Any]) -> None:
    """Record the vault, object and data action of a serialized request, unless it is invalid."""
    rule, record = call.rule, call.record
    if rule.audit_name not in fault_targets.OBJECT_OPERATIONS or record.checked.scopes:
        return
    with suppress(RequestError):
        vault, collection, name = fault_injector.split(resource_of(parse_request(data, parse)))
        record.addressed_vault = vault and checked_name(vault)
        record.object_id = fault_injector.object_id(vault, collection, name)
        if vault or record.object_id or not rule.scoped:
            action = operations.in_vault(rule.method, rule.actions[0]) if vault else rule.actions[0]
            record.checked = CheckedAccess((action.full_name,))
