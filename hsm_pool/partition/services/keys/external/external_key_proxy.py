"""An HTTPS client for an external key manager, using mutual TLS.

The protocol follows the EKM Proxy API reference of Azure Managed HSM, version 0.1-preview.

A misbehaving server cannot stall the partition: each request ends within a second or two, and the size of the
response is limited. A DNS lookup that hangs blocks at most one thread.
"""

from __future__ import annotations

import http.client
import io
import json
import re
import socket
import ssl
import threading
from collections.abc import Mapping, Sequence
from dataclasses import dataclass
from typing import Any, Final, cast

from hsm_pool import limits
from hsm_pool.common.host_names import Endpoint
from hsm_pool.common.process.threads import NO_THREAD, try_start
from hsm_pool.errors import ExternalKeyManagerRefused, ExternalKeyManagerUnavailable, Overloaded
from hsm_pool.partition.deadline import Deadline

API_VERSION: Final = "0.1-preview"
_RECEIVED_BYTES: Final = 16 * 1024
_LENGTH: Final = re.compile(rb"\r\ncontent-length:[ \t]*([0-9]{1,9})[ \t]*\r\n", re.IGNORECASE)
_CODE: Final = re.compile(r"[0-9a-zA-Z_.-]{1,64}")
"""The accepted form of an error code. The code is the only part of the server's error response that is passed
on to callers.
"""
_RETRYABLE: Final = frozenset({http.client.REQUEST_TIMEOUT, http.client.TOO_MANY_REQUESTS})


def client_context(authorities: Sequence[bytes]) -> ssl.SSLContext:
    """Return a TLS 1.3 client context that trusts only the given CAs, which are in DER.

    Raises:
        ssl.SSLError: A certificate is invalid.
    """
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
    context.minimum_version = ssl.TLSVersion.TLSv1_3
    context.load_verify_locations(cadata=b"".join(authorities))
    return context


@dataclass(frozen=True, slots=True)
class Proxy:
    """The address and TLS settings for sending requests to an external key manager."""

    endpoint: Endpoint
    path_prefix: str
    context: ssl.SSLContext
    server_common_name: str = ""
    """The common name that the server's certificate must have, in addition to the host name; "" for any."""

    def post(self, path: str, payload: Mapping[str, Any]) -> Mapping[str, Any]:
        """POST a JSON request to ``path`` after the prefix, such as /info, and return the response's object.

        Raises:
            ExternalKeyManagerRefused: The server rejected the request with a 4xx status other than 408 or
                429.
            ExternalKeyManagerUnavailable: The connection failed or timed out, the server is temporarily
                unavailable, or the response is invalid.
        """
        body = json.dumps(payload).encode()
        target = f"{self.path_prefix}{path}?api-version={API_VERSION}"
        head = (
            f"POST {target} HTTP/1.1\r\nHost: {self.endpoint.host}:{self.endpoint.port}\r\n"
            f"Content-Type: application/json\r\nContent-Length: {len(body)}\r\nConnection: close\r\n\r\n"
        )
        try:
            with self._connect() as connection:
                received = _exchange(connection, head.encode() + body)
        except TimeoutError:
            raise ExternalKeyManagerUnavailable("the external key manager did not respond in time") from None
        except OSError as error:
            raise ExternalKeyManagerUnavailable(
                f"no connection to the external key manager: {_cause(error)}"
            ) from None
        return _read(received)

    def _connect(self) -> ssl.SSLSocket:
        until = Deadline.after(limits.EXTERNAL_KEY_CONNECT_SECONDS)
        plain = _plain_connection(self.endpoint, until)
        try:
            plain.settimeout(max(0.001, until.remaining()))
            connection = self.context.wrap_socket(plain, server_hostname=self.endpoint.host)
        except BaseException:
            plain.close()
            raise
        if self.server_common_name and self.server_common_name not in _common_names(connection):
            connection.close()
            raise ExternalKeyManagerUnavailable(
                "the external key manager's certificate does not match server_subject_common_name"
            )
        return connection


class _Lookup(threading.Thread):
    """Resolves one host name in a thread, because getaddrinfo can block for 30 seconds uninterruptibly."""

    def __init__(self, endpoint: Endpoint) -> None:
        super().__init__(name="external-key-manager-name", daemon=True)
        self.endpoint = endpoint
        self.addresses: list[tuple[str, int]] = []
        self.error: OSError | None = None
        self.done = threading.Event()
        """Callers wait for this, because concurrent calls of join() can fail on Python 3.11."""

    def run(self) -> None:
        """Resolve the host name, and store the addresses or the error."""
        try:
            addresses = socket.getaddrinfo(*self.endpoint, type=socket.SOCK_STREAM)
            self.addresses = [cast("tuple[str, int]", entry[4][:2]) for entry in addresses]
        except OSError as error:
            self.error = error
        finally:
            self.done.set()


