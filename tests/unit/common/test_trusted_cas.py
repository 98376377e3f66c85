"""Each client of an operator's server trusts the named CA, and no other, on every version of Python."""

from __future__ import annotations

import ipaddress
import ssl
from contextlib import suppress
from dataclasses import replace
from datetime import UTC, datetime, timedelta

import pytest
from cryptography import x509
from cryptography.hazmat.primitives import hashes, serialization
from cryptography.hazmat.primitives.asymmetric import ec

from hsm_pool.client.azure.azure_blobs import BlobFolder
from hsm_pool.cloud.resource_manager.event_grid import webhooks
from hsm_pool.cloud.routing.routes import FirstPool, Routes
from hsm_pool.errors import PartitionStarting
from hsm_pool.identity import issuer_key_fetcher
from hsm_pool.partition.tokens.issuer_keys import IssuerKeys
from tests.support.mock_issuer import KEYS, mock_issuer

PEM = serialization.Encoding.PEM
ADDRESS = "127.0.0.1"
ROUTES = replace(Routes(1, FirstPool("first", 2), 0, pool_ports=(8443,)), loopback_webhooks=True)


def certify(name, signer, extension):
    """Return a certificate with only one extension, and its key. Python 3.13's strict mode requires more."""
    key, now = ec.generate_private_key(ec.SECP256R1()), datetime.now(UTC)
    subject = x509.Name.from_rfc4514_string(f"CN={name}")
    issuer, signing_key = (signer[0].subject, signer[1]) if signer else (subject, key)
    builder = x509.CertificateBuilder(
        issuer, subject, key.public_key(), 1, now - timedelta(days=1), now + timedelta(days=1)
    )
    return builder.add_extension(extension, critical=False).sign(signing_key, hashes.SHA256()), key


def partition(server, ca_file):
    with suppress(PartitionStarting):
        IssuerKeys(server.url + KEYS, ca_file).find(server.key.kid)


def key_fetcher(server, ca_file):
    error = issuer_key_fetcher.error_of(server.url + KEYS, ca_file)
    assert not error or "CERTIFICATE_VERIFY_FAILED" in error


def webhook(server, _):
    webhooks._tls_context.cache_clear()
    try:
        with suppress(webhooks.WebhookError):
            webhooks.Webhooks(lambda: ROUTES).send(server.url + KEYS, "GET", {}, b"")
    finally:
        webhooks._tls_context.cache_clear()


def backup(server, ca_file):
    with suppress(Exception):  # the server is not a blob store
        BlobFolder(f"{server.url}/account/container", None, ca_file)._container.download_blob(
            "a", retry_total=0
        )


@pytest.mark.parametrize("named", ["root", "intermediate", "other"])
@pytest.mark.parametrize("client", [partition, key_fetcher, webhook, backup])
def test_only_the_named_ca_is_trusted(tmp_path, monkeypatch, client, named):
    is_ca = x509.BasicConstraints(ca=True, path_length=None)
    cas = {name: certify(name, None, is_ca) for name in ("root", "other")}
    cas["intermediate"] = certify("intermediate", cas["root"], is_ca)
    names = x509.SubjectAlternativeName([x509.IPAddress(ipaddress.ip_address(ADDRESS))])
    certificate, key = certify("server", cas["intermediate"], names)
    identity, ca_file = tmp_path / "server.pem", tmp_path / "ca.pem"
    identity.write_bytes(
        key.private_bytes(PEM, serialization.PrivateFormat.PKCS8, serialization.NoEncryption())
        + certificate.public_bytes(PEM)
        + cas["intermediate"][0].public_bytes(PEM)
    )
    ca_file.write_bytes(cas[named][0].public_bytes(PEM))
    if client is webhook:
        monkeypatch.setenv("SSL_CERT_FILE", str(ca_file))
    with mock_issuer(tmp_path, ADDRESS) as server:
        context: ssl.SSLContext = server.server.socket.context
        context.load_cert_chain(identity)
        client(server, str(ca_file))
        assert bool(server.requests) == (named != "other")
