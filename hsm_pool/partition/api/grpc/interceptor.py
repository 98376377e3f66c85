"""The gRPC interceptor that runs every call through the request pipeline and then its handler.

Errors sent to the untrusted fabric controller carry only a status code, so that they reveal nothing about
keys or clients (guarantee G5, blind controller).
"""

from __future__ import annotations

import math
from collections.abc import Callable, Iterator
from dataclasses import dataclass
from functools import partial
from typing import Any, Final

import grpc

from hsm_pool.common import call_ids, fault_exemption
from hsm_pool.partition.api.grpc import denied_targets
from hsm_pool.partition.api.grpc.call_streams import STREAM_CALLS, CallStreams
from hsm_pool.partition.api.grpc.errors import final_status
from hsm_pool.partition.api.grpc.injected_faults import check_delivery, resource_of
from hsm_pool.partition.api.grpc.lane import Lane
from hsm_pool.partition.api.grpc.requests import RequestReader, parse_request
from hsm_pool.partition.api.grpc.responses import UnreadResponses
from hsm_pool.partition.audit.record import caller_address
from hsm_pool.partition.core.model import Fault
from hsm_pool.partition.deadline import Deadline, boot_time
from hsm_pool.partition.observability.calls import CallObserver, Observation
from hsm_pool.partition.services.pipeline.authorization import Caller
from hsm_pool.partition.services.pipeline.call import Call
from hsm_pool.partition.services.pipeline.pipeline import IncomingRequest, RequestPipeline
from hsm_pool.partition.services.testing.fault_injector import FaultInjector

_ENDLESS_SECONDS: Final = 365 * 86_400
"""gRPC reports a missing deadline as one in the distant future."""
_SHORT_REQUEST_BYTES_MAX: Final = 2048
"""A larger request, such as a batch of 64 digests, leaves the lane before it is parsed."""


@dataclass(slots=True, eq=False)
class GrpcCall(Call):
    """What a unary handler receives in place of gRPC's servicer context."""

    context: grpc.ServicerContext


@dataclass(slots=True)
class _UnaryCall:
    """Reads a unary call's request, runs its handler and counts the response as unread."""

    reader: RequestReader
    responses: UnreadResponses
    principal: str
    messages: Iterator[bytes]
    context: grpc.ServicerContext
    handle: Callable[[Any, GrpcCall], Any]
    parse: Callable[[bytes], Any]
    faults: FaultInjector | None
    lane: Lane | None
    data: bytes = b""
    fault: Fault | None = None

    def check_capacity(self) -> None:
        self.responses.check(self.principal)

    def read(self) -> None:
        self.data = self.reader.read(self.principal, self.messages, self.context)

    def inline_deadline(self, deadline: Deadline) -> Deadline | None:
        lane = self.lane
        if lane and len(self.data) <= _SHORT_REQUEST_BYTES_MAX and lane.has_current_thread():
            return Deadline(deadline.at, inline=True, alone=True)
        return None

    def release_thread(self) -> None:
        if self.lane:
            self.lane.leave()

    def parsed(self) -> Any:
        return parse_request(self.data, self.parse)

    def run(self, call: Call) -> Any:
        request = self.parsed()
        if self.faults and fault_exemption.METADATA not in self.context.invocation_metadata():
            call.record.has_no_deadline = _call_deadline(self.context).remaining() > _ENDLESS_SECONDS
            call_id = call_ids.find(self.context.invocation_metadata())
            self.faults.inject(call, partial(resource_of, request), call_id=call_id)
            self.fault = call.record.fault
        grpc_call = GrpcCall(call.identity, call.rule, call.record, call.deadline, self.context)
        response = self.handle(request, grpc_call)
        self.responses.hold(self.principal, response, self.context)
        return response


def _call_deadline(context: grpc.ServicerContext) -> Deadline:
    remaining = context.time_remaining()
    at = math.inf if remaining is None else boot_time() + remaining
    return Deadline(at, is_caller_waiting=context.is_active)


