"""A token issuer in the style of Entra ID, by default on a loopback address that counts as remote."""

from __future__ import annotations

import json
import ssl
import threading
import time
from collections.abc import Callable, Iterator
from contextlib import contextmanager, suppress
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from pathlib import Path
from typing import Any

from joserfc import jwt
from joserfc.jwk import ECKey, RSAKey

from hsm_pool.node.provisioning.pki import Authority

HSM, VAULT = "https://managedhsm.azure.net", "https://vault.azure.net"
OID = "00000000-0000-4000-8000-00000000000a"
KEYS, DISCOVERY = "/common/discovery/keys", "/tenant/.well-known/openid-configuration"
_ADDRESS = "127.0.0.2"
Response = bytes | Callable[[BaseHTTPRequestHandler], None]


class MockIssuer:
    """Serves ``responses`` by path, and signs tokens with ``key``."""

    def __init__(self, directory: Path, address: str = _ADDRESS) -> None:
        self.responses: dict[str, Response] = {}
        self.requests: list[str] = []
        authority = Authority("mock issuer")
        self.ca_file = directory / "issuer-ca.pem"
        self.ca_file.write_bytes(authority.certificate_pem)
        identity = directory / "issuer.pem"
        identity.write_bytes(b"".join(authority.issue("spiffe://mock/issuer", server=True, hosts=[address])))
        context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
        context.load_cert_chain(identity)
        mock = self

        class Handler(BaseHTTPRequestHandler):
            def do_GET(self) -> None:
                mock.requests.append(self.path)
                response = mock.responses.get(self.path)
                with suppress(OSError):  # the client may give up
                    if response is None:
                        self.send_error(404)
                    elif callable(response):
                        response(self)
                    else:
                        self.send_response(200)
                        self.end_headers()
                        self.wfile.write(response)

            def log_message(self, *_: Any) -> None:
                pass

        self.server = ThreadingHTTPServer((address, 0), Handler)
        self.server.socket = context.wrap_socket(self.server.socket, server_side=True)
        self.url = f"https://{address}:{self.server.server_address[1]}"
        self.issuer = f"{self.url}/tenant/"
        self.responses[DISCOVERY] = json.dumps({"issuer": self.issuer, "jwks_uri": self.url + KEYS}).encode()
        self.rotate()

    def rotate(self, key: RSAKey | ECKey | None = None) -> None:
        """Replace the signing key and withdraw the previous one."""
        self.key = key or ECKey.generate_key("P-256", auto_kid=True)
        self.responses[KEYS] = json.dumps({"keys": [self.key.as_dict(private=False)]}).encode()

    def token(self, **claims: Any) -> str:
        """Return a Managed HSM token for ``OID``, unless ``claims`` say otherwise."""
        header = {"alg": "RS256" if isinstance(self.key, RSAKey) else "ES256", "kid": self.key.kid}
        defaults = {"iss": self.issuer, "aud": HSM, "oid": OID, "exp": int(time.time()) + 3600}
        return jwt.encode(header, defaults | claims, self.key)


@contextmanager
def mock_issuer(directory: Path, address: str = _ADDRESS) -> Iterator[MockIssuer]:
    """Run an issuer; its certificates are written to a directory."""
    issuer = MockIssuer(directory, address)
    thread = threading.Thread(target=issuer.server.serve_forever, args=(0.01,))
    thread.start()
    try:
        yield issuer
    finally:
        issuer.server.shutdown()
        thread.join()
        issuer.server.server_close()
