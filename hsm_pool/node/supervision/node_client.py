"""A node agent's client for the NodeService of another partition: unary gRPC calls over mutual TLS.

An agent makes only two small calls. This client replaces grpcio, whose import, threads and timers would be a
large part of an agent's start time, memory and idle CPU. It implements the part of HTTP/2 (RFC 9113) that a
single call needs. Response headers are not decoded: a call has succeeded if it returned a message, because a
partition sends none with an error.
"""

from __future__ import annotations

import socket
import ssl
import struct
import time
from contextlib import closing, suppress
from typing import TYPE_CHECKING, Final, TypeVar

from google.protobuf.message import DecodeError, Message

if TYPE_CHECKING:
    from hsm_pool.common.settings import Identity

Response = TypeVar("Response", bound=Message)

_SERVICE: Final = "/mhsm.node.v1.NodeService/"
_PREFACE: Final = b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n"
_DATA, _HEADERS, _RST_STREAM, _SETTINGS, _PING, _GOAWAY = 0, 1, 3, 4, 6, 7
_END_STREAM, _ACK, _END_HEADERS = 1, 1, 4
_FRAME_HEADER: Final = struct.Struct(">3sBBI")
"""The payload's length, the type, the flags and the stream id."""
_MESSAGE_PREFIX: Final = struct.Struct(">BI")
"""Whether the message is compressed, and its length."""
_BYTES_MAX: Final = 16_384
"""The limit for a frame and for a response; HTTP/2's default frame size."""
_STREAM: Final = 1
_CONNECT_SECONDS: Final = 2.0
"""The limit for opening a connection, which cannot be interrupted."""


class CallFailed(Exception):
    """The partition was unreachable, returned an error or did not respond in time."""


def tls_context(identity: Identity) -> ssl.SSLContext:
    """Return a TLS context that presents the agent's certificate and trusts only its CA.

    Raises:
        OSError: A certificate or key file cannot be read.
    """
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
    context.load_verify_locations(identity.ca_file)
    context.load_cert_chain(identity.certificate_file, identity.key_file)
    context.set_alpn_protocols(["h2"])
    return context


class NodeClient:
    """Calls one partition. Only :meth:`interrupt` may be called from another thread.

    Each call has its own connection. Nothing would read an idle connection, and a stopping partition waits
    until its clients acknowledge the shutdown.
    """

    def __init__(self, endpoint: str, context: ssl.SSLContext) -> None:
        self._endpoint = endpoint
        self._context = context
        self._connection: _Connection | None = None
        self._interrupted = False

    def call(self, method: str, request: Message, response_type: type[Response], seconds: float) -> Response:
        """Call an idempotent method of NodeService and return its response.

        Raises:
            CallFailed: The call failed, or took longer than ``seconds``.
        """
        headers = {
            ":method": "POST",
            ":scheme": "https",
            ":path": _SERVICE + method,
            ":authority": self._endpoint,
            "content-type": "application/grpc",
            "te": "trailers",
            "grpc-timeout": f"{round(seconds * 1000)}m",
        }
        try:
            body = self._exchange(headers, request.SerializeToString(), time.monotonic() + seconds)
            message = body[_MESSAGE_PREFIX.size :]
            if not body.startswith(_MESSAGE_PREFIX.pack(0, len(message))):
                raise CallFailed("the partition returned no message")
            return response_type.FromString(message)
        except (OSError, DecodeError) as error:
            raise CallFailed(str(error)) from None

    def interrupt(self) -> None:
        """Make the call in progress, and all later calls, fail."""
        self._interrupted = True
        if connection := self._connection:
            connection.shut_down()

    def _exchange(self, headers: dict[str, str], message: bytes, deadline: float) -> bytes:
        connect_deadline = min(deadline, time.monotonic() + _CONNECT_SECONDS)
        with closing(_Connection(self._endpoint, self._context, connect_deadline)) as self._connection:
            if self._interrupted:
                raise ConnectionError("the call was interrupted")
            return self._connection.exchange(headers, message, deadline)


class _Connection:
    """An HTTP/2 connection for one call."""

    def __init__(self, endpoint: str, context: ssl.SSLContext, deadline: float) -> None:
        host, _, port = endpoint.rpartition(":")
        with socket.create_connection((host, int(port)), _remaining_seconds(deadline)) as plain:
            plain.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
            plain.settimeout(_remaining_seconds(deadline))
            self._socket = context.wrap_socket(plain, server_hostname=host)
        self._received = b""

    def close(self) -> None:
        self._socket.close()

    def shut_down(self) -> None:
        # SSLSocket.shutdown would discard the TLS state while another thread uses it.
        with suppress(OSError):  # already closed
            socket.socket.shutdown(self._socket, socket.SHUT_RDWR)

    def exchange(self, headers: dict[str, str], message: bytes, deadline: float) -> bytes:
        """Send a request and return the response's body."""
        self._send(
            _PREFACE
            + _frame(_SETTINGS, 0, 0, b"")
            + _frame(_HEADERS, _END_HEADERS, _STREAM, _header_block(headers))
            + _frame(_DATA, _END_STREAM, _STREAM, _MESSAGE_PREFIX.pack(0, len(message)) + message),
            deadline,
        )
        body = b""
        while True:
            length, kind, flags, received_on = _FRAME_HEADER.unpack(self._read(_FRAME_HEADER.size, deadline))
            if len(body) + int.from_bytes(length) > _BYTES_MAX:
                raise ConnectionError("the response is too large")
            payload = self._read(int.from_bytes(length), deadline)
            if kind in {_SETTINGS, _PING} and not flags & _ACK:
                self._send(_frame(kind, _ACK, 0, payload if kind == _PING else b""), deadline)
            elif kind == _GOAWAY or (kind == _RST_STREAM and received_on == _STREAM):
                raise ConnectionError("the partition aborted the call")
            elif kind in {_DATA, _HEADERS} and received_on == _STREAM:
                body += payload if kind == _DATA else b""
                if flags & _END_STREAM:
                    return body

    def _send(self, data: bytes, deadline: float) -> None:
        self._socket.settimeout(_remaining_seconds(deadline))
        self._socket.sendall(data)

    def _read(self, count: int, deadline: float) -> bytes:
        while len(self._received) < count:
            self._socket.settimeout(_remaining_seconds(deadline))
            data = self._socket.recv(_BYTES_MAX)
            if not data:
                raise ConnectionError("the partition closed the connection")
            self._received += data
        data, self._received = self._received[:count], self._received[count:]
        return data


def _remaining_seconds(deadline: float) -> float:
    seconds = deadline - time.monotonic()
    if seconds <= 0:
        raise TimeoutError("the partition did not respond in time")
    return seconds


def _frame(kind: int, flags: int, stream: int, payload: bytes) -> bytes:
    return _FRAME_HEADER.pack(len(payload).to_bytes(3), kind, flags, stream) + payload


def _header_block(headers: dict[str, str]) -> bytes:
    """Encode headers as literals without indexing (RFC 7541, section 6.2.2)."""
    return b"".join(b"\0" + _literal(name) + _literal(value) for name, value in headers.items())


def _literal(text: str) -> bytes:
    """Encode a string after its length, which is an integer with a 7-bit prefix (RFC 7541, section 5)."""
    data = text.encode()
    if len(data) < 0x7F:
        return bytes([len(data)]) + data
    high, low = divmod(len(data) - 0x7F, 0x80)  # two bytes are enough for any host name
    return bytes([0x7F, 0x80 | low, high]) + data
