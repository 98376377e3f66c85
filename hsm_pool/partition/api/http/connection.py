"""An HTTP/1.1 connection with size and time limits. Requests are fully buffered and handled in order.

The llhttp parser rejects ambiguous requests but enforces no limits of its own. Every method runs on the event
loop thread.
"""

from __future__ import annotations

import asyncio
import math
import socket
import struct
import time
from collections import deque
from contextlib import suppress
from email.utils import formatdate
from functools import lru_cache
from http import HTTPStatus
from typing import Any, Final, Protocol

import httptools
import orjson

from hsm_pool import limits
from hsm_pool.common.azure.azure_subscription import RESET_HEADER
from hsm_pool.common.network.http_requests import split_target
from hsm_pool.partition.api.http.messages import RESET_CONNECTION, HttpRequest, HttpResponse, error_body
from hsm_pool.partition.deadline import boot_time

_UNIQUE_HEADERS: Final = frozenset({"authorization", "host", "traceparent", RESET_HEADER})
_STORED_HEADERS: Final = {
    name.encode("ascii"): name
    for name in (
        *_UNIQUE_HEADERS,
        "content-length",
        "content-type",
        "expect",
        "transfer-encoding",
        "user-agent",
    )
}
_HOST_LENGTH_MAX: Final = 260
"""The maximum length of a Host header: a DNS name plus a port. It is limited because Host values are used as
cache keys even before the caller is authenticated.
"""
_FIXED: Final = (
    "Cache-Control: no-cache\r\n"
    "Strict-Transport-Security: max-age=31536000; includeSubDomains\r\n"
    "X-Content-Type-Options: nosniff\r\n"
)
_JSON: Final = "Content-Type: application/json; charset=utf-8\r\n"
_NO_CONTENT: Final = 204
_UNAVAILABLE: Final = 503
_HEADS: Final = {
    status.value: (
        f"HTTP/1.1 {status.value} {status.phrase}\r\n{_FIXED}{'' if status == _NO_CONTENT else _JSON}"
    )
    for status in HTTPStatus
}
"""The status line and fixed headers for each status code."""
_CONTINUE: Final = b"HTTP/1.1 100 Continue\r\n\r\n"
_REJECTIONS: Final = {
    400: ("BadParameter", "the request is not valid HTTP/1.1"),
    413: ("RequestEntityTooLarge", "the request body is too large"),
    431: ("RequestHeaderFieldsTooLarge", "the request line and headers are too large"),
    503: ("ServiceUnavailable", "this partition is receiving too much request data; retry later"),
}


class _Rejected(Exception):
    """The request is malformed or exceeds a limit, and is rejected with this HTTP status."""

    def __init__(self, status: int) -> None:
        super().__init__(status)
        self.status = status


class Listener(Protocol):
    connections: dict[Connection, None]
    """The open connections, ordered from longest idle to most recently active."""
    body_bytes: int
    """The total size of the request bodies that are being received."""

    def make_room(self, connection: Connection) -> None:
        """Close the connection with the oldest unfinished upload, to free memory for ``connection``."""

    def dispatch(self, connection: Connection, request: HttpRequest) -> None:
        """Start handling a request.

        The server passes the response to :meth:`Connection.respond` later, after this method has returned.
        """


