"""The request pipeline: the steps that every request goes through, whichever API receives it.

An API authenticates the caller and calls :meth:`RequestPipeline.execute`, which does the rest in order:

1. Check that the audit log is available. While it is not, only frequently polled methods, such as health
   checks, are served; they are audited only if access is denied.
2. Look the method up in the operations table, and deny it if this kind of caller may not call it, or if the
   Managed HSM's firewall does not admit the caller.
3. Wait for a concurrency slot (:mod:`~hsm_pool.partition.services.pipeline.load_shedding`). Drop the call if
   its caller stops waiting first.
4. Check that the caller's roles allow the method. If the request names a scope, such as a key, a role at any
   scope passes this step.
5. Call the API's handler, which parses the request and runs the operation. The operation authorizes again,
   against the same state that it reads (guarantee G2, linearizability).
6. Convert any exception to an MHSMError.
7. Write the audit record, before the API gets the response or the error (guarantee G7, audit).
"""

from __future__ import annotations

from collections.abc import Callable, Iterator
from contextlib import AbstractContextManager, ExitStack, contextmanager, nullcontext
from dataclasses import dataclass
from functools import partial
from typing import Protocol, TypeVar

import structlog

from hsm_pool import limits
from hsm_pool.common.audit import run_tags
from hsm_pool.common.azure import isolated_addresses
from hsm_pool.errors import (
    AccessError,
    AuditUnavailable,
    MHSMError,
    RequestError,
)
from hsm_pool.partition.audit.log import AuditLog
from hsm_pool.partition.audit.record import NOT_HTTP, HttpFields, Operation
from hsm_pool.partition.core.access.azure_rbac import Management
from hsm_pool.partition.deadline import Deadline, WouldBlock, boot_time
from hsm_pool.partition.services.pipeline import operations
from hsm_pool.partition.services.pipeline.authorization import Caller, authorize
from hsm_pool.partition.services.pipeline.call import Call
from hsm_pool.partition.services.pipeline.error_translation import Translate
from hsm_pool.partition.services.pipeline.load_shedding import CallQueues
from hsm_pool.partition.services.pipeline.operations import Load, Rule

R = TypeVar("R")
_log = structlog.get_logger()


@dataclass(slots=True)
class IncomingRequest:
    """The caller, method and deadline of a request, which are known before its body is parsed."""

    caller: Caller
    method: str
    """The method's key in the operations table."""
    address: str
    """The client's IP address."""
    deadline: Deadline
    """The caller's deadline. If its ``inline`` flag is set, the request must not block, and raises WouldBlock
    instead of waiting.
    """
    vault: str = ""
    """The target vault, if the API knows it from the host name."""
    management: Management | None = None
    """What the request needs in Azure RBAC, if it is a request to Resource Manager."""
    http: HttpFields = NOT_HTTP
    firewall_denial: AccessError | None = None
    """The error for a caller that the Managed HSM's network rules do not admit."""
    record_target: Callable[[Operation], None] | None = None
    """Adds what the request names to its audit record. It is called only if the request fails."""


class UnreadBody(Protocol):
    """A request body that the pipeline receives only after checking that the queue has room for the call."""

    def check_capacity(self) -> None:
        """Raise Overloaded if the API cannot take another call from this caller.

        It is called before the body is read, and again after the call has waited in the call queue.
        """

    def read(self) -> None:
        """Receive the request body.

        The call does not count against the concurrency limit yet, so a slow client delays no other call.
        """

    def inline_deadline(self, deadline: Deadline) -> Deadline | None:
        """Return the deadline for running the received call inline, or None if it must be queued."""

    def release_thread(self) -> None:
        """Stop sharing the current thread with other calls, because this call may block."""


class MessageExecutor(Protocol):
    """A function that runs one message of an open gRPC stream through the request pipeline."""

    def __call__(self, deadline: Deadline, handler: Callable[[Call], R]) -> R:
        """Run and audit one stream message, like :meth:`RequestPipeline.execute` for a unary request."""


class RequestFailed(Exception):
    """Raised to the API layer when a request has failed.

    Any audit record has already been written, so the API only has to send ``error`` to the client.
    """

    def __init__(self, error: MHSMError, record: Operation | None) -> None:
        super().__init__(error.reason)
        self.error = error
        self.record = record
        """None if the request failed before it entered the pipeline."""


