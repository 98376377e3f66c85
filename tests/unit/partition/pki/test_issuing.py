"""The CSRs and certificates that the pool creates, as OpenSSL reads them."""

from __future__ import annotations

import re
from datetime import UTC, datetime
from pathlib import Path
from typing import Any

import pytest
from cryptography import x509
from hypothesis import given
from hypothesis import strategies as st

from hsm_pool.errors import InvalidField
from hsm_pool.partition.core.certificates import certificate_policy as policies
from hsm_pool.partition.core.certificates.certificate_policy import KEY_USAGES, CertificatePolicy
from hsm_pool.partition.pki import certificate_reading, certificates
from tests.unit.partition.pki.sample_keys import NOW_MS, key, public_der, run

WHOLE = {
    "subject": 'CN=x, O="Acme, Inc.", S=WA, C=US',
    "sans": {
        "dns_names": ["*.a.example"],
        "emails": ["a@example.com"],
        "upns": ["ü@example.com"],
        "ipAddresses": ["10.0.0.1", "::1"],
        "uris": ["https://b.example/c"],
    },
}


def policy(**x509_props: Any) -> CertificatePolicy:
    return policies.parse_document({"x509_props": {"subject": "CN=x", **x509_props}})


def openssl_text(command: str, der: bytes) -> str:
    """Return OpenSSL's text dump of a certificate or CSR, without indentation."""
    text = run(
        "openssl", command, "-inform", "DER", "-noout", "-text", "-nameopt", "utf8,sep_comma_plus", stdin=der
    )
    return re.sub(r"\n +", "\n", text)


@pytest.mark.parametrize("kind", ["RSA", "EC", "P-384", "P-521", "P-256K"])
def test_csr_reflects_the_policy(kind: str) -> None:
    request = certificates.signing_request(policy(**WHOLE), key(kind))
    run("openssl", "req", "-inform", "DER", "-noout", "-verify", stdin=request)
    text = openssl_text("req", request)
    assert "Subject: C=US,ST=WA,O=Acme, Inc.,CN=x" in text
    assert "X509v3 Key Usage: critical\nDigital Signature, Key Encipherment" in text
    assert "TLS Web Server Authentication, TLS Web Client Authentication" in text
    assert "CA:FALSE" in text
    for name in (
        "DNS:*.a.example",
        "email:a@example.com",
        "IP Address:10.0.0.1",
        "URI:https://b.example/c",
        "UPN",
    ):
        assert name in text


def test_self_signed_certificate_matches_azures() -> None:
    der = certificates.create_self_signed(policy(validity_months=1), key("RSA"), NOW_MS)
    text = openssl_text("x509", der)
    assert "Version: 3" in text
    assert "Signature Algorithm: sha256WithRSAEncryption" in text
    assert re.search(r"Issuer: CN=x\n[^§]*Subject: CN=x\n", text)
    assert len(re.search(r"Serial Number:\n([0-9a-f:]+)", text)[1].split(":")) == 16
    identifiers = re.findall(r"Key Identifier: \n([0-9A-F:]+)", text)
    assert len(identifiers) == 2
    assert identifiers[0] == identifiers[1]
    assert certificate_reading.facts(der).not_before_ms == NOW_MS - 10 * 60 * 1000


@pytest.mark.parametrize(
    ("now", "months", "end"),
    [
        ("2026-01-31T12:00:05", 1, "2026-02-28T12:00:05"),
        ("2026-10-26T19:28:18", 12, "2027-10-26T19:28:18"),
        ("2026-12-01T00:00:00", 13, "2028-01-01T00:00:00"),
        ("2026-12-01T00:00:00", 100_000, "9999-12-31T23:59:59"),
    ],
)
def test_validity_is_counted_in_calendar_months(now: str, months: int, end: str) -> None:
    now_ms, end_ms = (
        int(datetime.fromisoformat(at).replace(tzinfo=UTC).timestamp()) * 1000 for at in (now, end)
    )
    der = certificates.create_self_signed(policy(validity_months=months), key(), now_ms)
    assert certificate_reading.facts(der).expires_ms == end_ms


def issue(requested: CertificatePolicy) -> bytes:
    ca = certificates.create_ca("CN=ca", key("RSA"), NOW_MS)
    return certificates.issue(requested, key().public_key(), ca, key("RSA"), NOW_MS)


@pytest.mark.parametrize("subject", ["", " "])
@pytest.mark.parametrize(
    ("sans", "common_name"),
    [
        (WHOLE["sans"], "*.a.example"),
        ({"ipAddresses": ["::1"]}, "::1"),
        ({"uris": ["https://a.example/b,O=c"]}, "https://a.example/b,O=c"),
        ({"dns_names": ["a" * 60 + ".example", "b.example"]}, "b.example"),
        ({"upns": ["ü" * 30 + "@example.com"]}, "Unnamed"),
    ],
)
def test_an_issuer_name_is_never_empty(subject: str, sans: Any, common_name: str) -> None:
    der = certificates.create_self_signed(policy(subject=subject, sans=sans), key(), NOW_MS)
    certificate = x509.load_der_x509_certificate(der)
    assert [attribute.value for attribute in certificate.issuer] == [common_name]
    certificate.verify_directly_issued_by(certificate)
    ca = issue(policy(subject=subject, sans=sans, basic_constraints={"ca": True}))
    assert x509.load_der_x509_certificate(ca).subject == certificate.issuer


