"""The gRPC interceptor that runs every call through the request pipeline and then its handler.

On the fabric plane, errors carry only a status code (G5).
"""

from __future__ import annotations

import math
from collections.abc import Callable, Iterator
from contextlib import ExitStack, nullcontext
from dataclasses import dataclass
from functools import partial
from typing import Any

import grpc

from hsm_pool.partition.api.grpc.enclave_guard import CallFrequency
from hsm_pool.partition.api.grpc.errors import final_status
from hsm_pool.partition.api.grpc.requests import RequestReader, parsed
from hsm_pool.partition.api.grpc.responses import UnreadResponses
from hsm_pool.partition.audit.log import AuditLog
from hsm_pool.partition.audit.record import Operation, caller_address
from hsm_pool.partition.deadline import Deadline
from hsm_pool.partition.observability.calls import CallObserver, Observation
from hsm_pool.partition.services.pipeline.admission import CallQueues
from hsm_pool.partition.services.pipeline.authorization import Caller
from hsm_pool.partition.services.pipeline.call import Call
from hsm_pool.partition.services.pipeline.operations import OPERATIONS, Load
from hsm_pool.partition.services.pipeline.pipeline import RequestPipeline, RoleGate


@dataclass(slots=True, eq=False)
class GrpcCall(Call):
    """The call object that gRPC services receive instead of the servicer context.

    In a stream, the audit record, deadline and vault are reset each time a message is read.
    """

    context: grpc.ServicerContext


def _call_deadline(context: grpc.ServicerContext) -> Deadline:
    remaining = context.time_remaining()
    return Deadline(math.inf) if remaining is None else Deadline.after(remaining)


