"""Reads certificate files in common formats: PEM with surrounding text, DER, PKCS #7 and bundles.

A caller can ask for the leaf or the root certificate of a file. If the file has several certificates that
could be the leaf or the root, it is rejected as ambiguous.
"""

from __future__ import annotations

from collections.abc import Callable, Sequence

from asn1crypto import cms
from asn1crypto import x509 as asn1_x509
from cryptography import x509
from cryptography.hazmat.primitives import hashes

from security_domain import der, pem
from security_domain.errors import UnreadableFile

FILE_BYTES_MAX = 64 * 1024
"""The maximum size of a certificate file. It allows for a chain with its text dump, even in UTF-16."""
CERTIFICATES_MAX = 100
_PKCS7 = frozenset({"PKCS7", "CMS", "PKCS #7 SIGNED DATA"})
_SIGNED_DATA = cms.ContentType("signed_data").dump()
_CERTIFICATE_SET = b"\xa0"
_SEQUENCE = b"\x30"
_NAME_BYTES_MAX = 4096


def load_all(content: bytes) -> list[x509.Certificate]:
    """Return the distinct certificates in a file, in file order.

    Raises:
        UnreadableFile: The file has no certificate, or one cannot be parsed.
    """
    certificates = []
    for number, data in enumerate(load_all_der(content), 1):
        try:
            certificate = x509.load_der_x509_certificate(data)
            _ = certificate.subject, certificate.issuer  # parsed on first use
        except Exception:  # noqa: BLE001 - parsers raise many types
            raise UnreadableFile(f"certificate {number} is damaged, or is not strict DER") from None
        certificates.append(certificate)
    return certificates


def load_all_der(content: bytes) -> list[bytes]:
    """Return the DER of the distinct certificates in a file, in file order.

    Unlike :func:`load_all`, this accepts encodings that OpenSSL accepts but pyca/cryptography rejects, such
    as NULL parameters in an ECDSA signature algorithm.

    Raises:
        UnreadableFile: The file has no certificate, or one is damaged; the message says which.
    """
    if len(content) > FILE_BYTES_MAX:
        raise UnreadableFile(f"a certificate file must be at most {FILE_BYTES_MAX} bytes")
    if pem.pfx_of(content):
        raise pem.wrong_content_error(content, "a certificate")
    blocks = pem.blocks(content)
    certificates: list[bytes] = []
    for block in filter(holds_certificates, blocks):
        name = "the PKCS #7 block" if block.label in _PKCS7 else f"certificate {len(certificates) + 1}"
        _add(certificates, block.decode(name), name, has_trailer=block.label.startswith("TRUSTED"))
    if not blocks and (plain := pem.der_of(content)):
        _add(certificates, plain, "the certificate")
    if not certificates:
        raise pem.wrong_content_error(content, "a certificate")
    return list(dict.fromkeys(certificates))


def holds_certificates(block: pem.Block) -> bool:
    """Return whether a PEM block is labelled as a certificate or as PKCS #7."""
    return block.label in pem.CERTIFICATES or block.label in _PKCS7


def check(data: bytes, number: int) -> None:
    """Check the ASN.1 structure and size limits of a certificate that a user supplied.

    ``data`` is DER. ``number`` is its position in the file or chain, from 1, for error messages.

    Raises:
        UnreadableFile: The certificate is damaged or exceeds a limit.
    """
    if number > CERTIFICATES_MAX:
        raise too_many()
    try:
        certificate = asn1_x509.Certificate.load(der.check(data), strict=True)
        body = certificate["tbs_certificate"]
        _ = certificate["signature_value"], body["subject_public_key_info"], body["validity"].native
        name_bytes = max(len(body[name].chosen.contents) for name in ("subject", "issuer"))
    except Exception:  # noqa: BLE001 - the parser raises many kinds
        raise _damaged_error(f"certificate {number}") from None
    if name_bytes > _NAME_BYTES_MAX:
        raise UnreadableFile(
            f"the subject and issuer of certificate {number} must have at most {_NAME_BYTES_MAX} bytes each"
        )


def too_many() -> UnreadableFile:
    return UnreadableFile(f"a chain must have at most {CERTIFICATES_MAX} certificates")


def _add(found: list[bytes], data: bytes, name: str, *, has_trailer: bool = False) -> None:
    """Append the certificates in ``data`` (DER certificates or a PKCS #7 bundle) to ``found``.

    The format is detected from the content, not the PEM label, because certutil labels PKCS #7 as
    CERTIFICATE.
    """
    if not data:
        raise _damaged_error(name)
    try:
        values: list[bytes] = []
        while data and len(values) <= CERTIFICATES_MAX:
            value = der.first(data if values else der.check(data))
            values += _in_pkcs7(value) if next(der.children(value), b"") == _SIGNED_DATA else [value]
            # OpenSSL appends trust settings to a TRUSTED CERTIFICATE.
            data = b"" if has_trailer or not data[len(value) :].strip(b"\0\r\n") else data[len(value) :]
    except ValueError:
        raise _damaged_error(name) from None
    for value in values:
        check(value, len(found) + 1)
        found.append(value)


def _in_pkcs7(data: bytes) -> list[bytes]:
    """Extract the X.509 certificates from DER- or BER-encoded PKCS #7 SignedData (RFC 5652, 5.1)."""
    _, content = der.children(data)
    (signed_data,) = der.children(content)
    sets = [field for field in der.children(signed_data) if field.startswith(_CERTIFICATE_SET)]
    entries = [entry for field in sets for entry in der.children(field) if entry.startswith(_SEQUENCE)]
    if not entries:
        raise UnreadableFile("the PKCS #7 data contains no certificate")
    return entries


def _damaged_error(name: str) -> UnreadableFile:
    return UnreadableFile(
        f"{name} is damaged: part of it is missing or changed, or it is another kind of data"
    )


def leaf(content: bytes) -> x509.Certificate:
    """Return the leaf certificate in a file: the one that issued none of the others.

    Raises:
        UnreadableFile: There is no certificate, or the choice is ambiguous; the error lists the subjects.
    """
    return _select_one(load_all(content), lambda entry, other: other.issuer == entry.subject)


def root(content: bytes) -> x509.Certificate:
    """Return the top CA certificate in a file: the one that no other certificate in the file issued.

    Raises:
        UnreadableFile: There is no certificate, or the choice is ambiguous; the error lists the subjects.
    """
    return _select_one(load_all(content), lambda entry, other: entry.issuer == other.subject)


def digest(certificate: x509.Certificate) -> str:
    """Return the hexadecimal SHA-256 by which approvals and audit records name a root certificate."""
    return certificate.fingerprint(hashes.SHA256()).hex()


def _select_one(
    found: Sequence[x509.Certificate], left_out: Callable[[x509.Certificate, x509.Certificate], bool]
) -> x509.Certificate:
    candidates = [
        entry for entry in found if not any(left_out(entry, other) for other in found if other is not entry)
    ]
    if len(candidates) == 1:
        return candidates[0]
    names = "; ".join(entry.subject.rfc4514_string()[:100] or "without a name" for entry in found[:4])
    more = f"; and {len(found) - 4} more" if len(found) > 4 else ""
    raise UnreadableFile(
        f"it contains {len(found)} certificates, and it is ambiguous which one to use: {names}{more}",
        "use a file that contains only that certificate",
    )
