"""A node agent's client for the NodeService of another partition: unary gRPC calls over mutual TLS.

An agent makes only two small calls. This client replaces grpcio, whose import, threads and timers would be a
large part of an agent's start time, memory and idle CPU.
"""

from __future__ import annotations

import ssl
import time
from contextlib import closing
from typing import Final, TypeVar

from google.protobuf.message import DecodeError, Message

from hsm_pool.common.grpc_connection import GrpcConnection, StatusError

Response = TypeVar("Response", bound=Message)

_SERVICE: Final = "/mhsm.node.v1.NodeService/"
_RESPONSE_BYTES_MAX: Final = 16_384
_CONNECT_SECONDS: Final = 2.0
"""The limit for opening a connection, which cannot be interrupted."""


class CallFailed(Exception):
    """The partition was unreachable, returned an error or did not respond in time."""


class NodeClient:
    """Calls one partition. Only :meth:`interrupt` may be called from another thread.

    Each call has its own connection. Nothing would read an idle connection, and a stopping partition waits
    until its clients acknowledge the shutdown.
    """

    def __init__(self, endpoint: str, context: ssl.SSLContext) -> None:
        self._endpoint = endpoint
        self._context = context
        self._connection: GrpcConnection | None = None
        self._interrupted = False

    def call(self, method: str, request: Message, response_type: type[Response], seconds: float) -> Response:
        """Call an idempotent method of NodeService and return its response.

        Raises:
            CallFailed: The call failed, or took longer than ``seconds``.
        """
        try:
            message = self._exchange(
                _SERVICE + method, request.SerializeToString(), time.monotonic() + seconds
            )
            return response_type.FromString(message)
        except (OSError, StatusError, DecodeError) as error:
            raise CallFailed(str(error)) from None

    def interrupt(self) -> None:
        """Make the call in progress, and all later calls, fail."""
        self._interrupted = True
        if connection := self._connection:
            connection.interrupt()

    def _exchange(self, path: str, message: bytes, deadline: float) -> bytes:
        connect_deadline = min(deadline, time.monotonic() + _CONNECT_SECONDS)
        connection = GrpcConnection(self._endpoint, self._context, connect_deadline, _RESPONSE_BYTES_MAX)
        with closing(connection) as self._connection:
            if self._interrupted:
                raise ConnectionError("the call was interrupted")
            return connection.call(path, message, deadline)
