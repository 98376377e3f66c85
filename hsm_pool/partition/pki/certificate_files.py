"""Imports and exports certificate files: PFX, PEM, PKCS #7 and the common base64 variants."""

from __future__ import annotations

import base64
import contextlib
import re
from collections.abc import Mapping, Sequence
from dataclasses import dataclass
from typing import Any, Final

from cryptography.hazmat.primitives.serialization import Encoding, NoEncryption, PrivateFormat, PublicFormat

from hsm_pool import limits
from hsm_pool.common.keys.key_kinds import KeyType
from hsm_pool.common.secret import SecretBytes
from hsm_pool.errors import InvalidField
from hsm_pool.partition.core.certificates import certificate_policy, certificate_requests
from hsm_pool.partition.core.certificates.certificate_policy import PEM, PKCS12, CertificatePolicy
from hsm_pool.partition.crypto import key_generation
from hsm_pool.partition.crypto.key_generation import KeyMaterial
from hsm_pool.partition.pki import certificate_reading, pfx
from hsm_pool.partition.pki.certificates import PrivateKey
from security_domain import certificates as certificate_der
from security_domain import key_files, pem
from security_domain.errors import UnreadableFile, WrongPassword

_LINE_BYTES: Final = 48
_PEM_MARKER = re.compile(r"[-\u2013\u2014]{2}(?:BEGIN|END) ", re.IGNORECASE)
_BASE64_IGNORED = re.compile(r"[\s=\ufeff]+")


@dataclass(frozen=True, slots=True)
class Imported:
    key: KeyMaterial
    """The private key, with its material as PKCS #8 DER."""
    chain: tuple[bytes, ...]
    """All certificates in the file, as DER."""
    leaf: bytes
    """The certificate that matches the private key."""
    content_type: str
    """The format of the imported file: PKCS12 or PEM."""


def parse_import(value: str, password: str, *, keep_order: bool, now_ms: int) -> Imported:
    """Parse a certificate and its private key from a base64 PFX, PEM text, or base64-encoded PEM text.

    Unless ``keep_order`` is true, the chain is sorted from leaf to root. An expired leaf is rejected.

    Raises:
        InvalidField: The file cannot be imported. The message gives the reason but none of the content.
    """
    data = _decode(value, "value")
    container = pem.pfx_of(data)
    is_pem = not container and bool(pem.blocks(data))
    try:
        keys, chain = _read_pem(data, password) if is_pem else _read_pfx(container or data, password)
    except WrongPassword:
        raise InvalidField(
            "the password does not decrypt the private key, or the key is damaged", field="pwd"
        ) from None
    except UnreadableFile as error:
        raise pfx.invalid_file(error, "value") from None
    if not chain:
        raise InvalidField("the file must contain a certificate", field="value")
    key = _import_single_key(keys)
    leaf = certificate_reading.leaf(chain, key.public_key_der)
    if leaf is None:
        raise InvalidField("the certificate does not match the private key", field="value")
    if certificate_reading.facts(leaf).expires_ms <= now_ms:
        raise InvalidField("the certificate has expired", field="value")
    ordered = tuple(chain) if keep_order else certificate_reading.order_chain(chain, leaf)
    return Imported(key, ordered, leaf, PEM if is_pem else PKCS12)


def has_traditional_key(value: str) -> bool:
    """Return whether a certificate file is PEM with a private key in PKCS #1 or SEC 1 format, not PKCS #8.

    Raises:
        InvalidField: The file is too large, empty, or neither base64 nor PEM.
    """
    labels = {block.label for block in pem.blocks(_decode(value, "value"))}
    return not labels.isdisjoint({"RSA PRIVATE KEY", "EC PRIVATE KEY"})


def derived_policy(found: Imported, given: Mapping[str, Any] | None = None) -> CertificatePolicy:
    """Derive a policy from an imported certificate. Fields in ``given`` override the derived ones.

    Raises:
        InvalidField: The resulting policy is invalid. See :func:`certificate_policy.parse_document`.
    """
    key = found.key
    kind: dict[str, Any] = {"kty": key.key_type.azure_name, "key_size": key.size_bits}
    if key.curve:
        kind["crv"] = key.curve.azure_name
    derived = {
        "key_props": kind,
        "secret_props": {"contentType": found.content_type},
        "x509_props": certificate_reading.x509_props(found.leaf),
    }
    policy = certificate_policy.parse_document(derived)
    return policy if given is None else certificate_requests.imported_policy(policy, given)


def parse_merge(x5c: Sequence[str], public_key_der: bytes, *, keep_order: bool) -> tuple[bytes, ...]:
    """Parse the chain that an external CA issued for a CSR with this public key, and return it as DER.

    ``x5c`` has certificates as PEM or as base64 (encoded once or twice), or a PKCS #7 bundle. Unless
    ``keep_order`` is true, the chain is sorted from leaf to root.

    Raises:
        InvalidField: A certificate cannot be parsed, or none matches the public key.
    """
    if sum(map(len, x5c)) > 2 * limits.CERTIFICATE_BYTES_MAX:
        raise _too_long("x5c")
    chain: list[bytes] = []
    for number, text in enumerate(x5c, 1):
        try:
            found = certificate_der.load_all_der(_decode(text, "x5c"))
            chain = list(dict.fromkeys([*chain, *found]))
            if max(number, len(chain)) > certificate_der.CERTIFICATES_MAX:
                raise certificate_der.too_many()
            _check_names(found)
        except UnreadableFile as error:
            where = f"x5c entry {number}: " if len(x5c) > 1 else ""
            raise InvalidField(where + pfx.invalid_file(error, "x5c").message, field="x5c") from None
    leaf = certificate_reading.leaf(chain, public_key_der)
    if leaf is None:
        raise InvalidField(
            "The public key of the end-entity certificate in the specified X.509 certificate content does "
            "not match the public part of the specified private key. Please check if certificate is valid.",
            field="x5c",
        )
    return tuple(chain) if keep_order else certificate_reading.order_chain(chain, leaf)


