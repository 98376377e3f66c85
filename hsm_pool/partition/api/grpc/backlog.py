"""The worker threads of a client listener, with a bound on the calls that run or wait for one.

grpcio's own bound, ``maximum_concurrent_rpcs``, rejects calls without an error reason or a retry delay.
"""

from __future__ import annotations

import threading
from collections.abc import Callable
from concurrent.futures import Future, ThreadPoolExecutor
from typing import Any

import grpc

from hsm_pool import limits
from hsm_pool.errors import Overloaded
from hsm_pool.partition.api.grpc.errors import final_status


class Backlog(ThreadPoolExecutor, grpc.ServerInterceptor):
    """A gRPC server's executor and first interceptor, which limits the number of unfinished calls.

    Calls beyond the limit are rejected with the error reason OVERLOADED.
    """

    def __init__(self, threads: int, calls_max: int) -> None:
        super().__init__(threads, thread_name_prefix="call")
        self._calls_max = calls_max
        self._calls = 0
        self._calls_lock = threading.Lock()

    def intercept_service(self, continuation: Any, handler_call_details: Any) -> Any:
        """Return the method's handler, or one that rejects the call if the backlog is full.

        gRPC submits each call before it intercepts the next one, so the count is current.
        """
        return continuation(handler_call_details) if self._calls < self._calls_max else _REJECTION

    def submit(self, function: Callable[..., Any], /, *arguments: Any, **named: Any) -> Future[Any]:
        """Run a call, and count it until its handler has returned."""
        future = super().submit(function, *arguments, **named)
        with self._calls_lock:
            self._calls += 1
        future.add_done_callback(self._ended)
        return future

    def _ended(self, _: Future[Any]) -> None:
        with self._calls_lock:
            self._calls -= 1


class _Inline(ThreadPoolExecutor):
    """Runs a handler in the server's own thread; gRPC accepts only subclasses of ThreadPoolExecutor."""

    def submit(self, function: Callable[..., Any], /, *arguments: Any, **named: Any) -> Future[Any]:
        future: Future[Any] = Future()
        future.set_result(function(*arguments, **named))
        return future


def _reject(_: object, context: grpc.ServicerContext) -> None:
    error = Overloaded("too many calls are open at this listener").retry_after(limits.RETRY_SECONDS_MAX)
    context.abort_with_status(final_status(error))


# The rejection handler never reads or blocks, so it runs inline instead of being queued.
_reject.experimental_thread_pool = _Inline(1)  # type: ignore[attr-defined]
_REJECTION: Any = grpc.stream_unary_rpc_method_handler(_reject)
