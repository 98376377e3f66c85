"""A gRPC client connection that carries one call at a time, on the caller's thread.

grpcio passes every message through several threads, which costs more than the rest of a small call. This
module implements the part of HTTP/2 (RFC 9113) and of gRPC that one call at a time needs, over mutual TLS. It
never retries, and uses no proxy.
"""

from __future__ import annotations

import select
import socket
import ssl
import struct
import time
from collections.abc import Iterator
from contextlib import suppress
from typing import TYPE_CHECKING, Final

from hsm_pool.common import grpc_headers

if TYPE_CHECKING:
    from hsm_pool.common.settings import Identity

_PREFACE: Final = b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n"
_DATA, _HEADERS, _RST_STREAM, _SETTINGS, _PING, _GOAWAY, _WINDOW_UPDATE = 0, 1, 3, 4, 6, 7, 8
_END_STREAM, _ACK, _END_HEADERS, _PADDED, _PRIORITY = 1, 1, 4, 8, 32
_HEADER_TABLE_SIZE, _ENABLE_PUSH, _INITIAL_WINDOW_SIZE = 1, 2, 4
_FRAME_HEADER: Final = struct.Struct(">3sBBI")
"""The payload's length, the type, the flags and the stream id."""
_SETTING: Final = struct.Struct(">HI")
_MESSAGE_PREFIX: Final = struct.Struct(">BI")
"""Whether the message is compressed, and its length."""
_FRAME_BYTES_MAX: Final = 16_384
"""HTTP/2's default limit for a frame, and also the largest TLS record."""
_DEFAULT_WINDOW_BYTES: Final = 65_535
_WINDOW_BYTES: Final = 4 * 1024 * 1024
"""How much the server may send before this client has read it."""
_STREAM_ID_MAX: Final = 2**31 - 1
_IDLE_READS_MAX: Final = 16
"""Between calls a server sends only a few TLS records, such as session tickets, settings and pings."""


class StatusError(Exception):
    """The server ended the call with a status instead of a response. ``code`` is the status code's name."""

    def __init__(self, code: str) -> None:
        super().__init__(code)
        self.code = code


def tls_context(identity: Identity) -> ssl.SSLContext:
    """Return a TLS context that presents an identity's certificate and trusts only its CA.

    Raises:
        OSError: A certificate or key file cannot be read.
    """
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
    context.load_verify_locations(identity.ca_file)
    context.load_cert_chain(identity.certificate_file, identity.key_file)
    context.set_alpn_protocols(["h2"])
    return context