_lookup: _Lookup | None = None
"""The most recent lookup. At most one is in progress at a time."""
_lookup_lock: Final = threading.Lock()


def _addresses(endpoint: Endpoint, until: Deadline) -> list[tuple[str, int]]:
    """Return the addresses of an endpoint.

    Raises:
        TimeoutError: The lookup did not finish before the deadline.
        OSError: The name could not be resolved.
    """
    global _lookup
    with _lookup_lock:
        if _lookup is None or _lookup.done.is_set():
            lookup = _Lookup(endpoint)
            if not try_start(lookup):
                raise Overloaded(NO_THREAD)
            _lookup = lookup
        lookup = _lookup
    lookup.done.wait(until.remaining())
    if lookup.error:
        raise lookup.error
    if not lookup.addresses or lookup.endpoint != endpoint:
        raise TimeoutError
    return lookup.addresses


def _plain_connection(endpoint: Endpoint, until: Deadline) -> socket.socket:
    last_error: OSError = TimeoutError()
    for address in _addresses(endpoint, until):
        try:
            return socket.create_connection(address, max(0.001, until.remaining()))
        except OSError as error:
            last_error = error
    raise last_error


def _exchange(connection: ssl.SSLSocket, request: bytes) -> bytes:
    """Send a request and return the raw response, within the time and size limits."""
    until = Deadline.after(limits.EXTERNAL_KEY_ANSWER_SECONDS)
    _set_timeout(connection, until)
    connection.sendall(request)
    received = b""
    while not _is_complete(received):
        _set_timeout(connection, until)
        part = connection.recv(_RECEIVED_BYTES)
        if not part:
            break
        received += part
        if len(received) > limits.EXTERNAL_KEY_ANSWER_BYTES_MAX:
            raise ExternalKeyManagerUnavailable("the external key manager's response is too long")
    return received


def _set_timeout(connection: ssl.SSLSocket, until: Deadline) -> None:
    """Make the socket's next operation time out at the deadline.

    Raises:
        TimeoutError: The deadline has passed. A timeout of zero would make the socket non-blocking instead.
    """
    seconds = until.remaining()
    if not seconds:
        raise TimeoutError
    connection.settimeout(seconds)


def _is_complete(received: bytes) -> bool:
    """Return whether the whole HTTP response has been received, according to its Content-Length.

    If there is no such header, return False: the response then ends when the connection closes.
    """
    head, end, body = received.partition(b"\r\n\r\n")
    length = _LENGTH.search(head + b"\r\n") if end else None
    return length is not None and len(body) >= int(length[1])


class _Received:
    """Wraps received bytes in the socket interface that http.client.HTTPResponse reads from."""

    def __init__(self, data: bytes) -> None:
        self._data = data

    def makefile(self, _: str) -> io.BytesIO:
        return io.BytesIO(self._data)


def _read(received: bytes) -> Mapping[str, Any]:
    response = http.client.HTTPResponse(cast("socket.socket", _Received(received)), method="POST")
    payload: Any = None
    status = 0
    try:
        response.begin()
        status = response.status
        payload = json.loads(response.read())
    except (http.client.HTTPException, ValueError, RecursionError):
        pass  # not valid HTTP or JSON; reported below
    if status == http.client.OK and isinstance(payload, dict):
        return payload
    if http.client.BAD_REQUEST <= status < http.client.INTERNAL_SERVER_ERROR and status not in _RETRYABLE:
        code = payload.get("code") if isinstance(payload, dict) else None
        code = code if isinstance(code, str) and _CODE.fullmatch(code) else "no code"
        raise ExternalKeyManagerRefused(
            f"the external key manager rejected the request: {status}, {code}", status=str(status), code=code
        )
    if status in _RETRYABLE or status >= http.client.INTERNAL_SERVER_ERROR:
        raise ExternalKeyManagerUnavailable(
            f"the external key manager is temporarily unavailable: HTTP {status}"
        )
    raise ExternalKeyManagerUnavailable("the server's response is not a valid external key manager response")


def _common_names(connection: ssl.SSLSocket) -> list[str]:
    subject: Any = (connection.getpeercert() or {}).get("subject", ())
    return [value for names in subject for name, value in names if name == "commonName"]


def _cause(error: OSError) -> str:
    if isinstance(error, ssl.SSLCertVerificationError):
        return f"its certificate is not accepted ({error.verify_message})"
    if isinstance(error, ssl.SSLError):
        return f"TLS failed with {error.reason or 'an error'}"
    return error.strerror or "the connection was closed"
