"""gRPC channels in virtual time. A call runs the product's pipeline and adapter on the server's machine."""

from __future__ import annotations

from collections.abc import Callable
from functools import cache, partial
from types import SimpleNamespace
from typing import TYPE_CHECKING, Any, Self

import grpc
from cryptography import x509

from hsm_pool.partition.api.grpc.errors import final_status
from hsm_pool.partition.api.grpc.interceptor import GrpcCall
from hsm_pool.partition.deadline import Deadline
from hsm_pool.partition.services.pipeline.authorization import identify
from hsm_pool.partition.services.pipeline.pipeline import IncomingRequest, RequestFailed
from tests.simulation import stand_ins

if TYPE_CHECKING:
    from tests.simulation.operators.node import Node

LISTENERS: dict[str, Node] = {}
"""By endpoint."""


class CallFailed(grpc.RpcError):
    def __init__(self, code: grpc.StatusCode, details: str = "", trailers: Any = ()) -> None:
        self.code = lambda: code
        self.details = lambda: details
        self.trailing_metadata = lambda: trailers


class Channel:
    """Replaces a secure channel. Its credentials are the client's certificate."""

    def __init__(self, endpoint: str, certificate: bytes, **_: Any) -> None:
        self._endpoint = endpoint
        self._certificate = certificate

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_: object) -> None:
        pass

    def close(self) -> None:
        pass

    def unary_unary(self, method: str, **_: Any) -> Any:
        def call(request: Any, timeout: float) -> Any:
            return call.future(request, timeout).result()

        call.future = partial(self._send, method)
        return call

    unary_stream = stream_stream = unary_unary

    def _send(self, method: str, request: Any, timeout: float) -> PendingCall:
        node = LISTENERS[self._endpoint]
        service, name = method.rpartition(".")[2].split("/")

        def handle(call: GrpcCall) -> Any:
            return getattr(node.adapters[service], name)(request, call)

        return PendingCall(node, self._certificate, method, handle, timeout)


class PendingCall:
    """A request that was sent. An isolated partition is cut off from its peers, but not from its clients."""

    def __init__(
        self, node: Node, certificate: bytes, method: str, handle: Callable[[GrpcCall], Any], seconds: float
    ) -> None:
        self._node = node
        self._deadline = Deadline.after(seconds)
        self._done = stand_ins.Event()
        self._outcome: Any = CallFailed(grpc.StatusCode.DEADLINE_EXCEEDED)
        sender = getattr(stand_ins.machine(), "node", None)
        if node.partition is None or (sender and (sender.is_isolated or node.is_isolated)):
            self._outcome = CallFailed(grpc.StatusCode.UNAVAILABLE, "failed to connect")
            self._done.set()
            return
        node.scheduler.spawn(node.machine, partial(self._serve, certificate, method, handle), method)

    def _serve(self, certificate: bytes, method: str, handle: Callable[[GrpcCall], Any]) -> None:
        node = self._node
        caller = identify(_uris(certificate), node.settings.pool_id)
        context = SimpleNamespace(auth_context=lambda: {"x509_pem_cert": [certificate]})
        pipeline = node.services.pipeline if caller.principals else node.services.internal_pipeline
        try:
            node.scheduler.sleep(node.scheduler.draw.uniform(0.001, 0.003))
            self._outcome = pipeline.execute(
                IncomingRequest(caller, method, "127.0.0.1", self._deadline),
                lambda call: handle(GrpcCall(call.identity, call.rule, call.record, call.deadline, context)),
            )
        except RequestFailed as failed:
            if failed.error.reason == "INTERNAL":
                raise AssertionError(f"internal error: {method} at {node}") from failed.__context__
            status = final_status(failed.error)
            self._outcome = CallFailed(status.code, status.details, status.trailing_metadata)
        finally:
            self._done.set()

    def result(self) -> Any:
        self._done.wait(self._deadline.remaining())
        if isinstance(self._outcome, CallFailed):
            raise self._outcome
        return self._outcome


@cache
def _uris(certificate: bytes) -> list[str]:
    extensions = x509.load_pem_x509_certificate(certificate).extensions
    names = extensions.get_extension_for_class(x509.SubjectAlternativeName).value
    return names.get_values_for_type(x509.UniformResourceIdentifier)
