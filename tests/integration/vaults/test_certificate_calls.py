"""Certificates over gRPC with the Python client; every call is idempotent (G1, G8)."""

from __future__ import annotations

import base64
import uuid
from collections.abc import Iterator
from datetime import UTC, datetime, timedelta

import pytest
from cryptography import x509
from cryptography.hazmat.primitives import hashes
from cryptography.hazmat.primitives.asymmetric import ec
from cryptography.hazmat.primitives.serialization import Encoding

from hsm_pool import errors
from hsm_pool.client import stubs
from hsm_pool.client.calls import Call
from hsm_pool.client.pool import Pool
from mhsm.certificates.v1 import certificates_pb2
from tests.support.in_process.pool import InProcessPool

pytestmark = pytest.mark.slow

WEB = "vaults/calls/certificates/web"
SELF = {"issuer": {"name": "Self"}, "x509_props": {"subject": "CN=www.example.com"}}
ELSEWHERE = {"x509_props": {"subject": "CN=www.example.com"}}
STATUS = certificates_pb2.CertificateOperation


@pytest.fixture(scope="module")
def pool(api_pool: InProcessPool) -> InProcessPool:
    return api_pool


@pytest.fixture
def client(pool: InProcessPool) -> Iterator[Pool]:
    pool.await_states(["SERVING"] * 3)
    with pool.client("administrator") as administrator, pool.client() as application:
        administrator.create_vault("calls", administrators=["client/application"])
        yield application
        administrator.delete_vault("calls")
        administrator.purge_deleted_vault("calls")


def issued(signing_request_der: bytes) -> bytes:
    """Sign a CSR as an external CA does; return the certificate as PEM."""
    request, key = x509.load_der_x509_csr(signing_request_der), ec.generate_private_key(ec.SECP256R1())
    assert request.is_signature_valid
    now = datetime.now(UTC)
    return (
        x509.CertificateBuilder()
        .subject_name(request.subject)
        .issuer_name(x509.Name([x509.NameAttribute(x509.NameOID.COMMON_NAME, "outside")]))
        .public_key(request.public_key())
        .serial_number(1)
        .not_valid_before(now - timedelta(hours=1))
        .not_valid_after(now + timedelta(days=1))
        .sign(key, hashes.SHA256())
        .public_bytes(Encoding.PEM)
    )


def test_certificate_lifecycle_over_grpc(client: Pool) -> None:
    first = client.create_certificate(WEB, SELF, tags={"a": "b"})
    assert first.operation.status == STATUS.STATUS_COMPLETED
    assert (first.certificate.subject, first.certificate.tags) == ("CN=www.example.com", {"a": "b"})
    second = client.create_certificate(WEB).certificate
    assert client.get_certificate(WEB) == second
    assert client.get_certificate(first.certificate.name) == first.certificate
    assert [one.name for one in client.list_certificate_versions(WEB)] == [
        first.certificate.name,
        second.name,
    ]
    (listed,) = client.list_certificates("calls", page_size=1)
    assert (listed.thumbprint, listed.certificate_der) == (second.thumbprint, b"")
    assert not client.update_certificate(WEB, enabled=False).attributes.enabled
    assert client.update_certificate(WEB, enabled=True, tags={}).attributes.enabled
    changed = client.update_certificate_policy(WEB, {"x509_props": {"validity_months": 3}})
    assert changed == client.get_certificate_policy(WEB)
    assert changed["x509_props"]["subject"] == "CN=www.example.com"
    backup = client.backup_certificate(WEB)
    assert client.delete_certificate(WEB).certificate.name == second.name
    assert client.get_deleted_certificate(WEB).certificate.certificate_der == second.certificate_der
    assert [one.certificate.subject for one in client.list_deleted_certificates("calls")] == [second.subject]
    client.recover_deleted_certificate(WEB)
    client.delete_certificate(WEB)
    client.purge_deleted_certificate(WEB)
    assert client.restore_certificate("calls", backup).thumbprint == second.thumbprint
    value = client.get_secret("vaults/calls/secrets/web").value
    client.delete_certificate(WEB)
    client.purge_deleted_certificate(WEB)
    assert client.import_certificate(WEB, base64.b64decode(value)).certificate_der == second.certificate_der
    client.delete_certificate(WEB)
    client.purge_deleted_certificate(WEB)


