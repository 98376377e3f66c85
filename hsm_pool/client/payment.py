"""Clients for the Payment HSM: one sends payShield host commands, and one makes management calls."""

from __future__ import annotations

import socket
import ssl
from contextlib import suppress
from pathlib import Path
from typing import Any, Final, Self

from hsm_pool.client.calls import Call, Kind
from hsm_pool.client.connection import Connection, NoClient, PaymentConnection, load_running
from hsm_pool.client.errors import PoolUnreachable
from hsm_pool.client.messages import request_id_or_new
from hsm_pool.client.pool import Pool
from hsm_pool.client.transport.channels import reject_expired
from hsm_pool.errors import OperationNotPermitted, PayloadTooLarge
from mhsm.payment.v1 import payment_pb2, payment_pb2_grpc

__all__ = ["PaymentAdmin", "PaymentHost"]

_FRAME_BYTES_MAX: Final = 0xFFFF
_SHORT_ATTEMPT_SECONDS: Final = 2.0


class _CertificateExpired(PoolUnreachable, OSError):
    """It is also an OSError, because callers of :class:`PaymentHost` catch that for a failed connection."""


def payment_of(connection: Connection) -> PaymentConnection:
    """Raise OperationNotPermitted if the pool has no Payment HSM."""
    if connection.payment is None:
        raise OperationNotPermitted("the pool has no Payment HSM: it was not started with mhsm up --payment")
    return connection.payment


def _connect(endpoint: str, context: ssl.SSLContext, timeout_seconds: float) -> ssl.SSLSocket:
    host, _, port = endpoint.rpartition(":")
    with socket.create_connection((host, int(port)), timeout_seconds) as plain:
        plain.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
        return context.wrap_socket(plain, server_hostname=host)


def _connect_to_any(endpoint: str, context: ssl.SSLContext, timeout_seconds: float) -> ssl.SSLSocket:
    """Connect to the shared port, and retry if the kernel assigns the connection to a paused partition.

    Short attempts use up to half of the timeout. The last attempt gets the rest, for a slow machine.
    """
    short_attempts = int(timeout_seconds / 2 / _SHORT_ATTEMPT_SECONDS)
    for _ in range(short_attempts):
        with suppress(TimeoutError):
            return _connect(endpoint, context, _SHORT_ATTEMPT_SECONDS)
    return _connect(endpoint, context, timeout_seconds - short_attempts * _SHORT_ATTEMPT_SECONDS)


