"""HTTP/1.1 request handling shared by the product's servers.

The REST API has its own asynchronous server and uses only :func:`split_target`. The cloud process, the
metrics listener and the external key manager subclass :class:`RequestHandler`.
"""

from __future__ import annotations

import io
import re
import socket
import time
from collections.abc import Iterable, Sequence
from contextlib import suppress
from http import HTTPStatus
from http.client import HTTPMessage, LineTooLong
from http.server import BaseHTTPRequestHandler
from typing import Any, ClassVar, Final

import httptools

from hsm_pool import limits

_ABSOLUTE_FORM: Final = re.compile(r"https?://([^/?#@]++)((?:[/?].*+)?)", re.ASCII | re.IGNORECASE)
_CONTENT_LENGTH: Final = re.compile(r"[0-9]{1,19}")
_DISCARDED_BYTES_MAX: Final = 64 * 1024 * 1024
_DISCARD_IDLE_SECONDS: Final = 2.0
_CHUNKED_HEAD: Final = b"POST / HTTP/1.1\r\nTransfer-Encoding: chunked\r\n\r\n"
_CHUNKED_OVERHEAD: Final = 8
"""The maximum size of a chunked body with its framing, as a multiple of the body size limit. One-byte chunks
make a body six times larger, so this allows any chunk size.
"""


def split_target(target: str) -> tuple[str, str]:
    """Split an HTTP request target (RFC 9112, 3.2) into its authority and its path with the query.

    The authority (host and port) is "" unless the target is an absolute URL.

    Raises:
        ValueError: The target is not a path, an http or https URL without user information, or ``*``.
    """
    if target.startswith("/") or target == "*":
        return "", target
    found = _ABSOLUTE_FORM.fullmatch(target)
    if found is None:
        raise ValueError("the request target must be a path or an absolute URL")
    return found[1], "/" + found[2].removeprefix("/")


class _Rejected(Exception):
    """Raised when a request body cannot be read. ``status`` is the HTTP status to respond with."""

    def __init__(self, status: HTTPStatus) -> None:
        super().__init__(status)
        self.status = status


class _TimedReader(io.RawIOBase):
    """Reads a request from a socket, and times out if it takes too long after its first byte."""

    def __init__(self, connection: socket.socket, seconds: float) -> None:
        self._connection = connection
        self._seconds = seconds
        self.deadline: float | None = None

    def readable(self) -> bool:
        return True

    def readinto(self, buffer: Any) -> int:
        count = self._connection.recv_into(buffer)
        if self.deadline is None:
            self.deadline = time.monotonic() + self._seconds
        elif time.monotonic() > self.deadline:
            raise TimeoutError
        return count


class _LimitedLines:
    """Reads lines from a stream, and raises LineTooLong once their total size exceeds a limit."""

    def __init__(self, stream: io.BufferedIOBase, bytes_max: int) -> None:
        self._stream = stream
        self._remaining = bytes_max

    def readline(self, _size: int = -1) -> bytes:
        line = self._stream.readline(max(self._remaining, 0) + 1)
        self._remaining -= len(line)
        if self._remaining < 0:
            raise LineTooLong("request")
        return line


class _Headers(HTTPMessage):
    def get_content_type(self) -> str:
        """Always return text/plain, so that the header parser never looks for a multipart boundary.

        Parsing a crafted boundary takes quadratic time.
        """
        return "text/plain"


class _ChunkedBody:
    def __init__(self) -> None:
        self.data = bytearray()
        self.complete = False

    def on_body(self, data: bytes) -> None:
        self.data += data

    def on_message_complete(self) -> None:
        self.complete = True


