"""Sends the product's own HTTP requests, with limits on their duration and on the size of the response.

It ignores the proxy variables, and follows no redirect. No request is sent twice.
"""

from __future__ import annotations

import http.client
import io
import json
import socket
import ssl
import time
from collections.abc import Mapping
from contextlib import closing
from typing import TYPE_CHECKING, Any, Final, NamedTuple, cast
from urllib.parse import urlsplit

from hsm_pool.common.network import trusted_cas

if TYPE_CHECKING:
    from hsm_pool.common.settings import Identity

_BYTES_MAX: Final = 16 * 1024 * 1024
_FAILOVER_SECONDS: Final = 2.0
_RequestWriter: Final = http.client.HTTPConnection
"""Bound on import, because VCR.py replaces the class during a user's test with one that sends nothing."""


class NotSent(OSError):
    """No connection was established, so the server has not seen the request."""


class NotListening(NotSent):
    """The connection was refused."""


class InvalidUrl(OSError):
    """The URL has characters that must be encoded, or its scheme is not the expected one."""


class Response(NamedTuple):
    status: int
    headers: http.client.HTTPMessage
    body: bytes

    def __repr__(self) -> str:
        return f"Response({self.status})"  # the body may contain a token

    @property
    def is_success(self) -> bool:
        return http.client.OK <= self.status < http.client.MULTIPLE_CHOICES

    def json(self) -> Any:
        """Parse the body, or raise ValueError."""
        try:
            return json.loads(self.body)
        except RecursionError:
            raise ValueError("the response is nested too deeply") from None


def tls_context(ca_file: str, identity: Identity | None = None) -> ssl.SSLContext:
    """Return a context that trusts ``ca_file``, or else the system. ``identity`` is a client certificate."""
    context = trusted_cas.client_context(ca_file)
    if identity:
        context.load_cert_chain(identity.certificate_file, identity.key_file)
    return context


def request(
    method: str,
    url: str,
    body: bytes | None = None,
    headers: Mapping[str, str] | None = None,
    *,
    tls: ssl.SSLContext | None,
    timeout_seconds: float,
    bytes_max: int = _BYTES_MAX,
    failover: bool = False,
) -> Response:
    """Send one request on a new :class:`Connection`, and return the response, whatever its status.

    Raises:
        OSError: There is no complete response within the limits. After NotSent, a retry is always safe.
    """
    target = urlsplit(url)._replace(scheme="", netloc="", fragment="").geturl()
    with closing(Connection(url, tls, timeout_seconds, bytes_max, failover=failover)) as connection:
        return connection.request(method, target, body, headers)