@pytest.mark.parametrize("subject", ["", " "])
def test_sans_are_critical_without_a_subject(subject: str) -> None:
    text = openssl_text("x509", issue(policy(subject=subject, sans={"ipAddresses": ["10.0.0.1"]})))
    assert "X509v3 Subject Alternative Name: critical\nIP Address:10.0.0.1" in text


def test_built_in_ca_certificate_is_deterministic() -> None:
    """Partitions recreate the CA certificate for each issuance, but clients install it only once."""
    for kind in ("EC", "RSA"):
        assert len({certificates.create_ca("CN=Our CA", key(kind), NOW_MS) for _ in range(3)}) == 1


@pytest.mark.exhaustive
@pytest.mark.parametrize(
    ("years", "months", "is_original"),
    [(0, 360, True), (8, 12, True), (9, 24, False), (11, 12, False), (999, 12, False)],
)
def test_built_in_ca_is_extended_when_a_certificate_needs_it(
    tmp_path: Path, years: int, months: int, is_original: bool
) -> None:
    now_ms = NOW_MS + years * 365 * 86_400_000
    wanted = policy(validity_months=months)
    original = certificates.create_ca("CN=ca", key("RSA"), NOW_MS)
    authority = certificates.create_ca(
        "CN=ca", key("RSA"), NOW_MS, certificates.ca_periods(NOW_MS, wanted, now_ms)
    )
    issued = certificates.issue(wanted, key().public_key(), authority, key("RSA"), now_ms)
    for name, der in (("ca", authority), ("leaf", issued)):
        (tmp_path / name).write_text(run("openssl", "x509", "-inform", "DER", stdin=der))
    later = now_ms // 1000 + min(months, 60) * 30 * 86_400
    run("openssl", "verify", "-attime", str(later), "-CAfile", tmp_path / "ca", tmp_path / "leaf")
    first, current, leaf = map(x509.load_der_x509_certificate, (original, authority, issued))
    leaf.verify_directly_issued_by(first)
    assert (authority == original, current.serial_number == first.serial_number) == (is_original, is_original)


def test_built_in_ca_issues_certificates_that_openssl_verifies(tmp_path: Path) -> None:
    authority = certificates.create_ca("CN=Our CA, O=Example", key("RSA"), NOW_MS)
    assert "X509v3 Basic Constraints: critical\nCA:TRUE" in openssl_text("x509", authority)
    issued = certificates.issue(policy(**WHOLE), key().public_key(), authority, key("RSA"), NOW_MS)
    for name, der in (("ca", authority), ("leaf", issued)):
        (tmp_path / name).write_text(run("openssl", "x509", "-inform", "DER", stdin=der))
    run(
        "openssl",
        "verify",
        "-x509_strict",
        "-CAfile",
        tmp_path / "ca",
        "-purpose",
        "sslserver",
        tmp_path / "leaf",
    )
    assert certificate_reading.has_public_key(issued, public_der(key()))


@given(st.lists(st.sampled_from(KEY_USAGES), unique=True), st.booleans())
def test_any_key_usage_can_be_asked_for(usages: list[str], ca: bool) -> None:
    """Azure accepts decipherOnly on its own, and its SDK tests request it."""
    requested = policy(key_usage=usages, basic_constraints={"ca": ca}, ekus=[])
    properties = certificate_reading.x509_props(certificates.create_self_signed(requested, key(), NOW_MS))
    assert properties["key_usage"] == [usage for usage in KEY_USAGES if usage in usages]
    assert properties["basic_constraints"] == {"ca": ca}
    assert properties["ekus"] == []


@pytest.mark.parametrize(
    ("x509_props", "field"),
    [
        ({"subject": "C=USA"}, "subject"),
        ({"subject": "CN=" + "x" * 65}, "subject"),
        ({"subject": ", ".join(["OU=" + "x" * 60] * 4)}, "subject"),
        ({"subject": "CN="}, "subject"),
        ({"sans": {"emails": ["A <a@example.com>"]}}, "sans"),
        ({"sans": {"upns": ["\ud800"]}}, "sans"),
    ],
)
def test_unencodable_names_are_rejected(x509_props: dict[str, Any], field: str) -> None:
    with pytest.raises(InvalidField) as refused:
        certificates.signing_request(policy(**x509_props), key())
    assert refused.value.metadata["field"] == f"policy.x509_props.{field}"


TEXTS = st.lists(st.text(min_size=1, max_size=20), max_size=2)
SANS = st.fixed_dictionaries(dict.fromkeys(("dns_names", "emails", "upns", "uris"), TEXTS))


@given(st.text(max_size=30), SANS)
def test_arbitrary_names_are_issued_or_rejected(subject: str, sans: dict[str, list[str]]) -> None:
    try:
        requested = policies.parse_document({"x509_props": {"subject": f'CN="{subject}"', "sans": sans}})
        certificates.create_self_signed(requested, key(), NOW_MS)
    except InvalidField as refused:
        assert refused.metadata["field"].startswith("policy.x509_props")
