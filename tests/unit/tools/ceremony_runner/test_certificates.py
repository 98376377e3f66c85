"""Who may sign a transcript: an identity whose certificate the CA issued (G7)."""

from __future__ import annotations

from dataclasses import dataclass
from datetime import UTC, datetime, timedelta
from pathlib import Path

import pytest
from cryptography import x509
from cryptography.hazmat.primitives import hashes, serialization
from cryptography.hazmat.primitives.asymmetric import ec
from cryptography.x509.oid import NameOID

from hsm_pool.tools.ceremony_runner.transcript import Identity, administrator_uri
from hsm_pool.tools.ceremony_runner.verification import TranscriptRefused, verify
from tests.unit.tools.ceremony_runner.helpers import POOL_ID, Administrator, create_transcript

DAY = timedelta(days=1)
NO_USAGE = x509.KeyUsage(False, False, False, False, False, False, False, False, False)
SIGNS = x509.KeyUsage(True, False, False, False, False, False, False, False, False)
ISSUES = x509.KeyUsage(False, False, False, False, False, True, True, False, False)


@dataclass(frozen=True)
class Issued:
    """A certificate and its key."""

    certificate: x509.Certificate
    key: ec.EllipticCurvePrivateKey

    @property
    def pem(self) -> bytes:
        return self.certificate.public_bytes(serialization.Encoding.PEM)


def make(
    name: str,
    issuer: Issued | None = None,
    *,
    ca: bool | None = False,
    usage: x509.KeyUsage | None = SIGNS,
    before: timedelta = -DAY,
    after: timedelta = DAY,
) -> Issued:
    """Create a certificate with the administrator's name, by default as a pool's CA would.

    Args:
        name: Common name.
        issuer: The signer; None means self-signed.
        ca: The CA flag of the basic constraints; None omits them.
        usage: The key usage; None omits it.
        before: Start of validity, relative to now.
        after: End of validity, relative to now.
    """
    key = ec.generate_private_key(ec.SECP256R1())
    subject = x509.Name([x509.NameAttribute(NameOID.COMMON_NAME, name)])
    now = datetime.now(UTC)
    builder = x509.CertificateBuilder(
        issuer.certificate.subject if issuer else subject, subject, key.public_key()
    )
    builder = builder.serial_number(x509.random_serial_number())
    builder = builder.not_valid_before(now + before).not_valid_after(now + after)
    uri = x509.UniformResourceIdentifier(administrator_uri(POOL_ID))
    builder = builder.add_extension(x509.SubjectAlternativeName([uri]), critical=False)
    if ca is not None:
        builder = builder.add_extension(x509.BasicConstraints(ca, None), critical=True)
    if usage is not None:
        builder = builder.add_extension(usage, critical=True)
    return Issued(builder.sign(issuer.key if issuer else key, hashes.SHA256()), key)


def signed_by(issued: Issued, directory: Path) -> bytes:
    """Return a transcript of three steps that this certificate's key has signed."""
    data = create_transcript(directory / "transcript.json", Identity(issued.certificate, issued.key))
    assert not verify(data).certificate_checked, "without the authority any certificate shows integrity"
    return data


def authority(**changed: object) -> Issued:
    """Return a self-signed CA, with optional overrides."""
    return make("authority", **{"ca": True, "usage": ISSUES, **changed})  # type: ignore[arg-type]


def test_an_identity_issued_by_the_ca_is_accepted(tmp_path: Path) -> None:
    """Positive control for the tests below: the certificates built here are valid."""
    root = authority()
    assert verify(signed_by(make("administrator", root), tmp_path), root.pem).certificate_checked


def test_an_identity_issues_no_certificates(administrator: Administrator, ca: bytes, tmp_path: Path) -> None:
    """A pool client cannot certify itself as administrator, whichever certificate is given as the CA."""
    pem, key_pem = administrator.authority.issue(f"spiffe://{POOL_ID}/client/application")
    key = serialization.load_pem_private_key(key_pem, None)
    assert isinstance(key, ec.EllipticCurvePrivateKey)
    application = Issued(x509.load_pem_x509_certificate(pem), key)
    forged = signed_by(make("administrator", application), tmp_path)
    with pytest.raises(TranscriptRefused, match="not issued by this CA"):
        verify(forged, ca)
    with pytest.raises(TranscriptRefused, match="must be an end-entity certificate"):
        verify(forged, application.pem)
    for shown in (application.pem + ca, ca + application.pem):  # the root in the file is used
        with pytest.raises(TranscriptRefused, match="not issued by this CA"):
            verify(forged, shown)


@pytest.mark.parametrize(
    ("changed", "message"),
    [
        ({"ca": False}, "must be an end-entity certificate issued by a CA"),
        ({"ca": None}, "cannot be parsed"),
        ({"usage": None}, "cannot be parsed"),
        ({"usage": SIGNS}, "key usage does not allow"),
        ({"usage": NO_USAGE}, "key usage does not allow"),
        ({"after": -DAY / 2}, "not valid at the time"),
        ({"before": DAY / 2}, "not valid at the time"),
    ],
    ids=["no authority", "silent", "no usage", "signs data", "for nothing", "expired", "not yet valid"],
)
def test_a_ca_that_may_not_issue_certificates_is_rejected(
    changed: dict[str, object], message: str, tmp_path: Path
) -> None:
    root = authority(**changed)
    with pytest.raises(TranscriptRefused, match=message):
        verify(signed_by(make("administrator", root), tmp_path), root.pem)


@pytest.mark.parametrize(
    ("changed", "message"),
    [
        ({"ca": True}, "must be an end-entity certificate issued by a CA"),
        ({"ca": None}, "cannot be parsed"),
        ({"usage": None}, "cannot be parsed"),
        ({"usage": ISSUES}, "key usage does not allow"),
        ({"usage": NO_USAGE}, "key usage does not allow"),
        ({"after": -DAY / 2}, "not valid at the time"),
        ({"before": DAY / 2}, "not valid at the time"),
    ],
    ids=["an authority", "silent", "no usage", "issues", "for nothing", "expired", "not yet valid"],
)
def test_a_certificate_that_may_not_sign_is_rejected(
    changed: dict[str, object], message: str, tmp_path: Path
) -> None:
    root = authority()
    issued = make("administrator", root, **changed)  # type: ignore[arg-type]
    with pytest.raises(TranscriptRefused, match=message):
        verify(signed_by(issued, tmp_path), root.pem)


def test_another_ca_with_the_same_name_is_rejected(tmp_path: Path) -> None:
    ours, theirs = authority(), authority()
    with pytest.raises(TranscriptRefused, match="not issued by this CA"):
        verify(signed_by(make("administrator", theirs), tmp_path), ours.pem)
    with pytest.raises(TranscriptRefused, match="end-entity certificate issued by a CA"):
        verify(signed_by(ours, tmp_path), ours.pem)  # a CA does not sign transcripts
