"""An external key manager (EKM) server. A pool uses its keys without ever seeing the key material.

Source: EKM Proxy API reference of Azure Managed HSM, version 0.1-preview.
"""

from __future__ import annotations

import http.server
import json
import ssl
import tempfile
import threading
import urllib.parse
from collections.abc import Callable, Iterable, Mapping, Sequence
from http import HTTPStatus
from pathlib import Path
from typing import Any, Final, Self

from cryptography import x509
from cryptography.hazmat.primitives import hashes, keywrap, serialization
from cryptography.hazmat.primitives.asymmetric import padding, rsa

from hsm_pool.common.network.connections import BoundedServer
from hsm_pool.common.network.http_requests import RequestHandler
from hsm_pool.node.provisioning.pki import Authority
from security_domain.encoding import decode_lenient, encode

Key = rsa.RSAPrivateKey | bytes
"""An RSA private key, or an AES key as bytes."""

API_VERSION: Final = "0.1-preview"
_BODY_BYTES_MAX: Final = 64 * 1024
_CONNECTIONS_MAX = 256
_SILENCE_SECONDS: Final = 10
_HASHES: Final = {"RSA-OAEP-256": hashes.SHA256(), "RSA-OAEP": hashes.SHA1()}  # noqa: S303 - as named
_WRAPS: Final = {
    "A256KW": (keywrap.aes_key_wrap, keywrap.aes_key_unwrap),
    "A256KWP": (keywrap.aes_key_wrap_with_padding, keywrap.aes_key_unwrap_with_padding),
}
_OPERATIONS: Final = ["wrapKey", "unwrapKey"]


class Refused(Exception):
    """A request failed with this HTTP status and error code."""

    def __init__(self, status: HTTPStatus, code: str) -> None:
        super().__init__(code)
        self.status = status
        self.code = code


