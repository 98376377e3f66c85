"""Applies faults that a test has injected, such as errors and lost responses, to gRPC calls."""

from __future__ import annotations

from typing import Any

from hsm_pool.errors import CommitUnknown
from hsm_pool.partition.core.model import Fault


def resource_of(request: Any) -> str:
    """Return the path of the object that a request targets, so that injected faults can be matched to it."""
    name: str = getattr(getattr(request, "issuer", request), "name", "")
    if "/" in name:
        return name
    path = f"keys/{getattr(request, 'key_id', '')}"
    vault = getattr(request, "vault", "")
    return f"vaults/{vault}/{path}" if vault else path


def check_delivery(fault: Fault) -> None:
    """Fail a call that has already succeeded, if its injected fault simulates a lost response.

    A gRPC server cannot reset a single connection, so it returns an error that says that the outcome is
    unknown.

    Raises:
        CommitUnknown: ``fault`` simulates a connection reset after the change was committed.
    """
    if fault.connection_reset:
        raise CommitUnknown(f"injected fault {fault.fault_id}: {fault.effect}", fault_id=str(fault.fault_id))
