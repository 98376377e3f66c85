"""The steps that every request goes through, in this order, whichever API receives it.

1. The API authenticates the caller by client certificate or bearer token (G3).
2. ``begin`` starts the audit record. While the audit log is unavailable, only polled methods are served (G7).
3. ``begin`` looks the method up in the operations table, and denies it if this kind of caller has no row.
4. The API takes a slot for the call (:mod:`~hsm_pool.partition.services.pipeline.admission`) and parses the
   request.
5. ``admit`` checks that the caller's roles allow the method, at any scope if the request names one. For an
   inline request, REST leaves this to step 6 and calls ``admit`` only before it reports an invalid request.
6. The operation authorizes again, against the same state that it reads (G2).
7. ``succeed`` or ``fail`` writes the audit record before the response is sent.

Callers only ever get typed errors. Any other exception is logged under a correlation id (G3, G8).
"""

from __future__ import annotations

import uuid
from collections.abc import Callable, Sequence

import structlog

from hsm_pool import limits
from hsm_pool.errors import (
    AccessError,
    AuditUnavailable,
    AvailabilityError,
    InternalError,
    MHSMError,
    NotActivated,
    PermissionDenied,
    PoolLocked,
)
from hsm_pool.partition.audit.log import AuditLog
from hsm_pool.partition.audit.record import Operation
from hsm_pool.partition.core.access import roles
from hsm_pool.partition.core.state import View
from hsm_pool.partition.deadline import Deadline, boot_time
from hsm_pool.partition.runtime.partition import Partition
from hsm_pool.partition.services.pipeline import operations
from hsm_pool.partition.services.pipeline.authorization import Caller, authorize
from hsm_pool.partition.services.pipeline.call import Call
from hsm_pool.partition.services.pipeline.operations import CEREMONY_SERVICE, Rule
from hsm_pool.partition.store.replica import Stopped
from hsm_pool.partition.store.sealing import Tampered
from hsm_pool.partition.tokens import group_overage

_log = structlog.get_logger()


class RoleGate:
    """Checks a caller's roles before the request is parsed. Inline calls with a scope check their own.

    A pool-wide call is fully authorized here. A call whose request names a scope, or may name a vault, passes
    if the caller has the data action at any scope; the operation then checks the exact scope.
    """

    def __init__(self, partition: Partition) -> None:
        self._partition = partition

    def admit(self, call: Call) -> None:
        """Check the caller's roles.

        Raises:
            PermissionDenied: The roles do not allow the call.
            MHSMError: The partition cannot read the roles at the moment.
        """
        try:
            self._decide(call)
        except (AvailabilityError, NotActivated, PoolLocked):
            # A stream may still open: each of its messages is authorized separately when it arrives.
            if len(call.rule.actions) == 1:
                raise

    def _decide(self, call: Call) -> None:
        caller, rule = call.identity, call.rule
        serving = self._partition.holding_keys()
        if serving is None:
            self._admit_without_state(caller, rule.method)
            return

        def decide(view: View) -> None:
            elsewhere = tuple(operations.in_vault(rule.method, action) for action in rule.actions)
            if rule.scoped or (elsewhere != rule.actions and not call.vault):
                actions = elsewhere if call.vault else rule.actions
                roles.check_anywhere(view, caller.principals, actions, call.vault, elsewhere)
            else:
                roles.check(view, call.access())

        address = call.record.address if call.vault else ""
        serving.replica.consult(decide, call.deadline, (rule.method, caller.principals, call.vault, address))

    def _admit_without_state(self, caller: Caller, method: str) -> None:
        """Before the partition has keys, allow only ceremonies by the initial administrators."""
        if not method.startswith(CEREMONY_SERVICE):
            raise self._partition.refusal()
        if not set(caller.principals) & set(self._partition.settings.initial_administrators):
            raise PermissionDenied("only an initial administrator may run a ceremony on a pool without keys")


class Translator:
    """Converts store shutdown and tampering exceptions into typed errors for the caller."""

    def __init__(self, partition: Partition) -> None:
        self._partition = partition

    def __call__(self, error: Exception) -> Exception:
        """Return the error for the caller. Tampering also quarantines the partition."""
        if isinstance(error, Tampered):
            self._partition.quarantine(str(error))
            return self._partition.refusal()
        if isinstance(error, Stopped):
            return self._partition.refusal()
        return error


