"""Terminates TLS for the blob endpoints, and streams each admitted request to the account's Azurite.

Azurite acknowledges a change while it is only in memory, so its index is saved before the response is used.
"""

from __future__ import annotations

import html
import http.client
import socket
import ssl
import threading
import uuid
from collections.abc import Iterable, Iterator
from contextlib import closing, contextmanager, suppress
from dataclasses import replace
from functools import partial
from http import HTTPStatus
from pathlib import Path
from typing import Any, Final

from hsm_pool import limits
from hsm_pool.cloud import internal_errors
from hsm_pool.cloud.blobs import operations, probes
from hsm_pool.cloud.blobs.access import Access, Account, has_key_signature, shared_key
from hsm_pool.cloud.blobs.emulators import Emulator, Emulators
from hsm_pool.cloud.messages import ApiError, Request, Response
from hsm_pool.common.azure.compat_rules import CONTAINER_EXISTS
from hsm_pool.common.network.connections import BoundedServer
from hsm_pool.common.network.http_requests import RequestHandler
from hsm_pool.common.process import open_files
from hsm_pool.data_directory.cloud_settings import (
    BLOB_CA_CERTIFICATE,
    BLOB_CERTIFICATE,
    BLOB_DOMAIN,
    LOOPBACK,
    PROBE_CERTIFICATE,
    PROBE_DOMAINS,
)

_DIRECTORY: Final = "blobs"
_CHUNK_BYTES: Final = 256 * 1024
_LENGTH_DIGITS_MAX: Final = 18
_XML: Final = (("Content-Type", "application/xml"),)
_BREAK_LEASE: Final = {"x-ms-lease-action": "break", "x-ms-lease-break-period": "0"}
_APPLIED: Final = {"PUT": (201, 409), "DELETE": (202, 404)}
"""The statuses after which a container exists, or is gone."""
_HOP_BY_HOP: Final = {"connection", "expect", "host", "keep-alive", "te", "transfer-encoding", "upgrade"}