class Gate(RequestPipeline, grpc.ServerInterceptor):
    """Passes a gRPC call to its service, or fails it with a typed error.

    It writes one audit record per unary call and one per stream message.
    """

    def __init__(
        self,
        partition: int,
        identify: Callable[[grpc.ServicerContext], Caller],
        translate: Callable[[Exception], Exception],
        roles: RoleGate,
        audit_log: AuditLog,
        observer: CallObserver,
        reader: RequestReader,
        responses: UnreadResponses,
        queues: CallQueues | None = None,
        *,
        frequency: CallFrequency | None = None,
        bare_errors: bool = False,
    ) -> None:
        super().__init__(partition, translate, roles, audit_log)
        self._frequency = frequency
        self._identify = identify
        self._bare_errors = bare_errors
        self._observer = observer
        self._reader = reader
        self._responses = responses
        self._wrapped: dict[str, Any] = {}
        self._queues = queues

    def intercept_service(self, continuation: Any, handler_call_details: Any) -> Any:
        """Wrap the handler of a method, once."""
        method = handler_call_details.method
        wrapped = self._wrapped.get(method)
        if wrapped is None:
            handler = continuation(handler_call_details)
            if handler is None:
                return None
            wrapped = self._wrapped[method] = self._wrap(handler, method)
        return wrapped

    def _wrap(self, handler: Any, method: str) -> Any:
        # Read and parse requests inside the call, so that the caller is known and errors are typed.
        parse = handler.request_deserializer
        serialize = handler.response_serializer
        if getattr(handler.unary_stream, "experimental_non_blocking", False):
            subscribe = self._subscription(handler.unary_stream, parse, method)
            return grpc.stream_stream_rpc_method_handler(subscribe, None, serialize)
        if handler.response_streaming:
            streamed = self._stream(handler.stream_stream, parse, method)
            return grpc.stream_stream_rpc_method_handler(streamed, None, serialize)
        unary = self._unary(handler.unary_unary, parse, method)
        return grpc.stream_unary_rpc_method_handler(unary, None, serialize)

    def _authenticate(self, context: grpc.ServicerContext, method: str) -> tuple[Caller, Operation]:
        caller = self._identify(context)
        if self._frequency is not None:
            self._frequency.take(caller, method)
        return caller, self.record(caller, caller_address(context.peer()), method)

    def _abort(
        self,
        context: grpc.ServicerContext,
        error: Exception,
        observed: Observation,
        record: Operation | None,
    ) -> None:
        failure = self.fail(error, observed.method, record)
        observed.code = failure.code
        if self._bare_errors:
            context.abort(getattr(grpc.StatusCode, failure.code), "")
        context.abort_with_status(final_status(failure))

    def _read_request(
        self, caller: Caller, load: Load, messages: Iterator[bytes], context: grpc.ServicerContext
    ) -> bytes:
        self._responses.check(caller.uri)
        if self._queues is not None:
            self._queues.check(caller.uri, load)
        return self._reader.read(caller.uri, messages, context)

    def _queue_slot(self, caller: Caller, load: Load, deadline: Deadline, *, patient: bool = False) -> Any:
        if self._queues is None:
            return nullcontext(deadline)
        return self._queues.call(caller.uri, load, deadline, patient=patient)

    def _unary(self, handle: Any, parse: Any, method: str) -> Any:
        load = OPERATIONS[method].load if method in OPERATIONS else Load.OPERATION

        def serve(messages: Iterator[bytes], context: grpc.ServicerContext) -> Any:
            observed, record = self._observer.begin(method, context.invocation_metadata), None
            try:
                caller, record = self._authenticate(context, method)
                until = _call_deadline(context)
                begun = self.begin(record, caller, method, until)
                data = self._read_request(caller, load, messages, context)
                with self._queue_slot(caller, load, begun.deadline) as turn:
                    # Check again: the caller's other calls may have completed while this one was queued.
                    self._responses.check(caller.uri)
                    call = GrpcCall(caller, begun.rule, record, turn, context)
                    self.admit(call)
                    call.deadline = self.operation(begun.rule, until, turn)
                    response = handle(parsed(data, parse), call)
                self._responses.hold(caller.uri, response, context)
                self.succeed(record, method)
                return response
            except Exception as error:  # noqa: BLE001 - all errors become statuses here
                return self._abort(context, error, observed, record)
            finally:
                self._observer.end(observed)

        return serve

    def _subscription(self, handle: Any, parse: Any, method: str) -> Any:
        """Wrap a handler that returns at once and sends its responses later, from other threads.

        Opening the stream is an ordinary unary call: it is authorized, queued and observed as one.
        """

        def subscribe(messages: Iterator[bytes], context: grpc.ServicerContext, send: Any) -> None:
            self._unary(partial(handle, send=send), parse, method)(messages, context)

        subscribe.experimental_non_blocking = True  # type: ignore[attr-defined]
        return subscribe

    def _stream(self, handle: Any, parse: Any, method: str) -> Any:
        load = OPERATIONS[method].load if method in OPERATIONS else Load.OPERATION

        def serve(messages: Iterator[bytes], context: grpc.ServicerContext) -> Iterator[Any]:
            observed = self._observer.begin(method, context.invocation_metadata)
            record: Operation | None = None
            with ExitStack() as held:
                try:
                    caller, record = self._authenticate(context, method)
                    begun = self.begin(record, caller, method, _call_deadline(context))
                    call = GrpcCall(caller, begun.rule, record, begun.deadline, context)
                    self.admit(call)
                    if self._queues is not None:
                        held.enter_context(self._queues.stream(caller.uri, load))
                    slot = held.enter_context(ExitStack())

                    def requests() -> Iterator[Any]:
                        nonlocal observed, record
                        for data in messages:
                            observed = self._observer.begin(method, context.invocation_metadata)
                            record = call.record = self.record(caller, call.record.address, method)
                            call.vault = ""  # clear the previous message's vault
                            self.check_log()
                            # Each message is a batch, and waits for its turn like any other call.
                            until = _call_deadline(context)
                            waits = self._queue_slot(caller, Load.OPERATION, self.turn(until), patient=True)
                            call.deadline = self.operation(begun.rule, until, slot.enter_context(waits))
                            yield parsed(data, parse)

                    # The stream itself is audited only if it is rejected.
                    record = None
                    for response in handle(requests(), call):
                        slot.close()
                        observed.code = call.record.code
                        self.succeed(call.record, method)
                        record = None
                        self._observer.end(observed)
                        yield response
                except grpc.RpcError:
                    pass  # the client disconnected between messages, so no operation was in progress
                except Exception as error:  # noqa: BLE001
                    try:
                        self._abort(context, error, observed, record)
                    finally:
                        self._observer.end(observed)

        return serve
