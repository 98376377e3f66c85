"""Files as saved by people, Windows and other tools are read correctly or rejected with the cause."""

from __future__ import annotations

import base64
import codecs
import json
from collections.abc import Callable
from datetime import UTC, datetime, timedelta

import pytest
from cryptography import x509
from cryptography.hazmat.primitives import hashes, serialization
from cryptography.hazmat.primitives.asymmetric import ec, rsa
from cryptography.hazmat.primitives.serialization import pkcs7, pkcs12

from security_domain import certificates, container, key_files, officers, saved_json, saved_text
from security_domain.errors import InvalidOfficers, UnreadableFile
from tests.support.running_pool import TestOfficer
from tests.unit.security_domain.helpers import create

PEM, DER = serialization.Encoding.PEM, serialization.Encoding.DER
PKCS8 = serialization.PrivateFormat.PKCS8
PLAIN = serialization.NoEncryption()
PARAMETERS = b"-----BEGIN EC PARAMETERS-----\nBggqhkjOPQMBBw==\n-----END EC PARAMETERS-----\n"
ATTRIBUTES = b"Bag Attributes\n    friendlyName: M\xfcller\nKey Attributes: <No Attributes>\n"
Spelling = Callable[[bytes], bytes]

TEXT_SPELLINGS: dict[str, Spelling] = {
    "as it was written": lambda text: text,
    "a mark before it": lambda text: codecs.BOM_UTF8 + text,
    "ends of lines of Windows": lambda text: text.replace(b"\n", b"\r\n") + b"\r\n",
    "UTF-16 of Windows": lambda text: codecs.BOM_UTF16_LE + text.decode().encode("utf-16-le"),
    "UTF-16, big end first, without a mark": lambda text: text.decode().encode("utf-16-be"),
    "blank lines around it": lambda text: b"\n\n" + text + b" \n\n",
}


# -- JSON documents -----------------------------------------------------------------------------


@pytest.mark.parametrize(
    "spelling",
    [
        *TEXT_SPELLINGS.values(),
        lambda text: json.dumps(json.loads(text), indent=2).encode(),
        lambda text: json.dumps(dict(reversed(json.loads(text).items()))).encode(),
    ],
    ids=[*TEXT_SPELLINGS, "indented", "other order"],
)
def test_a_reformatted_security_domain_file_is_canonicalized(
    ten_officers: list[TestOfficer], spelling: Spelling
) -> None:
    """G4: canonicalizing restores the exact file, so fingerprint words and signatures still match."""
    file = create(ten_officers[:3], 2).file
    found = saved_json.canonicalize(spelling(file))
    assert found == file
    assert container.parse(found).serialise() == file


@pytest.mark.parametrize(
    ("document", "cause"),
    [
        (b"", "empty"),
        (b'{"a": 1,\n "b" 2}', "line 2, column 6"),
        (b'{"a": 1, "a": 2}', "duplicate field"),
        (b'{"a": NaN}', "NaN"),
        (b"[" * 100_000, "nested|line"),
        (b"\xff\xff\xff", "must be text"),
        (b"[1]", "must be a JSON object"),
        (b'{"a": ' + b"9" * 5000 + b"}", "number"),
    ],
)
def test_an_unreadable_document_is_rejected_with_its_cause(document: bytes, cause: str) -> None:
    """G3, G8: the error gives the position but none of the content."""
    with pytest.raises(UnreadableFile, match=cause) as refused:
        saved_json.canonicalize(document)
    assert refused.value.__cause__ is None
    assert refused.value.__context__ is None or refused.value.__suppress_context__


def test_a_token_is_the_same_however_it_was_saved() -> None:
    for data in (
        b"eyJ.a.b",
        b"eyJ.a.b\r\n",
        b'"eyJ.a.b"\n',
        codecs.BOM_UTF16_LE + "eyJ.a.b\r\n".encode("utf-16-le"),
    ):
        assert saved_text.decode_line(data) == "eyJ.a.b"


# -- certificates -------------------------------------------------------------------------------


def issued(name: str, key: rsa.RSAPrivateKey, issuer: str, issuer_key: rsa.RSAPrivateKey) -> x509.Certificate:
    """Return a certificate."""
    now = datetime.now(UTC)
    return (
        x509.CertificateBuilder()
        .subject_name(x509.Name([x509.NameAttribute(x509.NameOID.COMMON_NAME, name)]))
        .issuer_name(x509.Name([x509.NameAttribute(x509.NameOID.COMMON_NAME, issuer)]))
        .public_key(key.public_key())
        .serial_number(x509.random_serial_number())
        .not_valid_before(now)
        .not_valid_after(now + timedelta(days=1))
        .sign(issuer_key, hashes.SHA256())
    )


@pytest.fixture(scope="module")
def chain(ten_officers: list[TestOfficer]) -> list[x509.Certificate]:
    """A root CA, an intermediate CA and an officer."""
    root, middle, officer = (one.key for one in ten_officers[:3])
    return [
        issued("root", root, "root", root),
        issued("middle", middle, "root", root),
        issued("officer", officer, "middle", middle),
    ]


def with_text(chain: list[x509.Certificate]) -> bytes:
    """Return what `openssl pkcs7 -print_certs` prints, with a name in an old code page."""
    return b"".join(b"subject=CN=M\xfcller\nissuer=CN = a\n" + one.public_bytes(PEM) + b"\n" for one in chain)