class RequestPipeline:
    """Runs each request through authorization, load shedding and auditing. Thread-safe.

    ``check_roles`` raises if the caller's roles do not allow a call. ``queues`` is None for the pool's
    internal listeners, whose calls must not wait behind clients. ``check_provisional`` raises if the caller's
    provisional token is not valid.
    """

    def __init__(
        self,
        partition: int,
        audit_log: AuditLog,
        check_roles: Callable[[Call], None],
        translate: Translate,
        queues: CallQueues | None,
        check_provisional: Callable[[Call], None],
    ) -> None:
        self._partition = partition
        self._audit_log = audit_log
        self._check_roles = check_roles
        self._translate = translate
        self._queues = queues
        self._check_provisional = check_provisional

    def execute(
        self,
        request: IncomingRequest,
        handler: Callable[[Call], R],
        *,
        body: UnreadBody | None = None,
        audit_batch: list[bytes] | None = None,
    ) -> R:
        """Run a request through all steps, and return the handler's response.

        ``body`` is None if the API has already received it. If ``audit_batch`` is given, the audit record of
        a successful request is appended to it instead of being written at once. The API must then call
        :meth:`flush` before it sends the response.

        Raises:
            RequestFailed: Any step failed.
            WouldBlock: The request runs on a thread that must not block, and would have to wait. It has had
                no effect and is not audited.
        """
        rule = operations.OPERATIONS.get(request.method)
        record = self._new_record(request, rule)
        try:
            call = self._authorize(request, rule, record)
            if body is not None:
                response = self._receive_and_run(call, handler, body)
            elif request.deadline.inline and self._queues is not None:
                response = self._run_inline(call, handler, self._queues, checks_early=not call.rule.scoped)
            else:
                response = self._run_queued(call, handler, None)
            self._audit_success(call, audit_batch)
        except Exception as error:
            if request.deadline.inline and isinstance(error, WouldBlock):
                raise
            if request.record_target:
                request.record_target(record)
            if isinstance(error, AccessError) and (run_ids := run_tags.parse(request.http.user_agent)):
                record.details = {**(record.details or {}), "runs": run_ids}
            raise self._fail(error, request.method, record) from None
        return response

    @contextmanager
    def open_stream(self, request: IncomingRequest) -> Iterator[MessageExecutor]:
        """Authorize a new stream, and yield a function that runs one message of the stream.

        Each message is queued and audited separately. The stream itself is audited only if it is rejected.

        Raises:
            RequestFailed: The stream is rejected.
        """
        rule = operations.OPERATIONS.get(request.method)
        record = self._new_record(request, rule)
        with ExitStack() as stack:
            try:
                call = self._authorize(request, rule, record)
                call.deadline = _queue_deadline(request.deadline)
                if call.rule.actions:
                    self._check_roles(call)
                if call.identity.is_provisional:
                    self._check_provisional(call)
                if self._queues is not None:
                    stack.enter_context(self._queues.stream(request.caller.uri, call.rule.load))
            except Exception as error:  # noqa: BLE001 - translated
                raise self._fail(error, request.method, record) from None
            yield partial(self._execute_message, request, call.rule)

    def flush(self, audit_batch: list[bytes]) -> None:
        """Write a batch of audit records, and empty it.

        Raises:
            AuditUnavailable: The write failed, so the responses to these requests must not be sent.
        """
        records = audit_batch.copy()
        audit_batch.clear()
        if records:
            self._audit_log.append(*records)

    def to_failure(self, error: Exception, method: str) -> RequestFailed:
        """Convert an exception that an API caught to the RequestFailed that the API must send to the caller.

        If the exception was raised outside the pipeline, for example by a failed authentication, no audit
        record is written for it.
        """
        return error if isinstance(error, RequestFailed) else self._fail(error, method, None)

    def reject(self, request: IncomingRequest, error: MHSMError) -> RequestFailed:
        """Audit an error that ends an open stream, and return the failure to send to the client."""
        rule = operations.OPERATIONS.get(request.method)
        return self._fail(error, request.method, self._new_record(request, rule))

    def _new_record(self, request: IncomingRequest, rule: Rule | None) -> Operation:
        caller = request.caller
        name = rule.audit_name if rule else operations.audit_name(request.method)
        record = Operation(name, caller.uri, isolated_addresses.visible(request.address), self._partition)
        record.groups_omitted = caller.groups_omitted
        record.application_id = caller.application_id
        record.http = request.http
        record.addressed_vault = request.vault
        return record

    def _authorize(self, request: IncomingRequest, rule: Rule | None, record: Operation) -> Call:
        if rule is None or not rule.polled:
            self._audit_log.check()
        if request.firewall_denial:
            raise request.firewall_denial
        rule = authorize(request.caller, request.method)
        call = Call(request.caller, rule, record, request.deadline)
        call.vault = request.vault
        call.management = request.management
        return call

    def _receive_and_run(self, call: Call, handler: Callable[[Call], R], body: UnreadBody) -> R:
        """Run a call inline if its API allows that. If it would block, start it again in the queue."""
        queues, deadline, vault = self._queues, call.deadline, call.vault
        body.check_capacity()
        if queues is not None:
            queues.check(call.identity.uri, call.rule.load)
        body.read()
        if queues is not None and (inline := body.inline_deadline(deadline)):
            call.deadline = inline
            try:
                return self._run_inline(call, handler, queues, checks_early=True)
            except WouldBlock:
                call.deadline, call.vault = deadline, vault
        body.release_thread()
        return self._run_queued(call, handler, body)

    def _run_queued(self, call: Call, handler: Callable[[Call], R], body: UnreadBody | None) -> R:
        principal = call.identity.uri
        rule = call.rule
        deadline = call.deadline
        queues = self._queues
        queue_deadline = _queue_deadline(deadline)
        slot = queues.slot(principal, rule.load, queue_deadline) if queues else nullcontext(queue_deadline)
        with slot as admitted:
            call.deadline = admitted
            if body is not None:
                body.check_capacity()  # the caller's other calls may have completed while this one waited
            if rule.actions:
                self._check_roles(call)
            if call.identity.is_provisional:
                self._check_provisional(call)
            call.deadline = _operation_deadline(rule, deadline, admitted)
            return _handle(call, handler)

    def _run_inline(
        self, call: Call, handler: Callable[[Call], R], queues: CallQueues, *, checks_early: bool
    ) -> R:
        """Run a non-blocking call directly on the current thread, without queuing it.

        The call runs only if the partition is below its concurrency limit, but it is not counted against that
        limit while it runs.

        An operation on a specific scope, such as a key, checks the caller's roles itself, so it needs no
        early role check. However, it may reject the request as invalid before it checks the roles. In that
        case this method checks them, so that an unauthorized caller gets a permission error instead of the
        validation error.
        """
        principal = call.identity.uri
        rule = call.rule
        queues.begin_inline(principal, rule.load)
        began = boot_time()
        try:
            if rule.actions and checks_early:
                self._check_roles(call)
            if call.identity.is_provisional:
                self._check_provisional(call)
            return handler(call)
        except RequestError:
            if not checks_early:
                self._check_roles(call)
            raise
        finally:
            queues.end_inline(principal, rule.load, boot_time() - began)

    def _execute_message(
        self, stream: IncomingRequest, rule: Rule, deadline: Deadline, handler: Callable[[Call], R]
    ) -> R:
        """Queue, run and audit one message of a stream.

        ``handler`` must check the caller's roles, because each message may need a different permission.
        """
        record = self._new_record(stream, rule)
        try:
            self._audit_log.check()
            queue_deadline = _queue_deadline(deadline)
            slot: AbstractContextManager[Deadline] = nullcontext(queue_deadline)
            if self._queues is not None:
                slot = self._queues.slot(stream.caller.uri, Load.OPERATION, queue_deadline, in_stream=True)
            with slot as admitted:
                running = _operation_deadline(rule, deadline, admitted)
                call = Call(stream.caller, rule, record, running, vault=stream.vault)
                if call.identity.is_provisional:
                    self._check_provisional(call)
                response = _handle(call, handler)
            self._audit_success(call, None)
        except Exception as error:  # noqa: BLE001 - translated
            raise self._fail(error, stream.method, record) from None
        return response

    def _audit_success(self, call: Call, batch: list[bytes] | None) -> None:
        if call.record.on_chain or call.rule.polled:
            return
        if batch is None:
            self._audit_log.append(call.record.record())
        else:
            batch.append(call.record.record())

    def _fail(self, cause: Exception, method: str, record: Operation | None) -> RequestFailed:
        error = self._translate(cause, method, record)
        if record is not None and (isinstance(error, AccessError) or not operations.is_polled(method)):
            record.refused(error.code, error.reason)
            if isinstance(error, AccessError) and "address" in error.metadata:  # only firewalls name it
                record.details = {**(record.details or {}), "deniedBy": "firewall"}
            try:
                self._audit_log.append(record.record())
            except AuditUnavailable as unavailable:
                if error.definite:  # otherwise keep the error that says that the outcome is unknown
                    error = unavailable
        if isinstance(error, AccessError):
            # Log the data action instead of the message, which may contain key names.
            detail = error.metadata.get("action", error.message)
            _log.warning("access refused", method=method, reason=error.reason, cause=detail)
        return RequestFailed(error, record)


def _handle(call: Call, handler: Callable[[Call], R]) -> R:
    try:
        return handler(call)
    finally:
        if call.delay_response:
            call.delay_response()


def _queue_deadline(deadline: Deadline) -> Deadline:
    """Return the deadline for waiting in the call queue and checking roles."""
    at = min(deadline.at, boot_time() + limits.MUTATION_SECONDS_MAX)
    return Deadline(at, None, deadline.inline, is_caller_waiting=deadline.is_caller_waiting)


def _operation_deadline(rule: Rule, deadline: Deadline, admitted: Deadline) -> Deadline:
    """Return the deadline for running an operation after the call has finished waiting in the queue.

    The result is the caller's ``deadline`` or the end of the method's time limit, whichever is earlier. The
    time limit starts now.

    A ``Deadline`` also carries the call's permission to run under the concurrency limit. The result takes
    this permission from ``admitted``, the ``Deadline`` that the queue returned.
    """
    at = min(deadline.at, boot_time() + rule.seconds_max)
    return Deadline(at, admitted.slot, deadline.inline, is_caller_waiting=deadline.is_caller_waiting)