def as_pfx(key: PrivateKey | None, chain: Sequence[bytes], password: str = "") -> SecretBytes:
    """Build a PFX from the chain and the optional key. The default password is empty."""
    if key is None:
        return pfx.serialize(None, chain, 0, password)
    leaf = certificate_reading.leaf(chain, _public(key))
    return pfx.serialize(SecretBytes(_private(key)), chain, chain.index(leaf) if leaf else 0, password)


def as_pem(key: PrivateKey | None, chain: Sequence[bytes]) -> SecretBytes:
    return _pem([] if key is None else [_private(key)], chain)


def pfx_to_pem(data: SecretBytes) -> SecretBytes:
    """Convert a PFX to PEM. The PFX must have been written by :func:`as_pfx` with an empty password."""
    contents = pfx.load(data.reveal(), "")
    return _pem([key.reveal() for key in contents.keys], contents.certificates)


def _pem(keys: Sequence[bytes], chain: Sequence[bytes]) -> SecretBytes:
    blocks = [_block("PRIVATE KEY", key) for key in keys]
    blocks += [_block("CERTIFICATE", certificate) for certificate in chain]
    return SecretBytes("".join(blocks).encode())


def _block(label: str, der: bytes) -> str:
    lines = [
        base64.b64encode(der[start : start + _LINE_BYTES]).decode()
        for start in range(0, len(der), _LINE_BYTES)
    ]
    return "\n".join([f"-----BEGIN {label}-----", *lines, f"-----END {label}-----", ""])


def _private(key: PrivateKey) -> bytes:
    return key.private_bytes(Encoding.DER, PrivateFormat.PKCS8, NoEncryption())


def _public(key: PrivateKey) -> bytes:
    return key.public_key().public_bytes(Encoding.DER, PublicFormat.SubjectPublicKeyInfo)


def _too_long(field: str) -> InvalidField:
    return InvalidField(
        f"the certificate data must be at most {limits.CERTIFICATE_BYTES_MAX} bytes", field=field
    )


def _decode(text: str, field: str) -> bytes:
    """Return the bytes of an uploaded certificate file, which may be PEM text or any variant of base64."""
    if len(text) > 2 * limits.CERTIFICATE_BYTES_MAX:
        raise _too_long(field)
    data = text.encode(errors="replace")
    if not _PEM_MARKER.search(text):
        bare = _BASE64_IGNORED.sub("", text)
        data = pem.from_base64(bare.encode(errors="replace"))
        if bare and not data:
            raise InvalidField("the certificate data must be base64 or PEM", field=field)
    if not data:
        raise InvalidField("the certificate data must not be empty", field=field)
    if len(data) > limits.CERTIFICATE_BYTES_MAX:
        raise _too_long(field)
    return data


def _read_pem(data: bytes, password: str) -> tuple[list[SecretBytes], list[bytes]]:
    def given_password() -> bytes:
        if not password:
            raise InvalidField("the private key is encrypted, and no password was given", field="value")
        return _checked_password(password).encode("utf-8", "surrogatepass")

    chain = certificate_der.load_all_der(data)
    _check_names(chain)
    if not any(block.label.endswith(pem.PRIVATE) for block in pem.blocks(data)):
        return [], chain
    key: Any = key_files.unvalidated_private_key(data, given_password)  # _import_single_key validates it
    return [SecretBytes(_private(key))], chain


def _read_pfx(data: bytes, password: str) -> tuple[list[SecretBytes], list[bytes]]:
    if not pem.pfx_of(data):
        if pem.describe(data):
            raise pem.wrong_content_error(data, "PEM or a PFX")
        with contextlib.suppress(UnreadableFile):
            return [], certificate_der.load_all_der(data)
    contents = pfx.load(data, _checked_password(password))
    chain = list(dict.fromkeys(contents.certificates))
    for number, certificate in enumerate(chain, 1):
        certificate_der.check(certificate, number)
    _check_names(chain)
    return contents.keys, chain


def _check_names(chain: Sequence[bytes]) -> None:
    """Check that each certificate's subject and dates can be parsed, because API responses include them."""
    for number, certificate in enumerate(chain, 1):
        try:
            certificate_reading.facts(certificate)
        except InvalidField:
            raise UnreadableFile(
                f"certificate {number} is damaged: its subject or dates are invalid"
            ) from None


def _checked_password(password: str) -> str:
    if len(password) > limits.CERTIFICATE_PASSWORD_LENGTH_MAX:
        raise InvalidField(
            f"the password must be at most {limits.CERTIFICATE_PASSWORD_LENGTH_MAX} characters", field="pwd"
        )
    return password


def _import_single_key(keys: Sequence[SecretBytes]) -> KeyMaterial:
    """Require exactly one private key, and validate it like any other imported key."""
    if not keys:
        raise InvalidField(
            "the file has no private key: it must contain both the certificate and its key", field="value"
        )
    if len({key.reveal() for key in keys}) > 1:
        raise InvalidField(
            f"the file must contain only the certificate's private key, got {len(keys)} private keys",
            field="value",
        )
    try:
        key = key_generation.import_pkcs8(keys[0])
    except InvalidField as error:
        raise InvalidField(error.message, field="value") from None
    if key.key_type not in {KeyType.RSA, KeyType.EC}:
        raise InvalidField("the key of a certificate must be RSA or EC", field="value")
    return key
