"""The thread pool of a gRPC listener for clients, which limits how many calls run or wait for a thread.

grpcio's own limit, ``maximum_concurrent_rpcs``, is not used because it rejects calls without an error reason
or a retry delay.
"""

from __future__ import annotations

from collections.abc import Callable
from concurrent.futures import Future, ThreadPoolExecutor
from contextlib import suppress
from typing import Any

import grpc

from hsm_pool import limits
from hsm_pool.common.process.threads import NO_THREAD, WorkerPool
from hsm_pool.errors import Overloaded
from hsm_pool.partition.api.grpc.errors import final_status
from hsm_pool.partition.api.grpc.lane import Lane
from hsm_pool.partition.services.pipeline.operations import SHORT_METHODS

_DONE: Future[None] = Future()
"""Returned for every call. gRPC uses a call's future only to enforce ``maximum_concurrent_rpcs``."""
_DONE.set_result(None)


class Backlog(WorkerPool, grpc.ServerInterceptor):
    """Limits the number of unfinished calls on a gRPC server, and rejects the rest as OVERLOADED.

    Pass the same object to the server as its executor and as its first interceptor. Calls of short methods
    share a :class:`~hsm_pool.partition.api.grpc.lane.Lane`, and each other call gets its own thread.
    """

    def __init__(self, threads: int, calls_max: int) -> None:
        super().__init__(threads, "call")
        self._calls_max = calls_max
        self.lane = Lane(self.execute)
        self._is_short = False

    def intercept_service(self, continuation: Any, handler_call_details: Any) -> Any:
        """Return the method's handler, or one that rejects the call if it cannot wait or get a thread.

        gRPC submits each call to the executor before it intercepts the next one. So the count of unfinished
        calls is up to date here, and the next call of :meth:`submit` belongs to this method.
        """
        self._is_short = handler_call_details.method in SHORT_METHODS
        if self.unfinished + len(self.lane.waiting) >= self._calls_max:
            return _BACKLOG_FULL
        if not self.prepare_thread():
            return _OUT_OF_THREADS
        return continuation(handler_call_details)

    def submit(self, function: Callable[..., Any], /, *arguments: Any, **named: Any) -> Future[Any]:
        """Run a gRPC call on a worker thread. The call counts against the limit until its handler returns.

        The returned future is already done, and does not carry the result.
        """

        def task() -> None:
            with suppress(Exception):  # gRPC reports errors itself, and never reads them from the future
                function(*arguments, **named)

        if self._is_short:
            self.lane.add(task)
        else:
            self.execute(task)
        return _DONE

    def shutdown(self, wait: bool = True, *, cancel_futures: bool = False) -> None:
        self.lane.close()
        super().shutdown(wait, cancel_futures=cancel_futures)


class _Inline(ThreadPoolExecutor):
    """An executor that runs a handler directly on the calling thread, which is the gRPC server's thread.

    It subclasses ThreadPoolExecutor only because gRPC accepts no other kind of executor.
    """

    def submit(self, function: Callable[..., Any], /, *arguments: Any, **named: Any) -> Future[Any]:
        function(*arguments, **named)
        return _DONE


def _rejecting_handler(message: str) -> Any:
    def reject(_: object, context: grpc.ServicerContext) -> None:
        error = Overloaded(message).retry_after(limits.RETRY_SECONDS_MAX)
        context.abort_with_status(final_status(error))

    # The handler never reads or blocks, so it runs inline instead of being queued.
    reject.experimental_thread_pool = _Inline(1)  # type: ignore[attr-defined]
    return grpc.stream_unary_rpc_method_handler(reject)


_BACKLOG_FULL = _rejecting_handler("too many calls are open at this listener")
_OUT_OF_THREADS = _rejecting_handler(NO_THREAD)
