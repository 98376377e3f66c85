"""Injects the delays and errors (faults) that a test has configured into matching requests.

When a request matches an active fault, the partition first commits a transaction. That transaction counts the
request and decides whether the fault is injected. Requests that match no fault only read the in-memory list
of faults.
"""

from __future__ import annotations

from collections.abc import Callable
from contextlib import suppress
from dataclasses import replace
from functools import partial

from hsm_pool.errors import (
    FaultInjected,
    InternalError,
    InvalidField,
    MHSMError,
    Overloaded,
    PermissionDenied,
    RequestLost,
    Unauthenticated,
)
from hsm_pool.partition.core.commands import DrawFault, FaultsReply, Reply
from hsm_pool.partition.core.model import ConnectionReset, Fault
from hsm_pool.partition.core.objects.ids import ObjectId, ObjectKind
from hsm_pool.partition.core.testing import faults
from hsm_pool.partition.deadline import boot_time
from hsm_pool.partition.runtime.partition import Partition
from hsm_pool.partition.runtime.serving import Serving
from hsm_pool.partition.services.pipeline import operations, values
from hsm_pool.partition.services.pipeline.call import Call
from hsm_pool.partition.services.testing import fault_targets
from hsm_pool.partition.services.vaults.vaults import checked_name
from hsm_pool.partition.store.committer import Mutation


class FaultInjector:
    """Delays or fails requests as the configured faults specify. Thread-safe.

    It exists only in pools that were created with ``--testing``.
    """

    def __init__(self, partition: Partition) -> None:
        self._partition = partition

    def inject(self, call: Call, resource: Callable[[], str], method: str = "") -> None:
        """Delay or fail a call if a configured fault matches it. The API calls this before the operation.

        The injected fault is stored in ``call.record.fault``. Some faults simulate a connection reset after
        the operation has committed. For those, the API must run the operation and then drop the response.
        ``resource`` returns the request's unvalidated target, ``[vaults/{vault}/]{collection}/{name}``.
        For a message of a stream, ``method`` is the unary method that the message stands for.

        Raises:
            MHSMError: Either the injected error, or an error from committing the fault's request counter.
            RequestLost: The caller stopped waiting during the delay.
            WouldBlock: A fault matches, but the call runs on a thread that must not block. The call has not
                been counted against the fault.
        """
        serving = self._partition.holding_keys()
        listed = faults.stored(serving.replica.snapshot.state).faults if serving else ()
        method = method or call.rule.method
        if not listed or serving is None or method not in fault_targets.METHODS:
            return
        operation = operations.audit_name(method)
        vault, collection, name = _split(resource())
        command = DrawFault(operation, operation in fault_targets.OBJECT_OPERATIONS, vault, name.lower())
        if not any(faults.matches(fault, command) for fault in listed):
            return
        began, replica = boot_time(), serving.replica
        reset_id = faults.stored(replica.snapshot.state).reset_id

        def was_reset() -> bool:
            return faults.stored(replica.snapshot.state).reset_id != reset_id

        with call.deadline.idle():
            fault = call.record.fault = _draw(serving, call, command)
            if fault is None:
                return
            delay_seconds = began + fault.latency_ms / 1000 - boot_time()
            wait = partial(replica.wait_until, lambda: replica.lease.stopped or was_reset())
            try:
                call.deadline.wait_with_caller(wait, delay_seconds)
            except RequestLost:
                call.record.object_id = _object_id(vault, collection, name)
                raise
        if was_reset():  # otherwise a delayed write would change the next test's state
            fault = call.record.fault = replace(fault, status=503, connection_reset=ConnectionReset.NONE)
        # The delay stands for a slow network, so it does not use up the operation's time limit.
        call.deadline = call.deadline._replace(at=call.deadline.at + fault.latency_ms / 1000)
        if fault.status or fault.connection_reset is ConnectionReset.BEFORE:
            call.record.object_id = _object_id(vault, collection, name)
            raise _error(fault, call)


def _draw(serving: Serving, call: Call, command: DrawFault) -> Fault | None:
    """Decide whether to inject a fault into a request that matches one or more configured faults.

    The decision is committed in a transaction, which also updates the faults' request counters. Return the
    fault to inject, or None if the request should run normally.
    """
    replies: list[Reply] = []

    def keep(reply: Reply) -> bytes:
        replies.append(reply)  # after a conflict the command is evaluated again, so the last reply counts
        return b""

    serving.committer.submit(Mutation(command, encode_reply=keep), call.deadline)
    assert isinstance(replies[-1], FaultsReply)
    return next(iter(replies[-1].faults), None)


def _split(resource: str) -> tuple[str, str, str]:
    """Split a resource path into its vault, collection and object name. A missing part is returned as ""."""
    parts = [*resource.split("/", 4), "", "", ""]
    if parts[0] == "vaults":
        return parts[1].lower(), parts[2], parts[3]
    return "", parts[0], parts[1]


def _object_id(vault: str, collection: str, name: str) -> ObjectId | None:
    """Return the id of the requested object for the audit record, or None if the path is not valid."""
    for kind in ObjectKind:
        if kind == collection:
            with suppress(InvalidField):
                return ObjectId(vault and checked_name(vault), kind, values.object_name(name, "name"))
    return None


def _error(fault: Fault, call: Call) -> MHSMError:
    """Return the error for an injected fault. Except for 401 and 403, REST builds its own response."""
    message = f"injected fault {fault.fault_id}: {fault.effect}"
    match fault.status:
        case 401:
            return Unauthenticated(message, fault_id=str(fault.fault_id))
        case 403:
            action = " or ".join(call.record.checked.actions)
            return PermissionDenied(message, action=action, fault_id=str(fault.fault_id))
        case 429:
            return Overloaded(message, fault_id=str(fault.fault_id)).retry_after(fault.retry_after_seconds)
        case 500:
            return InternalError(message, fault_id=str(fault.fault_id))
        case _:
            return FaultInjected(message, fault_id=str(fault.fault_id))