def test_a_retry_returns_the_first_response(client: Pool) -> None:
    """Responses can be lost, so a retry succeeds even if nothing is left to merge, cancel or delete."""
    name, ids = "vaults/calls/certificates/outside", [str(uuid.uuid4()) for _ in range(5)]
    begun = client.create_certificate(name, ELSEWHERE, request_id=ids[0])
    assert (begun.operation.status, begun.operation.issuer) == (STATUS.STATUS_IN_PROGRESS, "Unknown")
    assert client.create_certificate(name, ELSEWHERE, request_id=ids[0]) == begun
    assert not list(client.list_certificates("calls"))
    assert [one.subject for one in client.list_certificates("calls", include_pending=True)] == [""]
    with pytest.raises(errors.CertificateInProgress):
        client.create_certificate(name)
    cancelled = client.cancel_certificate_operation(name, ids[1])
    assert cancelled.status == STATUS.STATUS_CANCELLED
    assert client.cancel_certificate_operation(name, ids[1]) == cancelled
    waiting = client.create_certificate(name).operation
    certificate = issued(waiting.signing_request_der)
    merged = client.merge_certificate(name, [certificate], request_id=ids[2])
    assert merged == client.merge_certificate(name, [certificate], request_id=ids[2])
    assert client.get_certificate_operation(name).status == STATUS.STATUS_COMPLETED
    for _ in range(2):
        client.delete_certificate_operation(name, ids[3])
    with pytest.raises(errors.CertificateNotFound):
        client.get_certificate_operation(name)
    client.set_certificate_issuer("vaults/calls/issuers/Own", provider="Test")
    for _ in range(2):
        client.delete_certificate_issuer("vaults/calls/issuers/own", ids[4])
    with pytest.raises(errors.CertificateNotFound):
        client.delete_certificate_issuer("vaults/calls/issuers/own")


def test_contacts_and_issuers(client: Pool) -> None:
    person = certificates_pb2.Contact(email="ops@example.com", name="Ops")
    assert client.set_certificate_contacts("calls", [person]) == [person]
    assert client.get_certificate_contacts("calls") == [person]
    assert client.set_certificate_contacts("calls", []) == client.get_certificate_contacts("calls") == []
    name = "vaults/calls/issuers/Own"
    admin = certificates_pb2.IssuerAdministrator(first_name="A", email="a@example.com")
    client.set_certificate_issuer(name, administrators=[admin])
    client.set_certificate_issuer(name, organization_id="o")
    changed = client.set_certificate_issuer(name, account_id="7")
    assert (changed.name, changed.provider, changed.account_id) == (name, "Test", "7")
    assert (changed.organization_id, list(changed.administrators)) == ("o", [admin])
    assert client.get_certificate_issuer(name) == changed
    assert client.list_certificate_issuers("calls") == [changed]
    created = client.create_certificate("vaults/calls/certificates/own", {**SELF, "issuer": {"name": "own"}})
    assert len(created.certificate.chain_der) == 2


@pytest.mark.parametrize(
    "given",
    ["[]", "{", '{"x509_props": {"subject": "CN=a"}, "x509_props": {}}', '{"key_props": {"kty": "DSA"}}'],
)
def test_an_invalid_policy_is_rejected(client: Pool, given: str) -> None:
    request = certificates_pb2.CreateCertificateRequest(
        name=WEB, policy_json=given, request_id=str(uuid.uuid4())
    )
    call = Call(
        stubs.certificate_service, "CreateCertificate", request, "mutation", lambda response: response
    )
    with pytest.raises(errors.InvalidField, match="policy"):
        client.call(call)