class PaymentHost:
    """A mutual TLS connection for sending payShield host commands to the Payment HSM.

    It is not thread-safe, and it does not reconnect.

    Args:
        connection: The connection file's content.
        client: The name of the client certificate to use. The default is the certificate that the pool
            created for development.
        partition: The partition to connect to; by default any that is serving.
        timeout_seconds: The limit for connecting, and for each read and write.

    Raises:
        OSError: The connection failed. :meth:`send` and :meth:`receive` also raise it.
        PoolUnreachable: The client's certificate has expired. This error is an OSError too.
    """

    def __init__(
        self,
        connection: Connection,
        client: str = "",
        *,
        partition: int | None = None,
        timeout_seconds: float = 60.0,
    ) -> None:
        payment = payment_of(connection)
        files = Path(payment.certificate_file), Path(payment.key_file)
        if client:
            files = files[0].parent / f"{client}.crt", files[1].parent / f"{client}.key"
        if not files[0].is_file():
            raise NoClient(f"the pool has no client {client or files[0].stem}")
        reject_expired(files[0].read_bytes(), files[0].stem, _CertificateExpired)
        context = ssl.create_default_context(cafile=payment.ca_file)
        context.load_cert_chain(*files)
        if partition is None:
            self._socket = _connect_to_any(payment.endpoint, context, timeout_seconds)
        else:
            self._socket = _connect(payment.endpoints[partition], context, timeout_seconds)
        self._socket.settimeout(timeout_seconds)
        self._reader = self._socket.makefile("rb")
        self._header = b"0" * payment.header_bytes

    @classmethod
    def connect(cls, path: Path | str, client: str = "", *, partition: int | None = None) -> Self:
        """Connect to a pool, given the path of its connection file or data directory."""
        return cls(load_running(Path(path)), client, partition=partition)

    def command(self, request: bytes) -> bytes:
        """Send a host command and return its response.

        The request starts with the command code and the response with the response code. This class adds and
        removes the length prefix and the message header.
        """
        self.send(request)
        return self.receive()

    def send(self, *requests: bytes) -> None:
        """Send requests without waiting. Their responses arrive in the same order."""
        bodies = [self._header + request for request in requests]
        if any(len(body) > _FRAME_BYTES_MAX for body in bodies):
            raise PayloadTooLarge(f"a message must be at most {_FRAME_BYTES_MAX} bytes")
        self._socket.sendall(b"".join(len(body).to_bytes(2) + body for body in bodies))

    def receive(self) -> bytes:
        """Return the next response."""
        return self._read(int.from_bytes(self._read(2)))[len(self._header) :]

    def close(self) -> None:
        """Close the connection."""
        self._reader.close()
        self._socket.close()

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_: object) -> None:
        self.close()

    def _read(self, count: int) -> bytes:
        data = self._reader.read(count)
        if len(data) < count:
            raise ConnectionResetError("the partition closed the connection")
        return data


class PaymentAdmin:
    """Manages the Payment HSM through PaymentService, using a pool client's failover and retries.

    Raises:
        OperationNotPermitted: The pool has no Payment HSM.
    """

    def __init__(self, pool: Pool) -> None:
        self.connection = payment_of(pool.connection)
        self._pool = pool

    def status(self) -> payment_pb2.GetPaymentStatusResponse:
        """Return the status of the Payment HSM.

        The status lists the local master keys (LMKs), the restricted activities that are currently
        authorized, and the recent approval ceremonies.
        """
        request = payment_pb2.GetPaymentStatusRequest()
        response: payment_pb2.GetPaymentStatusResponse = self._run("GetPaymentStatus", request, "read")
        return response

    def begin(self, proposal: payment_pb2.Proposal, request_id: str | None = None) -> payment_pb2.Ceremony:
        """Propose a change to the Payment HSM, and return the ceremony in which officers approve it.

        If the change needs no approval by officers, the returned ceremony is already complete.
        """
        request = payment_pb2.BeginPaymentCeremonyRequest(
            request_id=request_id_or_new(request_id), proposal=proposal
        )
        return self._step("BeginPaymentCeremony", request)

    def approve(self, ceremony_id: str, signature: bytes, component: bytes = b"") -> payment_pb2.Ceremony:
        """Submit one security officer's signed approval of a proposed change (a ceremony).

        If the proposed change builds a key from components that several officers hold, pass this officer's
        component in ``component``.
        """
        request = payment_pb2.ApprovePaymentCeremonyRequest(
            ceremony_id=ceremony_id, signature=signature, component=component
        )
        return self._step("ApprovePaymentCeremony", request)

    def cancel(self, ceremony_id: str) -> payment_pb2.Ceremony:
        """Cancel a proposed change (a ceremony), and discard any key components submitted for it."""
        return self._step(
            "CancelPaymentCeremony", payment_pb2.CancelPaymentCeremonyRequest(ceremony_id=ceremony_id)
        )

    def _step(self, method: str, request: Any) -> payment_pb2.Ceremony:
        ceremony: payment_pb2.Ceremony = self._run(method, request, "mutation").ceremony
        return ceremony

    def _run(self, method: str, request: Any, kind: Kind) -> Any:
        return self._pool._run(
            Call(payment_pb2_grpc.PaymentServiceStub, method, request, kind, lambda response: response)
        )
