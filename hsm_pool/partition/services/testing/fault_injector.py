"""Injects the delays and errors (faults) that a test has configured into matching requests.

When a request matches an active fault, the partition first commits a transaction. That transaction counts the
request and decides whether the fault is injected. Requests that match no fault only read the in-memory list
of faults.
"""

from __future__ import annotations

import hashlib
from collections.abc import Callable
from contextlib import suppress
from dataclasses import replace
from functools import partial
from typing import Final

from hsm_pool.common import held_faults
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
from hsm_pool.partition.deadline import Deadline, boot_time
from hsm_pool.partition.runtime.partition import Partition
from hsm_pool.partition.runtime.serving import Serving
from hsm_pool.partition.services.pipeline import operations, values
from hsm_pool.partition.services.pipeline.call import Call
from hsm_pool.partition.services.testing import fault_targets
from hsm_pool.partition.services.vaults.vaults import checked_name
from hsm_pool.partition.store.committer import Mutation

_TOOLS: Final = "/client/administrator"
"""The end of the identity of the fixtures, the status and the other tools."""


class FaultInjector:
    """Delays or fails requests as the configured faults specify. Thread-safe.

    It exists only in pools that were created with ``--testing``.
    """

    def __init__(self, partition: Partition) -> None:
        self._partition = partition
        self._directory = held_faults.directory_of(partition.settings)

    def inject(self, call: Call, resource: Callable[[], str], method: str = "", *, call_id: str = "") -> None:
        """Delay or fail a call if a configured fault matches it. The API calls this before the operation.

        The injected fault is stored in ``call.record.fault``. Some faults simulate a connection reset after
        the operation has committed. For those, the API must run the operation and then drop the response.
        ``resource`` returns the request's unvalidated target, ``[vaults/{vault}/]{collection}/{name}``.
        For a message of a stream, ``method`` is the unary method that the message stands for.
        ``call_id`` is the client's mark on all attempts of one call (:mod:`hsm_pool.common.call_ids`).

        Raises:
            MHSMError: Either the injected error, or an error from committing the fault's request counter.
            RequestLost: The caller stopped waiting during the delay.
            WouldBlock: A fault matches, but the call runs on a thread that must not block. The call has not
                been counted against the fault.
        """
        serving = self._partition.holding_keys()
        if serving is None:
            return
        stored = faults.stored(serving.replica.snapshot.state)
        listed = stored.faults
        method = method or call.rule.method
        if not listed or method not in fault_targets.METHODS:
            return
        operation = operations.audit_name(method)
        vault, collection, name = split(resource())
        command = DrawFault(operation, operation in fault_targets.OBJECT_OPERATIONS, vault, name.lower())
        if any(fault.hold and fault.active for fault in listed) and not call.identity.uri.endswith(_TOOLS):
            command = replace(command, holds=held_faults.awaiting_request(self._directory))
        if not call_id and faults.has_denied_a_call(stored):
            call.deadline.may_block()  # a streamed attempt has no ID until it is resent as a unary call
        command = replace(command, call_id=_stored_id(call, call_id))
        denial = faults.earlier_denial(stored, command.call_id)
        if not (denial or any(faults.matches(fault, command) for fault in listed)):
            return
        began = boot_time()
        replica = serving.replica
        target = object_id(vault, collection, name) if operation in fault_targets.OBJECT_OPERATIONS else None

        def was_reset() -> bool:
            return faults.stored(replica.snapshot.state).reset_id != stored.reset_id

        def wait(fault: Fault, seconds: float) -> bool:
            """Return True as soon as the delay must end early."""
            if fault.hold and fault.hold not in held_faults.awaiting_request(self._directory):
                return True
            return replica.wait_until(lambda: replica.lease.stopped or was_reset(), seconds)

        with call.deadline.idle():
            fault = call.record.fault = denial or _draw(serving, call, command, target)
            if fault is None:
                return
            delayed_until = began + fault.latency_ms / 1000
            try:
                call.deadline.wait_with_caller(partial(wait, fault), delayed_until - boot_time())
            except RequestLost:
                call.record.object_id = target
                raise
        if was_reset():  # otherwise a delayed write would change the next test's state
            fault = call.record.fault = replace(fault, status=503, connection_reset=ConnectionReset.NONE)
        # The delay stands for a slow network, so it does not use up the operation's time limit.
        call.deadline = call.deadline._replace(at=call.deadline.at + min(boot_time(), delayed_until) - began)
        if fault.status or fault.connection_reset is ConnectionReset.BEFORE:
            call.record.object_id = target
            raise _error(fault, call)
        if fault.response_latency_ms:
            seconds = fault.response_latency_ms / 1000
            call.delay_response = partial(_delay_response, call.deadline, partial(wait, fault), seconds)


def _stored_id(call: Call, call_id: str) -> str:
    """Return an ID of fixed size that no other caller can have, or "" if the client sent none."""
    digest = hashlib.sha256(f"{call.identity.uri} {call_id}".encode(errors="replace"))
    return call_id and digest.hexdigest()[:16]


def _delay_response(deadline: Deadline, wait: Callable[[float], bool], seconds: float) -> None:
    """Raise RequestLost if the caller gives up. The audit log then shows that it got no response."""
    with deadline.idle():
        deadline.wait_with_caller(wait, seconds)


def _draw(serving: Serving, call: Call, command: DrawFault, target: ObjectId | None) -> Fault | None:
    """Decide whether to inject a fault into a request that matches one or more configured faults.

    The decision is committed in a transaction, which also updates the faults' request counters. Return the
    fault to inject, or None if the request should run normally.
    """
    record = serving.committer.internal_operation(DrawFault.__name__)
    drawn: list[Fault | None] = []

    def keep(reply: Reply) -> bytes:
        """After a conflict the command is evaluated again, so the last reply counts."""
        assert isinstance(reply, FaultsReply)
        fault = next(iter(reply.faults), None)
        drawn.append(fault)
        record.details = None
        if fault and fault.hold:  # the request's own record is written too late, or never
            record.details = {
                "hold": fault.hold,
                "delayedRequest": f"{command.operation} {target or ''}".strip(),
                "delayedCorrelationId": call.record.correlation_id,
            }
        return b""

    serving.committer.submit(Mutation(command, operation=record, encode_reply=keep), call.deadline)
    return drawn[-1]


def split(resource: str) -> tuple[str, str, str]:
    """Split a resource path into its vault, collection and object name. A missing part is returned as ""."""
    parts = [*resource.split("/", 4), "", "", ""]
    if parts[0] == "vaults":
        return parts[1].lower(), parts[2], parts[3]
    return "", parts[0], parts[1]


def object_id(vault: str, collection: str, name: str) -> ObjectId | None:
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