def typed(error: Exception, method: str, record: Operation | None) -> MHSMError:
    """Return a typed error for any exception. Unexpected ones are logged and become InternalError."""
    if isinstance(error, MHSMError):
        return group_overage.explain(error) if record and record.groups_omitted else error
    correlation_id = record.correlation_id if record else uuid.uuid4().hex
    # Log the type and location but not the message, which might contain a secret value.
    trace = error.__traceback__
    while trace and trace.tb_next:
        trace = trace.tb_next
    place = f"{trace.tb_frame.f_code.co_filename}:{trace.tb_lineno}" if trace else ""
    _log.error(
        "internal error",
        method=method,
        correlation_id=correlation_id,
        kind=type(error).__name__,
        place=place,
    )
    return InternalError(f"internal error, correlation id {correlation_id}")


class RequestPipeline:
    """The transport-independent steps of request handling: authorization, deadlines and auditing."""

    def __init__(
        self,
        partition: int,
        translate: Callable[[Exception], Exception],
        roles: RoleGate,
        audit_log: AuditLog,
    ) -> None:
        self._partition = partition
        self._roles = roles
        self._translate = translate
        self._audit_log = audit_log

    def record(self, caller: Caller, address: str, method: str) -> Operation:
        """Create the audit record for a call or a stream message."""
        name = operations.audit_name(method)
        return Operation(
            name, caller.uri, address, partition=self._partition, groups_omitted=caller.groups_omitted
        )

    def begin(self, record: Operation, caller: Caller, method: str, until: Deadline) -> Call:
        """Check that the audit log is available and the method is allowed, and create the call's context.

        Args:
            record: The call's audit record, which is also written if the call is rejected.
            caller: The authenticated caller.
            method: The method's name in the operations table.
            until: The caller's deadline.

        Raises:
            MHSMError: The audit log is unavailable, or this kind of caller may not call the method.
        """
        if not operations.is_polled(method):
            self._audit_log.check()
        return Call(caller, authorize(caller, method), record, self.turn(until))

    @staticmethod
    def turn(until: Deadline) -> Deadline:
        """Return the deadline for reading a request or stream message and waiting for a slot."""
        if until.inline:
            return until  # an inline call never waits
        return Deadline(min(until.at, boot_time() + limits.MUTATION_SECONDS_MAX), None, until.inline)

    @staticmethod
    def operation(rule: Rule, until: Deadline, turn: Deadline) -> Deadline:
        """Return the deadline for running an operation that has just got a slot, with the slot attached."""
        return Deadline(min(until.at, boot_time() + rule.seconds_max), turn.place, until.inline)

    def admit(self, call: Call) -> None:
        """Check the caller's roles, unless the method needs none. This may block.

        Raises:
            MHSMError: The roles do not allow the call, or cannot be read.
        """
        if call.rule.actions:
            self._roles.admit(call)

    def succeed(self, record: Operation, method: str) -> None:
        """Write the audit record of a successful call. This must happen before the response is sent."""
        draft = self.draft(record, method)
        if draft:
            self.write([draft])

    @staticmethod
    def draft(record: Operation, method: str) -> bytes:
        """Return the audit record to :meth:`write` before responding, or b"" if none is needed."""
        return b"" if record.on_chain or operations.is_polled(method) else record.record()

    def write(self, drafts: Sequence[bytes]) -> None:
        """Append records to the audit log.

        Raises:
            AuditUnavailable: The write failed, so the responses to these calls must not be sent.
        """
        self._audit_log.append(*drafts)

    def fail(self, error: Exception, method: str, record: Operation | None) -> MHSMError:
        """Audit a failed call, and return the error to send to the caller."""
        shown = self._recorded(typed(self._translate(error), method, record), method, record)
        if isinstance(shown, AccessError):
            # Log the data action instead of the message, which may contain key names.
            cause = shown.metadata.get("action", shown.message)
            _log.warning("access refused", method=method, reason=shown.reason, cause=cause)
        return shown

    def check_log(self) -> None:
        """Check that the audit log is available before handling a stream message.

        Raises:
            AuditUnavailable: The audit log cannot be written.
        """
        self._audit_log.check()

    def _recorded(self, shown: MHSMError, method: str, record: Operation | None) -> MHSMError:
        if record is None or (operations.is_polled(method) and not isinstance(shown, AccessError)):
            return shown
        record.refused(shown.code, shown.reason)
        try:
            self._audit_log.append(record.record())
        except AuditUnavailable as unavailable:
            # If the outcome is unknown, keep the error that says so.
            return unavailable if shown.definite else shown
        return shown