CERTIFICATE_FILES: dict[str, Callable[[list[x509.Certificate]], bytes]] = {
    **{
        name: lambda chain, spell=spell: spell(chain[2].public_bytes(PEM))
        for name, spell in TEXT_SPELLINGS.items()
    },
    "DER": lambda chain: chain[2].public_bytes(DER),
    "base64 without BEGIN and END": lambda chain: base64.encodebytes(chain[2].public_bytes(DER)),
    "the root first, text around": with_text,
    "the root last": lambda chain: b"".join(one.public_bytes(PEM) for one in reversed(chain)),
    "twice the same": lambda chain: 2 * chain[2].public_bytes(PEM),
    "PKCS#7, PEM": lambda chain: pkcs7.serialize_certificates(chain, PEM),
    "PKCS#7, DER": lambda chain: pkcs7.serialize_certificates(chain, DER),
}


@pytest.mark.parametrize("file", CERTIFICATE_FILES.values(), ids=CERTIFICATE_FILES)
def test_the_officers_leaf_certificate_is_selected_from_a_chain(
    chain: list[x509.Certificate], file: Callable[[list[x509.Certificate]], bytes]
) -> None:
    """G4: the share goes to the officer, never to a CA in the same file."""
    assert officers.certificate_der(file(chain)) == chain[2].public_bytes(DER)


def test_the_root_of_a_chain_is_the_one_that_nobody_in_it_issued(chain: list[x509.Certificate]) -> None:
    assert certificates.root(with_text(chain[::-1])) == chain[0]


def test_a_file_with_unrelated_certificates_is_rejected(
    ten_officers: list[TestOfficer], chain: list[x509.Certificate]
) -> None:
    """The intended one is not guessed, and the error names both."""
    stranger = issued("stranger", ten_officers[3].key, "stranger", ten_officers[3].key)
    with pytest.raises(InvalidOfficers, match=r"2 certificates.*CN=officer; CN=stranger") as refused:
        officers.certificate_der(chain[2].public_bytes(PEM) + stranger.public_bytes(PEM))
    assert "only that certificate" in refused.value.remedy


# -- keys ---------------------------------------------------------------------------------------


def key_spellings(key: ec.EllipticCurvePrivateKey, certificate: x509.Certificate) -> dict[str, bytes]:
    """Return a private key in each common file format."""
    pem = key.private_bytes(PEM, PKCS8, PLAIN)
    sec1 = key.private_bytes(PEM, serialization.PrivateFormat.TraditionalOpenSSL, PLAIN)
    return {
        **{name: spell(pem) for name, spell in TEXT_SPELLINGS.items()},
        "SEC 1 behind its parameters": PARAMETERS + sec1,
        "openssl pkcs12 -nodes": ATTRIBUTES + pem + certificate.public_bytes(PEM),
        "OpenSSH": key.private_bytes(PEM, serialization.PrivateFormat.OpenSSH, PLAIN),
        "DER": key.private_bytes(DER, PKCS8, PLAIN),
        "DER, SEC 1": key.private_bytes(DER, serialization.PrivateFormat.TraditionalOpenSSL, PLAIN),
        "base64 in one line": base64.b64encode(key.private_bytes(DER, PKCS8, PLAIN)),
        "indented": b"\n".join(b"    " + line for line in pem.splitlines()),
    }


def test_a_private_key_is_the_same_in_every_file(chain: list[x509.Certificate]) -> None:
    key = ec.generate_private_key(ec.SECP256R1())
    for name, file in key_spellings(key, chain[0]).items():
        found = key_files.private_key(file)
        assert isinstance(found, ec.EllipticCurvePrivateKey), name
        assert found.private_numbers() == key.private_numbers(), name


def test_a_public_key_is_the_same_in_every_file(
    ten_officers: list[TestOfficer], chain: list[x509.Certificate]
) -> None:
    key = ten_officers[2].key.public_key()
    spki, pkcs1 = serialization.PublicFormat.SubjectPublicKeyInfo, serialization.PublicFormat.PKCS1
    ssh = key.public_bytes(serialization.Encoding.OpenSSH, serialization.PublicFormat.OpenSSH)
    for file in (
        *(spell(key.public_bytes(PEM, spki)) for spell in TEXT_SPELLINGS.values()),
        key.public_bytes(PEM, pkcs1),
        key.public_bytes(DER, spki),
        ssh + b" officer@machine\n",
        chain[2].public_bytes(PEM),
    ):
        assert key_files.public_key(file) == key


def test_a_file_of_the_wrong_kind_is_identified_in_the_error(
    ten_officers: list[TestOfficer], chain: list[x509.Certificate]
) -> None:
    """The error says what the file contains, so that its owner can fix it."""
    key, certificate = ten_officers[2].key, chain[2].public_bytes(PEM)
    pem = key.private_bytes(PEM, PKCS8, PLAIN)
    store = pkcs12.serialize_key_and_certificates(b"officer", key, chain[2], None, PLAIN)
    encrypted = key.private_bytes(PEM, PKCS8, serialization.BestAvailableEncryption(b"a passphrase"))
    for read, file, cause in (
        (certificates.leaf, pem, "holds a private key, not a certificate"),
        (certificates.leaf, b"", "empty"),
        (certificates.leaf, certificate[:-40], "certificate 1 is cut off"),
        (certificates.leaf, chain[2].public_bytes(DER)[:-9], "damaged"),
        (key_files.private_key, certificate, "holds a certificate, not a private key"),
        (key_files.private_key, encrypted, "encrypted: its passphrase is needed"),
        (key_files.private_key, store, "PKCS#12"),
        (key_files.private_key, pem + ten_officers[1].key.private_bytes(PEM, PKCS8, PLAIN), "2 private keys"),
        (key_files.private_key, b'{"kty": "EC"}', "holds JSON"),
        (key_files.public_key, pem, "holds a private key, not a public key"),
    ):
        with pytest.raises(UnreadableFile, match=cause):
            read(file)  # type: ignore[operator]