class ExternalKeyManager:
    """An EKM proxy server that listens on loopback only. Use it as a context manager.

    ``keys`` are by external key ID, and those added later are served too. A client's certificate must be from
    one of ``ca_certificates`` (DER), with the common name ``client_name``. Port 0 selects a free port.

    Raises:
        OSError: The port is in use.
    """

    def __init__(
        self, keys: dict[str, Key], ca_certificates: Sequence[bytes], client_name: str, port: int = 0
    ) -> None:
        self.keys = keys
        self._client_name = client_name
        authority = Authority("external key manager")
        certificate = x509.load_pem_x509_certificate(authority.certificate_pem)
        self.server_ca_certificate = certificate.public_bytes(serialization.Encoding.DER)
        """The DER CA certificate that a pool must trust to connect to this server."""
        context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
        context.minimum_version = ssl.TLSVersion.TLSv1_3
        context.verify_mode = ssl.CERT_REQUIRED
        context.load_verify_locations(cadata=b"".join(ca_certificates))
        with tempfile.TemporaryDirectory() as directory:
            identity = Path(directory) / "identity.pem"
            identity.touch(0o600)
            identity.write_bytes(b"".join(authority.issue("urn:external-key-manager", server=True)))
            context.load_cert_chain(identity)
        self._server = BoundedServer(
            ("127.0.0.1", port), self._handler(), "external key manager", _CONNECTIONS_MAX
        )
        # Handshake in each connection's own thread, so that a stalled client does not block others.
        self._server.socket = context.wrap_socket(
            self._server.socket, server_side=True, do_handshake_on_connect=False
        )
        self._thread = threading.Thread(
            target=self._server.serve_forever, kwargs={"poll_interval": 0.05}, daemon=True
        )

    @property
    def host(self) -> str:
        """This server's address as ``host:port``, for use in the pool's external key manager connection."""
        return f"localhost:{self._server.server_address[1]}"

    def __enter__(self) -> Self:
        self._thread.start()
        return self

    def __exit__(self, *_: object) -> None:
        self._server.shutdown()
        self._server.server_close()

    def answer(self, path: str, request_body: Mapping[str, Any]) -> Mapping[str, Any]:
        """Handle a request and return the response body.

        Only the last one or two segments of ``path`` matter.

        Raises:
            Refused: The operation or key does not exist, or the key does not support the request.
        """
        before, _, action = path.rpartition("/")
        if action == "info":
            names = ("proxy_vendor", "proxy_name", "ekm_vendor", "ekm_product")
            return {"api_version": API_VERSION, **dict.fromkeys(names, "mhsm-pool-simulator")}
        key = self.keys.get(before.rpartition("/")[2])
        if key is None:
            raise Refused(HTTPStatus.NOT_FOUND, "KeyNotFound")
        if action == "metadata":
            return _metadata(key)
        if action not in {"wrapkey", "unwrapkey"}:
            raise Refused(HTTPStatus.NOT_FOUND, "NotFound")
        try:
            operate = _operation(key, str(request_body.get("alg")), wraps=action == "wrapkey")
            return {"value": encode(operate(decode_lenient(request_body.get("value"))))}
        except (ValueError, keywrap.InvalidUnwrap):
            raise Refused(HTTPStatus.BAD_REQUEST, "BadRequest") from None

    def _handler(self) -> type[http.server.BaseHTTPRequestHandler]:
        manager = self

        class Handler(RequestHandler):
            timeout = _SILENCE_SECONDS
            body_bytes_max = _BODY_BYTES_MAX
            keep_alive = True

            def allowed_methods(self) -> Sequence[str]:
                return ("POST",)

            def serve(self, body: bytes) -> None:
                try:
                    status, response = HTTPStatus.OK, manager.answer(*self._parse_request(body))
                except Refused as refused:
                    status, response = refused.status, {"code": refused.code, "message": refused.code}
                self._send(status, response)

            def reject(self, status: HTTPStatus, headers: Iterable[tuple[str, str]] = ()) -> None:
                self._send(status, {"code": "BadRequest", "message": status.phrase}, headers)

            def _send(
                self, status: int, value: Mapping[str, Any], headers: Iterable[tuple[str, str]] = ()
            ) -> None:
                self.respond(
                    status, json.dumps(value).encode(), [("Content-Type", "application/json"), *headers]
                )

            def _parse_request(self, body: bytes) -> tuple[str, Mapping[str, Any]]:
                if manager._client_name not in _common_names(self.connection):
                    raise Refused(HTTPStatus.UNAUTHORIZED, "Unauthorized")
                path, _, query = self.path.partition("?")
                try:
                    request_body = json.loads(body)
                except (ValueError, RecursionError):
                    request_body = None
                version = urllib.parse.parse_qs(query).get("api-version")
                if not isinstance(request_body, dict) or version != [API_VERSION]:
                    raise Refused(HTTPStatus.BAD_REQUEST, "BadRequest")
                return path, request_body

        return Handler


def _metadata(key: Key) -> Mapping[str, Any]:
    if isinstance(key, bytes):
        return {"key_type": "oct", "key_size": 8 * len(key), "key_ops": _OPERATIONS}
    numbers = key.public_key().public_numbers()
    n, e = (encode(value.to_bytes((value.bit_length() + 7) // 8, "big")) for value in (numbers.n, numbers.e))
    return {"key_type": "RSA", "key_size": key.key_size, "key_ops": _OPERATIONS, "n": n, "e": e}


def _operation(key: Key, algorithm: str, *, wraps: bool) -> Callable[[bytes], bytes]:
    if isinstance(key, bytes):
        if algorithm not in _WRAPS:
            raise ValueError
        operate = _WRAPS[algorithm][0 if wraps else 1]
        return lambda value: operate(key, value)
    if algorithm not in _HASHES:
        raise ValueError
    scheme = padding.OAEP(padding.MGF1(_HASHES[algorithm]), _HASHES[algorithm], None)
    if wraps:
        return lambda value: key.public_key().encrypt(value, scheme)
    return lambda value: key.decrypt(value, scheme)


def _common_names(connection: Any) -> list[str]:
    subject = (connection.getpeercert() or {}).get("subject", ())
    return [value for names in subject for name, value in names if name == "commonName"]
