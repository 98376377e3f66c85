"""The OpenAPI document describes the responses of every secret and certificate route of a vault."""

from __future__ import annotations

import base64
from datetime import UTC, datetime, timedelta
from typing import Any

import pytest
from cryptography import x509
from cryptography.hazmat.primitives import hashes, serialization
from cryptography.hazmat.primitives.asymmetric import ec

from hsm_pool.tools.openapi.vaults import EXCHANGES
from tests.support.in_process.pool import InProcessPool
from tests.support.openapi_validation import check_response
from tests.support.rest_client import RestClient
from tests.support.vault_client import VaultClient

pytestmark = pytest.mark.slow

SUBJECT = x509.Name.from_rfc4514_string("CN=web")
METADATA = {"tags": {"a": "b"}, "attributes": {"nbf": 1_000}}


def signed(public_key: Any, issuer: ec.EllipticCurvePrivateKey) -> x509.Certificate:
    now = datetime.now(UTC)
    builder = x509.CertificateBuilder(SUBJECT, SUBJECT, public_key, 1, now, now + timedelta(days=90))
    return builder.sign(issuer, hashes.SHA256())


def test_every_route_responds_as_described(api_pool: InProcessPool) -> None:
    owner = RestClient(api_pool, name="owner")
    with api_pool.client("administrator") as administrator:
        administrator.create_vault("described", administrators=[owner.principal])
    vault, succeeded = VaultClient(owner, "described"), set()

    def call(route: str, name: str = "", body: Any = None, status: int = 0) -> Any:
        """Send ``body``, or else the route's example."""
        method, path = route.replace("<name>", name).split()
        exchange = EXCHANGES[route]
        reply = vault(method, path, body or next(iter(exchange.examples), None))
        assert reply.status == (status or exchange.status), reply.value
        check_response(method, path, reply.status, reply.value, in_vault=True)
        succeeded.update(() if status else [route])
        return reply.value

    call("PUT /secrets/<name>", "secrets")
    call("POST /certificates/<name>/create", "certificates")
    call("GET /secrets/<name>", "certificates")  # a managed secret has more fields
    call("PATCH /certificates/<name>/policy", "certificates")
    call("GET /certificates/<name>/policy", "certificates")
    for kind in ("secrets", "certificates"):
        call(f"PATCH /{kind}/<name>", kind, METADATA)
        backup = call(f"POST /{kind}/<name>/backup", kind)
        for route in ("GET /{}", "GET /{}/<name>", "GET /{}/<name>/versions", "DELETE /{}/<name>"):
            call(route.format(kind), kind)
        for route in ("GET /deleted{}", "GET /deleted{}/<name>", "POST /deleted{}/<name>/recover"):
            call(route.format(kind), kind)
        call(f"DELETE /{kind}/<name>", kind)
        call(f"DELETE /deleted{kind}/<name>", kind)
        call(f"GET /{kind}/<name>", kind, status=404)
        call(f"POST /{kind}/restore", body=backup)
    call("PATCH /secrets/<name>", "secrets", {"attributes": {"enabled": False}})
    assert "innererror" in call("GET /secrets/<name>", "secrets", status=403)["error"]

    key = ec.generate_private_key(ec.SECP256R1())
    pem = serialization.Encoding.PEM
    private = key.private_bytes(pem, serialization.PrivateFormat.PKCS8, serialization.NoEncryption())
    value = (private + signed(key.public_key(), key).public_bytes(pem)).decode()
    call("POST /certificates/<name>/import", "imported", {"value": value, "preserveCertOrder": True})
    external = {"policy": {"key_props": {"kty": "EC"}, "x509_props": {"subject": "CN=web"}}}
    csr = call("POST /certificates/<name>/create", "merged", external)["csr"]
    issued = signed(x509.load_der_x509_csr(base64.b64decode(csr)).public_key(), key)
    chain = [base64.b64encode(issued.public_bytes(serialization.Encoding.DER)).decode()]
    call("POST /certificates/<name>/pending/merge", "merged", {"x5c": chain})
    call("GET /certificates/<name>/pending", "merged")
    call("POST /certificates/<name>/create", "cancelled", external)
    for method in ("GET", "PATCH", "DELETE"):
        call(f"{method} /certificates/<name>/pending", "cancelled")

    for method in ("PUT", "GET", "DELETE"):
        call(f"{method} /certificates/contacts")
    call("PUT /certificates/issuers/<name>", "ca")
    details = {"credentials": {"account_id": "1"}, "org_details": {"admin_details": [{"phone": "1"}]}}
    call("PATCH /certificates/issuers/<name>", "ca", details)
    call("GET /certificates/issuers")
    for method in ("GET", "DELETE"):
        call(f"{method} /certificates/issuers/<name>", "ca")
    assert succeeded == set(EXCHANGES)
