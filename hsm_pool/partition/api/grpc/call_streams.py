"""Serves StreamCalls, which carries many unary calls on one stream to avoid gRPC's per-call setup.

Each stream message contains several calls, but counts as one request against the partition's concurrency
limit. Its calls go through the request pipeline one by one, and each is handled as if its unary method had
been called.

If a call would be slow or would have to wait, the partition marks it as deferred instead of running it, and
the client resends it as an ordinary unary call. A slow call therefore never delays the other calls on the
stream.
"""

from __future__ import annotations

import threading
from collections.abc import Callable, Iterator
from contextlib import ExitStack, contextmanager
from dataclasses import dataclass
from functools import partial
from typing import Any, Final, NoReturn

import grpc

from hsm_pool import limits
from hsm_pool.errors import InvalidField, MHSMError, Overloaded, PayloadTooLarge, RequestLost
from hsm_pool.partition.api.grpc import denied_targets
from hsm_pool.partition.api.grpc.call_watch import CallWatch
from hsm_pool.partition.api.grpc.crypto_service import CryptoService
from hsm_pool.partition.api.grpc.errors import error_status, final_status
from hsm_pool.partition.api.grpc.injected_faults import resource_of
from hsm_pool.partition.api.grpc.quotas import Quotas
from hsm_pool.partition.api.grpc.requests import parse_request
from hsm_pool.partition.audit.record import caller_address
from hsm_pool.partition.deadline import Deadline, WouldBlock, boot_time
from hsm_pool.partition.observability.calls import CallObserver, Observation
from hsm_pool.partition.services.pipeline.authorization import Caller
from hsm_pool.partition.services.pipeline.call import Call
from hsm_pool.partition.services.pipeline.operations import Load
from hsm_pool.partition.services.pipeline.pipeline import IncomingRequest, RequestFailed
from hsm_pool.partition.services.registry import Services
from mhsm.crypto.v1 import crypto_pb2

_SERVICE: Final = "/mhsm.crypto.v1.CryptoService/"
STREAM_CALLS: Final = f"{_SERVICE}StreamCalls"
_MESSAGE_BYTES_MAX: Final = limits.STREAMED_CALLS_MAX * (limits.STREAMED_CALL_BYTES_MAX + 64)
"""The maximum size of a stream message. The 64 extra bytes per call allow for its method name, timeout and
protobuf field headers.
"""


@dataclass(frozen=True, slots=True)
class _Method:
    name: str
    parse: Callable[[bytes], Any]
    handle: Callable[[Any, Call], Any]