class BlobServer(BoundedServer):
    """Listens on a free loopback port, and serves from its own threads until :meth:`close`."""

    def __init__(self, directory: Path, access: Access) -> None:
        self.access = access
        self.emulators = Emulators(
            directory / _DIRECTORY, directory / BLOB_CERTIFICATE, access.accounts.data_ids
        )
        self._azurite_context = ssl.create_default_context(cafile=directory.parent / BLOB_CA_CERTIFICATE)
        self._context = ssl.create_default_context(ssl.Purpose.CLIENT_AUTH)
        self._context.load_cert_chain(directory / BLOB_CERTIFICATE)
        self._context.sni_callback = self._select_certificate
        self._probe_context = ssl.create_default_context(ssl.Purpose.CLIENT_AUTH)
        self._probe_context.load_cert_chain(directory / PROBE_CERTIFICATE)
        self.queue_properties = probes.QueueProperties(directory / _DIRECTORY)
        connections_max = min(limits.BLOB_CONNECTIONS_MAX, open_files.limit() // 8)
        super().__init__((LOOPBACK, 0), _Handler, "blobs", connections_max)
        self.port: int = self.server_address[1]
        # Without a polling interval, so that an idle pool sleeps.
        threading.Thread(target=self.serve_forever, args=(None,), name="blobs", daemon=True).start()

    def _select_certificate(
        self, connection: ssl.SSLObject | ssl.SSLSocket, host: str | None, _: object
    ) -> None:
        if host and host.lower().endswith(PROBE_DOMAINS):
            connection.context = self._probe_context

    def finish_request(self, request: Any, client_address: Any) -> None:
        request.settimeout(limits.BLOB_IDLE_SECONDS)
        with suppress(OSError, http.client.HTTPException):
            _accept_tunnel(request)
            with self._context.wrap_socket(request, server_side=True) as connection:
                _Handler(connection, client_address, self)

    @contextmanager
    def start_request(
        self, request: Request, account: Account, emulator: Emulator
    ) -> Iterator[http.client.HTTPConnection]:
        """Yield a connection to Azurite that has the request line and the Host header."""
        with closing(
            http.client.HTTPConnection(LOOPBACK, emulator.port, limits.BLOB_IDLE_SECONDS)
        ) as azurite:
            azurite.connect()
            host = f"{account.name}.{BLOB_DOMAIN}"
            azurite.sock = self._azurite_context.wrap_socket(azurite.sock, server_hostname=host)
            azurite.putrequest(request.method, request.target, skip_host=True, skip_accept_encoding=True)
            # Azurite connects to the source of a copy if that has the request's host, so the two must differ.
            azurite.putheader("Host", f"{account.name}.blob.localhost")
            yield azurite

    def apply_containers(self, request: Request, account: Account, emulator: Emulator) -> None:
        """Apply Resource Manager's changes to Azurite. The next request retries a step that fails."""
        with emulator.containers_lock:
            existing, deleted = self.access.accounts.containers(account)
            emulator.containers -= deleted
            for name in deleted:
                self._change_container("DELETE", name, account, emulator)
                self.access.accounts.finish_deletion(account, name)
            if addressed := operations.container_and_blob(request.target)[0]:
                existing &= {addressed}
            creates = request.method == "PUT" and operations.changed_container(request)
            if creates and not self.access.compat.enforces(CONTAINER_EXISTS):
                return  # without the rule, a program may create an existing container again
            for name in existing - emulator.containers:
                self._change_container("PUT", name, account, emulator)
                emulator.containers.add(name)

    def record_container(self, account: Account, emulator: Emulator, name: str, *, exists: bool) -> None:
        """Tell Resource Manager about a container that a client has created or deleted."""
        with emulator.containers_lock:
            emulator.containers.discard(name)
            self.access.accounts.record_container(account, name, exists=exists)

    def send(self, request: Request, account: Account, emulator: Emulator) -> Response:
        """Sign a request of the pool itself with the account's key, and return Azurite's response."""
        request = replace(request, headers={**request.headers, "content-length": str(len(request.body))})
        with self.start_request(request, account, emulator) as azurite:
            for header in {**request.headers, "authorization": shared_key(request, account)}.items():
                azurite.putheader(*header)
            azurite.endheaders(request.body)
            with azurite.getresponse() as response:
                _save_changes(request, emulator)
                return Response(response.status, xml=response.read().decode())

    def _change_container(self, method: str, name: str, account: Account, emulator: Emulator) -> None:
        send = partial(self.send, account=account, emulator=emulator)
        target = f"/{name}?restype=container"
        if method == "DELETE":  # Resource Manager has already acknowledged the deletion
            send(Request("PUT", f"{target}&comp=lease", _BREAK_LEASE))
        if (status := send(Request(method, target)).status) not in _APPLIED[method]:
            raise ApiError(500, "InternalError", f"Azurite returned {status} for {method} {target}.")

    def close(self) -> None:
        self.socket.shutdown(socket.SHUT_RDWR)  # wakes the listening thread
        self.shutdown()
        self.server_close()
        self.emulators.close()


def _save_changes(request: Request, emulator: Emulator) -> None:
    """Save whatever the status is: a 404 or 409 can confirm another request's unsaved change."""
    if request.method not in {"GET", "HEAD", "OPTIONS"}:
        emulator.save()


def _accept_tunnel(connection: socket.socket) -> None:
    """Accept a CONNECT request, if the connection starts with one. The tunnel always ends at this server.

    Backup jobs use this server as their proxy, so that they never resolve an account's name. The gateway
    could forward them to Azure if the account were deleted during the job.
    """
    if connection.recv(1, socket.MSG_PEEK) == b"C":
        with connection.makefile("rb") as head:
            head.readline(limits.GATEWAY_REQUEST_BYTES_MAX)
            http.client.parse_headers(head)
        connection.sendall(b"HTTP/1.1 200 Connection established\r\n\r\n")


class _Handler(RequestHandler):
    server: BlobServer
    keep_alive = True
    request_seconds = limits.BLOB_REQUEST_SECONDS

    def _relay(self) -> None:
        self._unread, self._responding = 0, False
        try:
            request = self._request()
            account, headers = self.server.access.admit(request)
            if operations.service(request) == "queue":
                self._serve_queue_properties(account)
            elif self._reads_defaults(request, account, has_token="authorization" in headers):
                self.respond(200, probes.BLOB_DEFAULTS, _XML)
            else:
                with self.server.emulators.use(account.data_id, account.name, account.keys) as emulator:
                    self.server.apply_containers(request, account, emulator)
                    self._forward(request, account, emulator, headers)
        except ApiError as error:
            # A client that is still sending would see a reset instead of the error.
            for _ in self._body():
                pass
            self._send_error(error.response.status, error.code, str(error), error.response.headers.items())
        except (OSError, ValueError, http.client.HTTPException):
            self.close_connection = True
            if not self._responding:
                self._send_error(500, "InternalError", "The request could not be forwarded to Azurite.")
        except Exception as error:  # noqa: BLE001 - its text might quote a shared access signature
            self.close_connection = True
            reported = internal_errors.report(error, "blob request")
            if not self._responding:
                self._send_error(500, "InternalError", str(reported), reported.response.headers.items())
        self._reader.deadline = None

    do_GET = do_HEAD = do_POST = do_PUT = do_PATCH = do_DELETE = do_OPTIONS = _relay  # noqa: N815

    def _reads_defaults(self, request: Request, account: Account, *, has_token: bool) -> bool:
        """Return whether an authenticated request reads blob service properties that were never changed."""
        if request.method != "GET" or self._unread or not probes.is_probe(request):
            return False
        return not self.server.emulators.has_run(account.data_id) and (
            has_token or has_key_signature(request, account)
        )

    def _serve_queue_properties(self, account: Account) -> None:
        if self._unread > probes.BODY_BYTES_MAX:
            raise ApiError(
                413, "RequestBodyTooLarge", f"The body must have at most {probes.BODY_BYTES_MAX} bytes."
            )
        body = b"".join(self._body())
        if self.command == "PUT":
            self.server.queue_properties.update(account.data_id, body)
            self.respond(202, b"", ())
        else:
            self.respond(200, self.server.queue_properties.read(account.data_id), _XML)

    def _request(self) -> Request:
        """Return the request without its body."""
        headers = {name.lower(): ",".join(self.headers.get_all(name, ())) for name in self.headers}
        length = headers.get("content-length", "0")
        if "transfer-encoding" in headers or not length.isdecimal() or len(length) > _LENGTH_DIGITS_MAX:
            self.close_connection = True
            raise ApiError(411, "MissingContentLengthHeader", "The request must have one Content-Length.")
        self._unread = int(length)
        return Request(self.command, self.path, headers)

    def _body(self) -> Iterable[bytes]:
        while self._unread:
            if not (data := self.rfile.read(min(self._unread, _CHUNK_BYTES))):
                raise ConnectionError
            self._unread -= len(data)
            yield data

    def _forward(
        self, request: Request, account: Account, emulator: Emulator, replaced: dict[str, str]
    ) -> None:
        with self.server.start_request(request, account, emulator) as azurite:
            for header, value in self.headers.items():  # metadata names keep their case
                if header.lower() not in _HOP_BY_HOP and header.lower() not in replaced:
                    azurite.putheader(header, value)
            for header, value in replaced.items():
                azurite.putheader(header, value)
            azurite.endheaders()
            for data in self._body():
                with suppress(OSError):  # Azurite may have sent an error without reading the body
                    azurite.send(data)
            with azurite.getresponse() as response:
                _save_changes(request, emulator)
                container = operations.changed_container(request)
                if container and response.status in {HTTPStatus.CREATED, HTTPStatus.ACCEPTED}:
                    self.server.record_container(account, emulator, container, exists=request.method == "PUT")
                self._send_head(response)
                self._send_body(response)

    def _send_head(self, response: http.client.HTTPResponse) -> None:
        self._responding = True
        self.send_response_only(response.status, response.reason)
        for header, value in response.getheaders():
            if header.lower() not in _HOP_BY_HOP:
                self.send_header(header, value)
        if response.length is None:
            self.send_header("Transfer-Encoding", "chunked")
        self.end_headers()

    def _send_body(self, response: http.client.HTTPResponse) -> None:
        chunked = response.length is None
        while data := response.read(_CHUNK_BYTES):
            self.wfile.write(b"%x\r\n%b\r\n" % (len(data), data) if chunked else data)
        if chunked:
            self.wfile.write(b"0\r\n\r\n")
        elif response.length:
            raise ConnectionError

    def _send_error(
        self, status: int, code: str, message: str, headers: Iterable[tuple[str, str]] = ()
    ) -> None:
        body = (
            '<?xml version="1.0" encoding="utf-8"?>'
            f"<Error><Code>{code}</Code><Message>{html.escape(message, quote=False)}</Message></Error>"
        )
        own = {
            "Content-Type": "application/xml",
            "x-ms-error-code": code,
            "x-ms-request-id": str(uuid.uuid4()),
        }
        self.respond(status, body.encode(), (own | dict(headers)).items())