class GrpcConnection:
    """One connection. Only :meth:`interrupt` may be called from another thread. Close it after an OSError.

    Args:
        endpoint: The server's host:port.
        context: From :func:`tls_context`.
        deadline: Limits connecting, but not the lookup of a host name. Deadlines are on the monotonic clock.
        message_bytes_max: The size limit for a received message.

    Raises:
        OSError: The server was not reached, or the TLS handshake failed.
    """

    def __init__(
        self, endpoint: str, context: ssl.SSLContext, deadline: float, message_bytes_max: int
    ) -> None:
        host, _, port = endpoint.rpartition(":")
        host = host.strip("[]")
        with socket.create_connection((host, int(port)), _remaining_seconds(deadline)) as plain:
            plain.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
            plain.settimeout(_remaining_seconds(deadline))
            self._socket = context.wrap_socket(plain, server_hostname=host)
        self._socket.setblocking(False)
        self._poll = select.poll()
        self._endpoint = endpoint
        self._message_bytes_max = message_bytes_max
        self._received = bytearray()
        """The start of the next frame."""
        settings = ((_HEADER_TABLE_SIZE, 0), (_ENABLE_PUSH, 0), (_INITIAL_WINDOW_SIZE, _WINDOW_BYTES))
        self._unsent = bytearray(_PREFACE)
        self._queue(_SETTINGS, 0, 0, b"".join(_SETTING.pack(*setting) for setting in settings))
        self._queue(_WINDOW_UPDATE, 0, 0, (_WINDOW_BYTES - _DEFAULT_WINDOW_BYTES).to_bytes(4))
        self._read_bytes = 0
        """The amount of data received since the last window update."""
        self._connection_window = self._initial_stream_window = _DEFAULT_WINDOW_BYTES
        self._reusable = True
        self._stream = -1
        self._stream_credit = 0
        """The current call's send window, less the initial window."""
        self._body = bytearray()
        self._trailers: bytes | None = b""
        """The header block that ended the current call; None while the call is in progress."""

    def close(self) -> None:
        """Close the connection."""
        self._socket.close()

    def interrupt(self) -> None:
        """Make the call in progress, and all later calls, fail."""
        # SSLSocket.shutdown would discard the TLS state while another thread uses it.
        with suppress(OSError):  # already closed
            socket.socket.shutdown(self._socket, socket.SHUT_RDWR)

    def is_ready(self) -> bool:
        """Return whether a call can start: the last one has ended, and the server has not disconnected."""
        with suppress(OSError):
            for _ in range(_IDLE_READS_MAX):
                if not self._is_ready_for(select.POLLIN, 0.0):
                    return self._reusable and self._has_ended() and self._stream < _STREAM_ID_MAX
                self._read()
        return False

    def call(self, path: str, request: bytes, deadline: float) -> bytes:
        """Make a unary call and return the response.

        Raises:
            StatusError: The server returned an error.
            OSError: The connection failed or the deadline passed. The server may have handled the request.
        """
        headers = grpc_headers.request(self._endpoint, path, _remaining_seconds(deadline))
        self._start(headers, request, _END_STREAM, deadline)
        response = None
        while True:
            if response is None:
                response = self._take_message()
            elif self._body:
                raise ConnectionError("the server sent more than one response")
            if self._trailers is not None:
                break
            self._receive(deadline)
        if response is None:
            raise StatusError(grpc_headers.error_code(self._trailers))
        return response

    def stream(self, path: str, request: bytes, ping_seconds: float, reply_seconds: float) -> Iterator[bytes]:
        """Start a streaming call with one request, and yield its responses until it fails.

        Args:
            path: The method's path.
            request: The only request. The request stream stays open after it.
            ping_seconds: For how long the server may be silent before it is sent a ping.
            reply_seconds: How long the server may take to accept the request or to reply to a ping.

        Raises:
            StatusError: The server ended the call.
            OSError: The connection failed, or the server did not reply to a ping.
        """
        self._start(grpc_headers.request(self._endpoint, path), request, 0, time.monotonic() + reply_seconds)
        while True:
            while (response := self._take_message()) is not None:
                yield response
            if self._trailers is not None:
                raise StatusError(grpc_headers.error_code(self._trailers))
            try:
                self._receive(time.monotonic() + ping_seconds)
            except TimeoutError:
                self._queue(_PING, 0, 0, bytes(8))
                self._receive(time.monotonic() + reply_seconds)

    def _start(self, headers: bytes, request: bytes, last_flags: int, deadline: float) -> None:
        """Open the next stream and queue its request, waiting for the server's flow control if necessary."""
        self._stream += 2
        self._stream_credit, self._body, self._trailers = 0, bytearray(), None
        self._queue(_HEADERS, _END_HEADERS, self._stream, headers)
        data = memoryview(_MESSAGE_PREFIX.pack(0, len(request)) + request)
        while data:
            window = min(self._connection_window, self._initial_stream_window + self._stream_credit)
            size = min(len(data), _FRAME_BYTES_MAX, window)
            if size <= 0:
                self._receive(deadline)
                if self._has_ended():  # rejected early; the stream stays half open
                    self._reusable = False
                    return
                continue
            self._queue(_DATA, last_flags if size == len(data) else 0, self._stream, data[:size])
            self._connection_window -= size
            self._stream_credit -= size
            data = data[size:]

    def _has_ended(self) -> bool:
        return self._trailers is not None

    def _take_message(self) -> bytes | None:
        """Remove and return the next message of the response body, or None if it is incomplete."""
        if len(self._body) < _MESSAGE_PREFIX.size:
            return None
        compressed, length = _MESSAGE_PREFIX.unpack_from(self._body)
        if compressed or length > self._message_bytes_max:
            raise ConnectionError("the server sent a compressed or oversized message")
        end = _MESSAGE_PREFIX.size + length
        if len(self._body) < end:
            return None
        message = bytes(self._body[_MESSAGE_PREFIX.size : end])
        del self._body[:end]
        return message

    def _queue(self, kind: int, flags: int, stream: int, payload: bytes | memoryview) -> None:
        self._unsent += _FRAME_HEADER.pack(len(payload).to_bytes(3), kind, flags, stream)
        self._unsent += payload

    def _receive(self, deadline: float) -> None:
        """Send the queued frames, then wait for input and handle it."""
        while self._unsent:
            try:
                del self._unsent[: self._socket.send(self._unsent)]
            except ssl.SSLWantWriteError:
                self._wait_for(select.POLLOUT, deadline)
        self._wait_for(select.POLLIN, deadline)
        self._read()

    def _wait_for(self, event: int, deadline: float) -> None:
        if not self._is_ready_for(event, _remaining_seconds(deadline)):
            raise TimeoutError("the server did not respond in time")

    def _is_ready_for(self, event: int, seconds: float) -> bool:
        self._poll.register(self._socket, event)
        return bool(self._poll.poll(1000 * seconds))

    def _read(self) -> None:
        """Read at most one TLS record, so that none stays buffered where polling cannot see it."""
        try:
            data = self._socket.recv(_FRAME_BYTES_MAX)
        except ssl.SSLWantReadError:
            return
        if not data:
            raise ConnectionError("the server closed the connection")
        received = self._received
        received += data
        while len(received) >= _FRAME_HEADER.size:
            length, kind, flags, stream = _FRAME_HEADER.unpack_from(received)
            end = _FRAME_HEADER.size + int.from_bytes(length)
            if end > _FRAME_HEADER.size + _FRAME_BYTES_MAX:
                raise ConnectionError("the server sent an oversized frame")
            if len(received) < end:
                return
            payload = bytes(received[_FRAME_HEADER.size : end])
            del received[:end]
            if kind == _DATA:
                self._replenish_windows(len(payload))
            if not stream:
                self._handle_connection_frame(kind, flags, payload)
            elif stream == self._stream and self._trailers is None:
                self._handle_stream_frame(kind, flags, payload)

    def _replenish_windows(self, size: int) -> None:
        self._read_bytes += size
        if self._read_bytes >= _WINDOW_BYTES // 4:
            for stream in (0, self._stream):
                self._queue(_WINDOW_UPDATE, 0, stream, self._read_bytes.to_bytes(4))
            self._read_bytes = 0

    def _handle_stream_frame(self, kind: int, flags: int, payload: bytes) -> None:
        if kind == _WINDOW_UPDATE:
            self._stream_credit += int.from_bytes(payload)
        elif kind == _RST_STREAM:
            raise ConnectionError("the server aborted the call")
        elif kind in {_DATA, _HEADERS}:
            if flags & _PADDED:
                payload = payload[1 : len(payload) - int.from_bytes(payload[:1])]
            if kind == _DATA:
                self._body += payload
                if len(self._body) > self._message_bytes_max + 2 * _FRAME_BYTES_MAX:
                    raise ConnectionError("the server sent an oversized message")
            if flags & _END_STREAM:
                self._trailers = b"" if kind == _DATA else payload[5 if flags & _PRIORITY else 0 :]

    def _handle_connection_frame(self, kind: int, flags: int, payload: bytes) -> None:
        if kind == _WINDOW_UPDATE:
            self._connection_window += int.from_bytes(payload)
        elif kind == _GOAWAY:
            self._reusable = False
            if int.from_bytes(payload[:4]) < self._stream:
                raise ConnectionError("the server is shutting down")
        elif kind == _PING and not flags & _ACK:
            self._queue(_PING, _ACK, 0, payload)
        elif kind == _SETTINGS and not flags & _ACK:
            if len(payload) % _SETTING.size:
                raise ConnectionError("the server sent malformed settings")
            settings = dict(_SETTING.iter_unpack(payload))
            self._initial_stream_window = settings.get(_INITIAL_WINDOW_SIZE, self._initial_stream_window)
            self._queue(_SETTINGS, _ACK, 0, b"")


def _remaining_seconds(deadline: float) -> float:
    seconds = deadline - time.monotonic()
    if seconds <= 0:
        raise TimeoutError("the server did not respond in time")
    return seconds
