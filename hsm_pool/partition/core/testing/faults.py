"""Stores the faults that tests inject, and chooses which one applies to a request.

All faults and their counters are in one record that the partitions share. A fault's count limit and its
reproducible random sequence therefore apply to the whole pool, whichever partition receives a request.
"""

from __future__ import annotations

import hashlib
from dataclasses import replace
from typing import Final

from hsm_pool import limits
from hsm_pool.errors import LimitExceeded
from hsm_pool.partition.core.commands import AddFault, ClearFaults, DrawFault, FaultCommand, FaultsReply
from hsm_pool.partition.core.model import FAULTS, CountedCall, Fault, FaultsRecord
from hsm_pool.partition.core.objects import vaults
from hsm_pool.partition.core.state import Changes, View
from hsm_pool.partition.core.testing import failover

_COUNTED_CALLS_MAX: Final = 256
"""A call must be remembered only until its next attempt. Each one that is counted meanwhile needs a write."""


def stored(view: View) -> FaultsRecord:
    record = view.get(FAULTS)
    return record if isinstance(record, FaultsRecord) else FaultsRecord()


def listed(view: View) -> tuple[Fault, ...]:
    """Return the faults that users have added. The delay of a held fault is shown only as its hold."""
    return tuple(fault for fault in stored(view).faults if not fault.hold)


def matches(fault: Fault, command: DrawFault) -> bool:
    """Return whether an injected fault is active and all its filters match a request."""
    selected = command.operation in fault.operations if fault.operations else command.on_objects
    is_target = fault.vault in {"", command.vault} and fault.name in {"", command.name}
    is_awaited = fault.hold in {"", *command.holds}
    return fault.active and not fault.failover and selected and is_target and is_awaited


def earlier_denial(record: FaultsRecord, call_id: str) -> Fault | None:
    """Return the fault that denied another attempt of a call, even if that used up its count."""
    denied_by = {call.fault_id for call in record.counted_calls if call.call_id == call_id}
    return next((fault for fault in record.faults if fault.fault_id in denied_by), None)


def has_denied_a_call(record: FaultsRecord) -> bool:
    denied_by = {call.fault_id for call in record.counted_calls}
    return any(fault.fault_id in denied_by for fault in record.faults)


def apply(command: FaultCommand, view: View) -> tuple[FaultsReply, Changes]:
    """Execute a command that adds or removes injected faults, or that chooses the fault for a request.

    Raises:
        LimitExceeded: A fault cannot be added, because the pool has the maximum number of active faults.
        VaultNotFound: The vault to fail over does not exist.
    """
    record = stored(view)
    match command:
        case AddFault():
            if command.fault.failover:
                vault = vaults.vault(view, command.fault.vault)
                if existing := failover.find(view, vault.name):
                    return FaultsReply((existing,)), {}
            current = tuple(fault for fault in record.faults if fault.hold in {"", *command.holds})
            return _add(command.fault, replace(record, faults=current))
        case ClearFaults():
            removed = tuple(fault for fault in listed(view) if command.fault_id in {None, fault.fault_id})
            kept = tuple(fault for fault in record.faults if fault not in removed)
            return FaultsReply(removed), {FAULTS: replace(record, faults=kept)}
        case DrawFault():
            return _draw(command, record)


def _add(fault: Fault, record: FaultsRecord) -> tuple[FaultsReply, Changes]:
    """Add a fault. If the list is full, first remove the oldest fault that has reached its count."""
    faults = list(record.faults)
    if len(faults) >= limits.FAULTS_MAX:
        finished = next((other for other in faults if not other.active), None)
        if finished is None:
            raise LimitExceeded(f"a pool can have at most {limits.FAULTS_MAX} active faults: clear some")
        faults.remove(finished)
    added = replace(fault, fault_id=record.last_id + 1, matched=0, injected=0)
    return FaultsReply((added,)), {FAULTS: replace(record, faults=(*faults, added), last_id=added.fault_id)}


def _draw(command: DrawFault, record: FaultsRecord) -> tuple[FaultsReply, Changes]:
    """Choose the fault to inject into a request: the oldest one that matches it.

    A fault that has a ``skip`` or a ``rate`` applies to only some matching requests. For the others, the
    next matching fault is tried. A denial counts a call only once, however many attempts the call has.
    """
    if denial := earlier_denial(record, command.call_id):
        return FaultsReply((denial,)), {}
    calls = record.counted_calls
    was_counted = any(call.call_id == command.call_id for call in calls)
    faults, drawn = list(record.faults), []
    for index, fault in enumerate(faults):
        if matches(fault, command) and not (fault.is_denial and was_counted):
            hit = _is_hit(fault)
            faults[index] = replace(fault, matched=fault.matched + 1, injected=fault.injected + hit)
            if fault.is_denial and command.call_id:
                counted = CountedCall(command.call_id, fault.fault_id if hit else 0)
                calls = (*record.counted_calls, counted)[-_COUNTED_CALLS_MAX:]
            if hit:
                drawn.append(faults[index])
                break
    return FaultsReply(tuple(drawn)), {FAULTS: replace(record, faults=tuple(faults), counted_calls=calls)}


def _is_hit(fault: Fault) -> bool:
    """Return whether the fault is injected into the next request that matches it.

    The result is reproducible: it depends only on the fault's fields and the number of earlier matches.
    """
    if fault.matched < fault.skip:
        return False
    if fault.rate is None:
        return True
    digest = hashlib.sha256(f"{fault.seed}/{fault.matched}".encode()).digest()
    return int.from_bytes(digest[:8]) < fault.rate * 2**64