class Connection(asyncio.Protocol):
    """The asyncio protocol for one client connection."""

    def __init__(self, listener: Listener) -> None:
        self._listener = listener
        self._parser = httptools.HttpRequestParser(self)
        self._transport: Any = None
        self._address = ""
        self._requests: deque[tuple[HttpRequest, bool]] = deque()
        """Complete requests that await a response, each with its keep-alive flag."""
        self._busy = False
        self._ended = False
        self._unread = False
        """Whether the write buffer is full because the client is not reading responses."""
        self._paused = False
        """Whether reading is paused because a request is in progress."""
        self._reading = False
        self._in_head = False
        """Whether the parser is in a line-based part of the request: the request line and headers, a chunk
        header or the trailers.
        """
        self._past_head = False
        self._head_bytes = self._line_bytes = 0
        """The bytes in complete header lines and in the current incomplete line."""
        self._headers: dict[str, str] = {}
        self._body = bytearray()
        self._target = b""
        self._last_token: dict[str, bytes] = {}
        self.until = math.inf
        """The boot-clock time at which the connection is closed unless there is activity."""

    # -- asyncio ---------------------------------------------------------------------------

    def connection_made(self, transport: Any) -> None:
        self._transport = transport
        peer = transport.get_extra_info("peername")
        self._address = peer[0] if isinstance(peer, tuple) else ""
        self._mark_idle()

    def connection_lost(self, exc: Exception | None) -> None:
        del exc
        self._ended = True
        self._requests.clear()
        self._drop_body()
        self._listener.connections.pop(self, None)

    def data_received(self, data: bytes) -> None:
        if self._ended:
            return
        try:
            try:
                self._parser.feed_data(data)
            except httptools.HttpParserUpgrade as upgrade:
                self._ignore_upgrade(memoryview(data)[upgrade.args[0] :])
            if self._in_head:
                # The parser buffers an incomplete line without limit, so count it here.
                lines = data.rfind(b"\n") + 1
                self._line_bytes = len(data) - lines + (0 if lines else self._line_bytes)
                self._check_head_size(self._line_bytes)
        except _Rejected as refused:
            self._reject(refused.status)
        except httptools.HttpParserCallbackError as error:
            cause = error.__context__
            self._reject(cause.status if isinstance(cause, _Rejected) else 400)
        except httptools.HttpParserError:
            self._reject(400)
        if self._busy and not self._ended:
            # Apply backpressure to a client that pipelines requests.
            self._paused = True
            self._transport.pause_reading()
        self._advance()

    def eof_received(self) -> None:
        """Let asyncio close the connection. A client that sends EOF is no longer waiting for a response."""

    def pause_writing(self) -> None:
        """Stop handling requests until the client reads its responses."""
        self._unread = self._paused = True
        self._transport.pause_reading()
        self.until = boot_time() + limits.REST_REQUEST_SECONDS

    def resume_writing(self) -> None:
        self._unread = False
        self._resume()
        self._mark_idle()
        self._advance()

    # -- httptools -------------------------------------------------------------------------

    def on_message_begin(self) -> None:
        """Reset the per-request state and start the request timeout."""
        self._reading = self._in_head = True
        self._past_head = False
        self._headers, self._target = {}, b""
        self._head_bytes = self._line_bytes = 0
        if not self._busy:
            self.until = boot_time() + limits.REST_REQUEST_SECONDS

    def on_url(self, url: bytes) -> None:
        self._target += url

    def on_header(self, name: bytes, value: bytes) -> None:
        """Count a header against the size limit, and store it if it is one that the server uses."""
        self._head_bytes += len(name) + len(value)
        if self._past_head:  # trailers are ignored
            self._check_head_size(0)
        elif header := _STORED_HEADERS.get(name.lower()):
            text = value.decode("latin-1").rstrip(" \t")
            if header in self._headers:
                if header in _UNIQUE_HEADERS:
                    raise _Rejected(400)
                text = f"{self._headers[header]}, {text}"  # RFC 9110, 5.3
            self._headers[header] = text

    def on_headers_complete(self) -> None:
        """Check the size limits and the Host header, and send 100 Continue if the client expects it."""
        self._in_head, self._past_head = False, True
        self._head_bytes += len(self._target)
        self._check_head_size(0)
        headers = self._headers
        # The parser has validated the number.
        if "content-length" in headers and int(headers["content-length"]) > limits.REST_BODY_BYTES_MAX:
            raise _Rejected(413)
        if "host" not in headers and self._parser.get_http_version() == "1.1":
            raise _Rejected(400)
        expects = "expect" in headers and "100-continue" in headers.pop("expect").lower()
        if expects and not self._busy and not self._requests:
            self._transport.write(_CONTINUE)

    def on_chunk_header(self) -> None:
        """Apply the header size limits to the data that follows a chunk header in a chunked request body.

        The last chunk can be followed by HTTP trailer fields, which must obey the same limits as headers.
        """
        self._in_head = True

    def on_body(self, data: bytes) -> None:
        """Buffer a fragment of the body and enforce the body size limits."""
        self._in_head = False
        self._listener.body_bytes += len(data)
        self._body += data
        if len(self._body) > limits.REST_BODY_BYTES_MAX:
            raise _Rejected(413)
        if self._listener.body_bytes > limits.REST_BODIES_BYTES_MAX:
            self._listener.make_room(self)
            if self._ended:
                raise _Rejected(503)

    def on_message_complete(self) -> None:
        parser, headers = self._parser, self._headers
        if parser.should_upgrade():
            return  # the parser skipped the body: see _ignore_upgrade
        self._reading = self._in_head = False
        method = parser.get_method().decode()
        target = self._target.decode("latin-1")
        if target[0] != "/":
            authority, target = split_target(target)
            if authority:
                headers["host"] = authority  # RFC 9112, 3.2.2
        if len(headers.get("host", "")) > _HOST_LENGTH_MAX:
            raise _Rejected(400)
        missing_length = (
            "content-length" not in headers and method == "POST" and "transfer-encoding" not in headers
        )
        request = HttpRequest(
            method, target, headers, bytes(self._body), self._address, missing_length, self._last_token
        )
        self._drop_body()
        self._requests.append((request, parser.should_keep_alive()))

    # -- responses -------------------------------------------------------------------------

    def respond(self, response: HttpResponse) -> None:
        """Send the response to the current request and dispatch the next one."""
        self._busy = False
        if self._ended:
            return
        if response is RESET_CONNECTION:
            # Closing a socket whose linger time is 0 sends a TCP reset.
            with suppress(OSError):  # the client has disconnected
                connected = self._transport.get_extra_info("socket")
                connected.setsockopt(socket.SOL_SOCKET, socket.SO_LINGER, struct.pack("ii", 1, 0))
            self.close()
            return
        self._send(response)
        self._advance()

    def close(self) -> None:
        """Abort the connection without flushing buffered data."""
        self._ended = True
        self._drop_body()
        if self._transport:
            self._transport.abort()

    @property
    def sends_body(self) -> bool:
        """Whether a request body has been partly received."""
        return bool(self._body)

    @property
    def busy(self) -> bool:
        return self._busy

    def is_open(self) -> bool:
        """Return whether a response can still be sent. Worker threads may call this method too."""
        return not self._ended

    def _advance(self) -> None:
        if self._requests and not (self._busy or self._unread or self._ended):
            self._busy = True
            self.until = math.inf
            self._listener.dispatch(self, self._requests[0][0])

    def _send(self, response: HttpResponse) -> None:
        request, keep_alive = self._requests.popleft()
        # Close after a 503, so that the client's next connection may reach a healthy partition.
        keep_alive = keep_alive and response.status != _UNAVAILABLE
        if self._paused:
            self._resume()
        self._mark_idle()
        self._transport.write(_serialize(response, keep_alive=keep_alive, head_only=request.method == "HEAD"))
        if not keep_alive:
            self._ended = True
            self._requests.clear()
            self._transport.close()

    def _resume(self) -> None:
        """Resume reading from the socket, but only if all pipelined requests have been handled.

        Waiting until then keeps the queue of requests from growing without limit.
        """
        if not self._requests:
            self._paused = False
            self._transport.resume_reading()

    def _ignore_upgrade(self, rest: memoryview) -> None:
        """Continue in HTTP/1.1 after a request that offers another protocol (RFC 9110, 7.8).

        httptools stops after the headers of such a request. A new parser gets the same request line and
        headers without the upgrade offer, and then the remaining input, which starts with the body.
        """
        while True:
            method, version = self._parser.get_method(), self._parser.get_http_version()
            if method == b"CONNECT":
                raise _Rejected(400)
            headers = [(name.encode(), value.encode("latin-1")) for name, value in self._headers.items()]
            if not self._parser.should_keep_alive():
                headers.append((b"connection", b"close"))
            lines = b"".join(b"%b: %b\r\n" % header for header in headers)
            self._parser = httptools.HttpRequestParser(self)
            self._parser.feed_data(
                b"%b %b HTTP/%b\r\n%b\r\n" % (method, self._target, version.encode(), lines)
            )
            try:
                self._parser.feed_data(rest)
            except httptools.HttpParserUpgrade as upgrade:
                rest = rest[upgrade.args[0] :]
            else:
                return

    def _reject(self, status: int) -> None:
        """Send an error response and stop parsing, because the start of the next request cannot be found."""
        code, message = _REJECTIONS[status]
        self._drop_body()
        if self._busy or self._requests or self._ended:
            self.close()
            return
        response = HttpResponse(status, {}, orjson.dumps(error_body(code, message)))
        self._transport.write(_serialize(response, keep_alive=False))
        # Closing now would lose the response for a client that is still sending, so read and discard.
        self._ended = True
        self.until = boot_time() + limits.REST_REQUEST_SECONDS

    def _check_head_size(self, incomplete_bytes: int) -> None:
        if self._head_bytes + incomplete_bytes > limits.REST_HEADER_BYTES_MAX:
            raise _Rejected(431)

    def _mark_idle(self) -> None:
        """Restart the idle timeout and mark this connection as the most recently active."""
        self._listener.connections.pop(self, None)
        self._listener.connections[self] = None
        seconds = limits.REST_REQUEST_SECONDS if self._reading else limits.REST_SILENCE_SECONDS
        self.until = boot_time() + seconds

    def _drop_body(self) -> None:
        self._listener.body_bytes -= len(self._body)
        self._body = bytearray()


@lru_cache(maxsize=1)
def _date_header(seconds: int) -> str:
    """Return the Date header line (RFC 9110, 6.6.1) for the Unix time ``seconds``."""
    return f"Date: {formatdate(seconds, usegmt=True)}\r\n"


def _serialize(response: HttpResponse, *, keep_alive: bool, head_only: bool = False) -> bytes:
    status, headers, body = response
    lines = "" if keep_alive else "Connection: close\r\n"
    for name, value in headers.items():
        lines += f"{name}: {value}\r\n"
    if status != _NO_CONTENT:
        lines += f"Content-Length: {len(body)}\r\n"
    head = f"{_HEADS[status]}{_date_header(int(time.time()))}{lines}\r\n".encode("ascii")
    return head if head_only else head + body