class Connection:
    """A connection to the server of ``url``, which can be used for many requests. Not thread-safe.

    It is opened by the first request, and again by the first one after a failure or :meth:`close`.

    Args:
        url: Only its scheme, host and port are used.
        tls: Verifies the server. The scheme must be https with it, and http without it.
        timeout_seconds: The limit for a whole request. It does not interrupt a name lookup.
        bytes_max: The limit for the body of a response.
        failover: Whether to stop connecting early, because the caller has another machine to try.
        proxy_url: A pool's gateway, which then resolves the host name.
        address: The address to connect to, so that the host name is not resolved.
    """

    def __init__(
        self,
        url: str,
        tls: ssl.SSLContext | None,
        timeout_seconds: float,
        bytes_max: int = _BYTES_MAX,
        *,
        failover: bool = False,
        proxy_url: str = "",
        address: str = "",
    ) -> None:
        self._url, self._proxy, self._address = urlsplit(url), urlsplit(proxy_url), address
        self._tls, self._timeout_seconds, self._bytes_max = tls, timeout_seconds, bytes_max
        self._connect_seconds = min(timeout_seconds, _FAILOVER_SECONDS) if failover else timeout_seconds
        self._socket: socket.socket | None = None

    def request(
        self, method: str, target: str, body: bytes | None = None, headers: Mapping[str, str] | None = None
    ) -> Response:
        """Send a request for a path with its query. The errors are those of :func:`request`."""
        deadline = _now() + self._timeout_seconds
        is_reusable = False
        try:
            scheme, port = ("https", http.client.HTTPS_PORT) if self._tls else ("http", http.client.HTTP_PORT)
            if self._url.scheme != scheme or not self._url.hostname:
                raise InvalidUrl(f"the URL must start with {scheme}://HOST")
            writer = _RequestWriter(self._url.hostname, self._url.port or port)
            writer.default_port = port  # it is omitted from the Host header
            writer.sock = self._socket = self._socket or self._connect(writer.host, writer.port)
            self._socket.settimeout(_remaining(deadline))
            writer.request(method, target, body, headers or {})
            response = _read_head(self._socket, method, deadline)
            content = response.read(self._bytes_max + 1)
            if len(content) > self._bytes_max:
                raise OSError(f"the response exceeds {self._bytes_max} bytes")
            if response.length:
                raise OSError("the response is incomplete")
            is_reusable = not response.will_close
            return Response(response.status, response.headers, content)
        except TimeoutError:
            raise TimeoutError(f"no complete response within {self._timeout_seconds:g} s") from None
        except (http.client.InvalidURL, UnicodeError):
            raise InvalidUrl("the URL has characters that must be encoded") from None
        except (http.client.HTTPException, ValueError) as error:  # its text may quote a secret header
            raise OSError(f"the request or the response is not valid HTTP ({type(error).__name__})") from None
        finally:
            if not is_reusable:
                self.close()

    def close(self) -> None:
        if self._socket:
            self._socket.close()
        self._socket = None

    def _connect(self, host: str, port: int) -> socket.socket:
        """Connect, and try a second time after a reset.

        The kernel also assigns connections of the shared REST port to a paused partition. The supervisor then
        resets them, and removes that partition from the port. No request has been sent at that point.
        """
        deadline = _now() + self._connect_seconds
        try:
            try:
                return self._connect_once(host, port, deadline)
            except (ConnectionResetError, ssl.SSLEOFError):
                return self._connect_once(host, port, deadline)
        except OSError as error:
            failure = NotListening if isinstance(error, ConnectionRefusedError) else NotSent
            raise failure(str(error)) from None

    def _connect_once(self, host: str, port: int, deadline: float) -> socket.socket:
        stream = _open(self._proxy.hostname or self._address or host, self._proxy.port or port, deadline)
        try:
            stream.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
            if self._proxy.hostname:
                stream.sendall(f"CONNECT {host}:{port} HTTP/1.1\r\nHost: {host}:{port}\r\n\r\n".encode())
                if (status := _read_head(stream, "CONNECT", deadline).status) != http.client.OK:
                    raise OSError(f"the proxy returned HTTP {status}")
            stream.settimeout(_remaining(deadline))
            return self._tls.wrap_socket(stream, server_hostname=host) if self._tls else stream
        except BaseException:
            stream.close()
            raise


def _open(host: str, port: int, deadline: float) -> socket.socket:
    """Try each address of a host. ``create_connection`` alone would give each one the whole timeout."""
    last_error = OSError("the host has no address")
    for *_, address in socket.getaddrinfo(host, port, type=socket.SOCK_STREAM):
        try:
            return socket.create_connection((str(address[0]), port), _remaining(deadline))
        except OSError as error:
            last_error = error
    raise last_error


def _read_head(stream: socket.socket, method: str, deadline: float) -> http.client.HTTPResponse:
    response = http.client.HTTPResponse(cast("socket.socket", _Reader(stream, deadline)), method=method)
    response.begin()
    return response


class _Reader(io.RawIOBase):
    """Reads from a socket until a deadline. A socket's timeout alone restarts with each received byte."""

    def __init__(self, stream: socket.socket, deadline: float) -> None:
        self._stream, self._deadline = stream, deadline

    def makefile(self, _mode: str) -> io.BufferedReader:
        return io.BufferedReader(self)

    def readable(self) -> bool:
        return True

    def readinto(self, buffer: Any) -> int:
        self._stream.settimeout(_remaining(self._deadline))
        return self._stream.recv_into(buffer)


def _remaining(deadline: float) -> float:
    if (seconds := deadline - _now()) <= 0:
        raise TimeoutError("timed out")
    return seconds


def _now() -> float:
    """Avoid ``time.monotonic`` where possible, because a user's test may have replaced it."""
    return time.clock_gettime(time.CLOCK_MONOTONIC) if hasattr(time, "CLOCK_MONOTONIC") else time.monotonic()