class CallStreams:
    """Thread-safe. One instance is shared by all of a partition's listeners for clients."""

    def __init__(self, services: Services, crypto: CryptoService, observer: CallObserver) -> None:
        self._queues = services.queues
        self._pipeline = services.internal_pipeline  # does not queue: the whole message holds a slot
        self._faults = services.fault_injector
        self._observer = observer
        self._methods = {
            name: _Method(
                _SERVICE + name, getattr(crypto_pb2, f"{name}Request").FromString, getattr(crypto, name)
            )
            for name in limits.STREAMED_METHODS
        }
        self._quotas = Quotas(limits.CALL_STREAMS_MAX, limits.CALL_STREAMS_MAX * 3 // 4)
        self._lock = threading.Lock()
        self._open: set[grpc.ServicerContext] = set()

    def handler(
        self,
        identify: Callable[[grpc.ServicerContext], Caller],
        watch: CallWatch,
        on_call: Callable[[str, str], None],
    ) -> Any:
        """Return the gRPC method handler that serves the StreamCalls RPC on one listener.

        ``watch`` cancels a stream whose client neither reads a response nor sends a request in time.
        """
        serialize = crypto_pb2.StreamCallsResponse.SerializeToString
        return grpc.stream_stream_rpc_method_handler(
            partial(self._serve, identify, watch, on_call), None, serialize
        )

    def close(self) -> None:
        """Cancel the open streams, which would otherwise delay the shutdown of their listeners."""
        with self._lock:
            for context in self._open:
                context.cancel()

    def _serve(
        self,
        identify: Callable[[grpc.ServicerContext], Caller],
        watch: CallWatch,
        on_call: Callable[[str, str], None],
        messages: Iterator[bytes],
        context: grpc.ServicerContext,
    ) -> Iterator[crypto_pb2.StreamCallsResponse]:
        watched = watch.begin(context)
        try:
            caller = identify(context)
            peer = context.peer()
            address = caller_address(peer)
            opening = IncomingRequest(
                caller, STREAM_CALLS, address, Deadline.after(limits.CRYPTO_SECONDS_MAX)
            )
            with (
                self._pipeline.open_stream(opening),
                self._auditing_errors(opening),
                self._counted(caller.uri, context),
            ):
                for data in messages:
                    watch.end(watched)
                    if caller.expires_at is not None:
                        caller = identify(context)  # a token can expire, or its signing key be withdrawn
                    on_call(peer, caller.uri)
                    response = self._run_message(caller, address, data, context.is_active)
                    watched = watch.begin(context)
                    yield response
        except grpc.RpcError:
            pass  # the stream was cancelled between messages
        except Exception as error:  # noqa: BLE001 - all errors become statuses here
            failure = self._pipeline.to_failure(error, STREAM_CALLS).error
            observed = self._observer.begin(STREAM_CALLS, context.invocation_metadata)
            observed.code = failure.code
            self._observer.end(observed)
            context.abort_with_status(final_status(failure))
        finally:
            watch.end(watched)

    @contextmanager
    def _auditing_errors(self, opening: IncomingRequest) -> Iterator[None]:
        """Audit an error that ends the stream, such as an invalid message (guarantee G7)."""
        try:
            yield
        except MHSMError as error:
            raise self._pipeline.reject(opening, error) from None

    @contextmanager
    def _counted(self, principal: str, context: grpc.ServicerContext) -> Iterator[None]:
        """Count a stream against the limit on open streams, each of which occupies a thread."""
        if not self._quotas.take(principal, 1):
            raise Overloaded("too many streams are open at this partition; send unary calls").retry_after(
                limits.RETRY_SECONDS_MAX
            )
        with self._lock:
            self._open.add(context)
        try:
            yield
        finally:
            with self._lock:
                self._open.remove(context)
            self._quotas.release(principal, 1)

    def _run_message(
        self, caller: Caller, address: str, data: bytes, is_caller_waiting: Callable[[], bool]
    ) -> crypto_pb2.StreamCallsResponse:
        """Run the calls that one stream message contains, and write their audit records (guarantee G7)."""
        now, calls = boot_time(), self._parse(data)
        response = crypto_pb2.StreamCallsResponse()
        if not calls:
            return response
        # The stream's metadata is not passed on: its trace context does not belong to any of the calls.
        observations = [self._observer.begin(method.name, tuple) for method, _, _ in calls]
        finished: list[Observation] = []
        audit_batch: list[bytes] = []
        with ExitStack() as stack:
            run: Callable[[_Method, bytes, Call], Any] = self._run_call
            latest = Deadline(
                now + max(seconds for _, _, seconds in calls), is_caller_waiting=is_caller_waiting
            )
            try:
                stack.enter_context(self._queues.slot(caller.uri, Load.OPERATION, latest))
            except (Overloaded, RequestLost) as error:
                run = partial(_reject, error)
            for (method, request, seconds), observed in zip(calls, observations, strict=True):
                incoming = IncomingRequest(caller, method.name, address, Deadline(now + seconds, inline=True))
                parsed = partial(parse_request, request, method.parse)
                incoming.record_target = partial(denied_targets.record_target, method.name, parsed)
                try:
                    handler = partial(run, method, request)
                    result = self._pipeline.execute(incoming, handler, audit_batch=audit_batch)
                except WouldBlock:
                    response.results.add(deferred=True)
                    continue
                except RequestFailed as failure:
                    observed.code = failure.error.code
                    response.results.add(error=error_status(failure.error))
                else:
                    response.results.add(response=result.SerializeToString())
                finished.append(observed)
        self._pipeline.flush(audit_batch)
        for observed in finished:
            self._observer.end(observed)
        return response

    def _parse(self, data: bytes) -> list[tuple[_Method, bytes, float]]:
        """Parse a stream message into one (method, serialized request, timeout in seconds) tuple per call."""
        if len(data) > _MESSAGE_BYTES_MAX:
            raise PayloadTooLarge(f"a message must be at most {_MESSAGE_BYTES_MAX} bytes, got {len(data)}")
        calls = parse_request(data, crypto_pb2.StreamCallsRequest.FromString).calls
        if len(calls) > limits.STREAMED_CALLS_MAX:
            text = f"a message must have at most {limits.STREAMED_CALLS_MAX} calls, got {len(calls)}"
            raise PayloadTooLarge(text, field="calls")
        try:
            return [
                (
                    self._methods[call.method],
                    call.request,
                    call.timeout_ms / 1000 or limits.CRYPTO_SECONDS_MAX,
                )
                for call in calls
            ]
        except KeyError:
            raise InvalidField(
                f"a call's method must be one of {', '.join(self._methods)}", field="method"
            ) from None

    def _run_call(self, method: _Method, data: bytes, call: Call) -> Any:
        if len(data) > limits.STREAMED_CALL_BYTES_MAX or not call.deadline.remaining():
            raise WouldBlock
        request = parse_request(data, method.parse)
        if self._faults:
            self._faults.inject(call, partial(resource_of, request))  # defers a call that a fault selects
        return method.handle(request, call)


def _reject(error: MHSMError, *_: object) -> NoReturn:
    raise error