class RequestHandler(BaseHTTPRequestHandler):
    """Reads a whole request within size and time limits, then calls :meth:`serve`.

    It accepts absolute-form targets and chunked bodies, ignores ``Upgrade``, omits the body of a response to
    HEAD, and responds with 405 and ``Allow`` to a method that is not in :meth:`allowed_methods`.
    """

    protocol_version = "HTTP/1.1"
    MessageClass = _Headers
    body_bytes_max: ClassVar[int] = 32 * 1024
    request_seconds: ClassVar[float] = 10.0
    """The time limit for receiving a whole request. The separate ``timeout`` attribute limits each wait for
    more data.
    """
    keep_alive: ClassVar[bool] = False

    def allowed_methods(self) -> Sequence[str]:
        """Return the methods that ``self.path`` supports."""
        raise NotImplementedError

    def serve(self, body: bytes) -> None:
        """Handle the request. A subclass must implement this, and send its response with :meth:`respond`."""
        raise NotImplementedError

    def reject(self, status: HTTPStatus, headers: Iterable[tuple[str, str]] = ()) -> None:
        """Send an error response; a server with its own error format overrides this."""
        self.respond(status, f"{status.phrase}\n".encode(), [("Content-Type", "text/plain"), *headers])

    def respond(self, status: int, body: bytes, headers: Iterable[tuple[str, str]]) -> None:
        self.send_response(status)
        for name, value in headers:
            self.send_header(name, value)
        self.send_header("Content-Length", str(len(body)))
        if self.close_connection or not self.keep_alive:
            self.send_header("Connection", "close")
        self.end_headers()
        if self.command != "HEAD":
            self.wfile.write(body)

    def setup(self) -> None:
        super().setup()
        if self.connection.family != socket.AF_UNIX:
            # Otherwise a response waits about 40 ms for the delayed ACK of the previous write.
            self.connection.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
        self.rfile.close()
        self._reader = _TimedReader(self.connection, self.request_seconds)
        self.rfile = io.BufferedReader(self._reader)

    def parse_request(self) -> bool:
        """Parse the request line and headers, limiting their total size as the pool's REST API does."""
        stream = self.rfile
        remaining = limits.REST_HEADER_BYTES_MAX - len(self.raw_requestline)  # type: ignore[attr-defined]
        self.rfile = _LimitedLines(stream, remaining)  # type: ignore[assignment]
        try:
            return super().parse_request()
        finally:
            self.rfile = stream

    def _dispatch(self) -> None:
        try:
            body = self._read_body()
            _, self.path = split_target(self.path)
        except (_Rejected, ValueError) as error:
            self.close_connection = True  # the start of the next request is unknown
            status = error.status if isinstance(error, _Rejected) else HTTPStatus.BAD_REQUEST
            self.reject(status)
            if status == HTTPStatus.REQUEST_ENTITY_TOO_LARGE:
                self._discard_body()
            return
        self._reader.deadline = None
        allowed = self.allowed_methods()
        if self.command in allowed:
            self.serve(body)
        else:
            self.reject(HTTPStatus.METHOD_NOT_ALLOWED, [("Allow", ", ".join(allowed))])

    do_GET = do_HEAD = do_POST = do_PUT = do_PATCH = do_DELETE = do_OPTIONS = _dispatch  # noqa: N815

    def _discard_body(self) -> None:
        """Let the client finish sending. Otherwise it gets a connection reset instead of the response."""
        remaining = _DISCARDED_BYTES_MAX
        with suppress(OSError):  # including the request's time limit
            self.connection.settimeout(_DISCARD_IDLE_SECONDS)
            while remaining > 0 and (data := self.rfile.read1(64 * 1024)):
                remaining -= len(data)

    def _read_body(self) -> bytes:
        lengths = [value.strip() for value in self.headers.get_all("Content-Length", ())]
        codings = [value.strip().lower() for value in self.headers.get_all("Transfer-Encoding", ())]
        if codings == ["chunked"] and not lengths:
            return self._read_chunks()
        if codings or len(lengths) > 1 or not all(map(_CONTENT_LENGTH.fullmatch, lengths)):
            raise _Rejected(HTTPStatus.BAD_REQUEST)
        length = int(lengths[0]) if lengths else 0
        if length > self.body_bytes_max:
            raise _Rejected(HTTPStatus.REQUEST_ENTITY_TOO_LARGE)
        body = self.rfile.read(length)
        if len(body) < length:
            raise _Rejected(HTTPStatus.BAD_REQUEST)
        return body

    def _read_chunks(self) -> bytes:
        """Read and decode a chunked request body.

        The connection is read line by line. A chunked body always ends with a line break, so this never
        consumes bytes that belong to the next request.
        """
        body = _ChunkedBody()
        parser = httptools.HttpRequestParser(body)
        lines = _LimitedLines(self.rfile, _CHUNKED_OVERHEAD * self.body_bytes_max)
        try:
            parser.feed_data(_CHUNKED_HEAD)
            while not body.complete and (line := lines.readline()):
                parser.feed_data(line)
                if len(body.data) > self.body_bytes_max:
                    raise _Rejected(HTTPStatus.REQUEST_ENTITY_TOO_LARGE)
        except LineTooLong:
            raise _Rejected(HTTPStatus.REQUEST_ENTITY_TOO_LARGE) from None
        except (httptools.HttpParserError, httptools.HttpParserUpgrade):
            raise _Rejected(HTTPStatus.BAD_REQUEST) from None
        if not body.complete:
            raise _Rejected(HTTPStatus.BAD_REQUEST)
        return bytes(body.data)

    def log_message(self, format: str, *args: Any) -> None:  # noqa: A002 - the base class names it
        """Disable the base class's request logging, which would write untrusted request lines to the log."""
