"""Finds the injected faults that programs get, which the console's own requests would not reveal."""

from __future__ import annotations

from weakref import WeakSet

from hsm_pool.cli.testing.fault_commands import describe_effect
from hsm_pool.client.pool import Pool
from hsm_pool.console.clients import ADMINISTRATOR, Clients
from hsm_pool.errors import MHSMError, NotTestingPool, PermissionDenied

_CALL_SECONDS = 3.0
_rejected: WeakSet[Pool] = WeakSet()
"""The clients that cannot list faults. They do not try again, because each attempt is audited."""


def active_in(clients: Clients, vault: str) -> list[str]:
    """Describe the active faults of a vault, or of the Managed HSM if ``vault`` is empty."""
    pool = clients.pool(ADMINISTRATOR, _CALL_SECONDS)
    if pool in _rejected or not clients.is_administrator:
        return []
    try:
        faults = pool.list_faults()
    except MHSMError as error:
        if isinstance(error, NotTestingPool | PermissionDenied):
            _rejected.add(pool)
        return []
    return [
        f"Injected fault {fault.id}: {describe_effect(fault)}"
        + (f", for {', '.join(fault.operations)}" if fault.operations else "")
        for fault in faults
        if fault.vault in {"", vault.lower()} and not (fault.count and fault.injected >= fault.count)
    ]