class PipelineInterceptor(grpc.ServerInterceptor):
    """Authenticates each call on one listener and passes it to the request pipeline.

    ``rate_limit`` is called before the pipeline runs, and raises an exception to reject the call. With
    ``bare_errors``, errors carry only their status code. Only the client listeners have ``call_streams`` and
    a ``lane``, and only those of a testing pool have ``faults``. ``on_call`` receives each call's peer and
    principal.
    """

    def __init__(
        self,
        pipeline: RequestPipeline,
        identify: Callable[[grpc.ServicerContext], Caller],
        observer: CallObserver,
        reader: RequestReader,
        responses: UnreadResponses,
        *,
        rate_limit: Callable[[Caller, str], None] | None = None,
        bare_errors: bool = False,
        faults: FaultInjector | None = None,
        call_streams: CallStreams | None = None,
        lane: Lane | None = None,
        on_call: Callable[[str, str], None] = lambda _peer, _principal: None,
    ) -> None:
        self._on_call = on_call
        self._lane = lane
        self._pipeline = pipeline
        self._identify = identify
        self._observer = observer
        self._reader = reader
        self._responses = responses
        self._rate_limit = rate_limit
        self._bare_errors = bare_errors
        self._faults = faults
        self._wrapped: dict[str, Any] = {}
        if call_streams:
            self._wrapped[STREAM_CALLS] = call_streams.handler(identify, reader.watch, on_call)

    def intercept_service(self, continuation: Any, handler_call_details: Any) -> Any:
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

    def _authenticate(self, context: grpc.ServicerContext, method: str) -> IncomingRequest:
        caller = self._identify(context)
        peer = context.peer()
        self._on_call(peer, caller.uri)
        if self._rate_limit is not None:
            self._rate_limit(caller, method)
        return IncomingRequest(caller, method, caller_address(peer), _call_deadline(context))

    def _abort(self, context: grpc.ServicerContext, error: Exception, observed: Observation) -> None:
        failure = self._pipeline.to_failure(error, observed.method).error
        observed.code = failure.code
        if self._bare_errors:
            context.abort(getattr(grpc.StatusCode, failure.code), "")
        context.abort_with_status(final_status(failure))

    def _unary(self, handle: Any, parse: Any, method: str) -> Any:
        def serve(messages: Iterator[bytes], context: grpc.ServicerContext) -> Any:
            observed = self._observer.begin(method, context.invocation_metadata)
            try:
                request = self._authenticate(context, method)
                principal = request.caller.uri
                unary = _UnaryCall(
                    self._reader,
                    self._responses,
                    principal,
                    messages,
                    context,
                    handle,
                    parse,
                    self._faults,
                    self._lane,
                )
                request.record_target = partial(denied_targets.record_target, method, unary.parsed)
                response = self._pipeline.execute(request, unary.run, body=unary)
                if unary.fault:
                    check_delivery(unary.fault)
                return response
            except Exception as error:  # noqa: BLE001 - all errors become statuses here
                return self._abort(context, error, observed)
            finally:
                self._observer.end(observed)

        return serve

    def _subscription(self, handle: Any, parse: Any, method: str) -> Any:
        """Wrap a streaming handler that returns immediately and sends its responses later from other threads.

        The request that opens the stream is authorized, queued and measured like an ordinary unary call.
        """

        def subscribe(messages: Iterator[bytes], context: grpc.ServicerContext, send: Any) -> None:
            self._unary(partial(handle, send=send), parse, method)(messages, context)

        subscribe.experimental_non_blocking = True  # type: ignore[attr-defined]
        return subscribe

    def _stream(self, handle: Any, parse: Any, method: str) -> Any:
        """Wrap a streaming handler that yields one response for each request message.

        The wrapper calls the handler separately for each message, so the handler must keep no state between
        messages.
        """

        def run(data: bytes, observed: Observation, call: Call) -> tuple[Any, Fault | None]:
            (response,) = handle(iter((parse_request(data, parse),)), call)
            observed.code = call.record.code  # a response may carry an error without ending the stream
            return response, call.record.fault

        def serve(messages: Iterator[bytes], context: grpc.ServicerContext) -> Iterator[Any]:
            observed = self._observer.begin(method, context.invocation_metadata)
            try:
                with self._pipeline.open_stream(self._authenticate(context, method)) as execute:
                    for data in messages:
                        observed = self._observer.begin(method, context.invocation_metadata)
                        response, fault = execute(_call_deadline(context), partial(run, data, observed))
                        if fault:
                            check_delivery(fault)
                        self._observer.end(observed)
                        yield response
            except grpc.RpcError:
                pass  # the client disconnected between messages, so no operation was in progress
            except Exception as error:  # noqa: BLE001 - all errors become statuses here
                try:
                    self._abort(context, error, observed)
                finally:
                    self._observer.end(observed)

        return serve
