"""TLS credentials and channel options of a client."""

from __future__ import annotations

import base64
from collections.abc import Callable
from datetime import UTC, datetime
from pathlib import Path
from typing import TypeVar

import grpc
from asn1crypto import parser

from hsm_pool import limits
from hsm_pool.client import real_clock
from hsm_pool.client.command_lines import command, quote
from hsm_pool.client.connection import ClientIdentity, Connection, NoClient, NotAClientDirectory
from hsm_pool.client.errors import PoolUnreachable
from hsm_pool.common.network import keepalive
from hsm_pool.common.network.addresses import is_loopback
from hsm_pool.common.network.inner_channels import DIRECT

T = TypeVar("T")

OPTIONS = (
    ("grpc.enable_retries", 0),
    *keepalive.CLIENT,
    ("grpc.initial_reconnect_backoff_ms", 50),
    # Despite its name, this is the timeout of a handshake. Calls give up sooner; see handshakes.py.
    # If packets are dropped, the keepalive's TCP timeout ends the attempt, so the next one is not delayed.
    ("grpc.min_reconnect_backoff_ms", 20_000),
    ("grpc.max_reconnect_backoff_ms", 500),
    ("grpc.use_local_subchannel_pool", 1),
    ("grpc.max_receive_message_length", limits.MESSAGE_BYTES_MAX),
    ("grpc.max_send_message_length", limits.MESSAGE_BYTES_MAX),
)


def open_channels(
    connection: Connection,
    client: str,
    token: str | None,
    channel: Callable[..., T],
    *,
    has_credential: bool = False,
) -> list[T]:
    """Open one gRPC channel per partition, authenticated with a client certificate or a bearer token.

    ``client`` names the certificate, and is ignored if a token is given. ``channel`` is a function such as
    ``grpc.secure_channel``. With ``has_credential``, the caller adds a token to each call.

    Raises:
        NoClient: No client has that name, or the pool accepts no tokens.
        PoolUnreachable: The client's certificate has expired.
    """
    if token is not None and has_credential:
        raise TypeError("pass either token or credential, not both")
    if token is None and not has_credential:
        if not all(entry.endpoint for entry in connection.partitions):
            raise NoClient("this port accepts only bearer tokens: pass credential= or token=")
        chosen = credentials(connection, client)
        return [
            channel(entry.endpoint, chosen, options=options_for(entry.endpoint))
            for entry in connection.partitions
        ]
    endpoints = [entry.token_endpoint for entry in connection.partitions if entry.token_endpoint]
    if len(endpoints) < len(connection.partitions):
        raise NoClient("the pool accepts no bearer tokens")
    tls = grpc.ssl_channel_credentials(Path(connection.client_ca_file).read_bytes())
    if token is not None:
        tls = grpc.composite_channel_credentials(tls, grpc.access_token_call_credentials(token))
    name = connection.server_name
    # The pool's gateway, which HTTPS_PROXY may name, does not forward to the gRPC port.
    named = (("grpc.ssl_target_name_override", name), DIRECT) if name else ()
    return [channel(endpoint, tls, options=(*options_for(endpoint), *named)) for endpoint in endpoints]


def options_for(endpoint: str) -> tuple[tuple[str, int], ...]:
    """Return the gRPC channel options for host:port. For a loopback address, they disable HTTP proxies."""
    host = endpoint.rpartition(":")[0].strip("[]")
    return (*OPTIONS, DIRECT) if is_loopback(host.lower()) else OPTIONS


def identity_of(connection: Connection, client: str) -> ClientIdentity:
    """Return a client's files: those that the connection file names, or else those in ``clients/``."""
    if client in connection.clients:
        return connection.clients[client]
    base = Path(connection.data_directory) / "clients" / client
    return ClientIdentity(f"{base}.crt", f"{base}.key")


def credentials(connection: Connection, client: str) -> grpc.ChannelCredentials:
    """Return the mutual TLS credentials of the named client.

    Raises:
        NoClient: No client has that name.
        PoolUnreachable: Its certificate has expired.
    """
    identity = identity_of(connection, client)
    if client not in connection.clients and not Path(identity.certificate_file).is_file():
        if connection.is_machine_directory:
            raise NotAClientDirectory
        raise NoClient(f"the pool has no client {quote(client)}")
    certificate = Path(identity.certificate_file).read_bytes()
    reject_expired(certificate, client)
    return grpc.ssl_channel_credentials(
        root_certificates=Path(connection.client_ca_file).read_bytes(),
        private_key=Path(identity.key_file).read_bytes(),
        certificate_chain=certificate,
    )


def reject_expired(
    certificate_pem: bytes, client: str, error: type[PoolUnreachable] = PoolUnreachable
) -> None:
    """Raise ``error`` if a client's certificate has expired. The TLS handshake would not say so."""
    expiry = expiry_of(certificate_pem)
    if expiry and expiry.timestamp() < real_clock.time():
        raise expiry_error(client, expiry, error)


def expiry_error(
    client: str, expiry: datetime, error: type[PoolUnreachable] = PoolUnreachable
) -> PoolUnreachable:
    return error(
        f"the certificate of client/{client} expired on {expiry:%Y-%m-%d}; renew it with: "
        + command("mhsm client renew {}", client),
        expired_client=client,
    )


def expiry_of(certificate_pem: bytes) -> datetime | None:
    """Return the expiry time (notAfter) of an X.509 v3 certificate, or None if it is malformed.

    A malformed certificate is reported later, by the TLS handshake. The field is parsed directly because
    importing a complete X.509 library would add 20 % to the start-up time of every command.
    """
    try:
        encoded = base64.b64decode(certificate_pem.split(b"-----")[2])
        # RFC 5280, 4.1: Certificate, tbsCertificate, validity (its fifth field), notAfter (its second).
        for skipped in (0, 0, 4, 1):
            for _ in range(skipped):
                encoded = encoded[parser.peek(encoded) :]
            encoded = parser.parse(encoded)[4]
        text = encoded.decode()
        if len(text) == len("YYMMDDHHMMSSZ"):
            text = ("20" if text < "50" else "19") + text
        return datetime.fromisoformat(f"{text[:8]}T{text[8:]}").astimezone(UTC)
    except (ValueError, IndexError, OverflowError):
        return None
