"""Regional failover of a vault: a fault that makes the vault read-only until the fault is removed.

Unlike other faults, it is enforced as the last step of authorization. It therefore reveals no vault to an
unauthorized caller, and no write commits after it.
"""

from __future__ import annotations

from hsm_pool.errors import VaultReadOnly
from hsm_pool.partition.core.model import FAULTS, Fault, FaultsRecord
from hsm_pool.partition.core.state import View


def find(view: View, vault: str) -> Fault | None:
    """Return the fault that keeps ``vault`` failed over, if there is one."""
    record = view.get(FAULTS)
    faults = record.faults if isinstance(record, FaultsRecord) else ()
    return next((fault for fault in faults if fault.failover and fault.vault == vault), None)


def check(view: View, vault: str, operation: str) -> None:
    """Raise VaultReadOnly, with Azure's message, if ``vault`` is failed over."""
    if fault := find(view, vault):
        raise VaultReadOnly(
            f'Operation "{operation}" is unavailable: the service is currently in a read-only state.',
            fault_id=str(fault.fault_id),
        )
