"""RSA key pairs and signatures.

The key block of a private key holds only the two primes. This keeps the response for a 4096-bit key within 4
KiB, which is all that some simple clients read. The key block of a public key holds its PKCS #1 encoding.
"""

from __future__ import annotations

from typing import Final

from asn1crypto import parser
from cryptography.exceptions import InvalidSignature
from cryptography.hazmat.primitives import hashes, serialization
from cryptography.hazmat.primitives.asymmetric import padding, rsa

from hsm_pool.partition.payment.crypto import keys
from hsm_pool.partition.payment.crypto.ciphers import Algorithm
from hsm_pool.partition.payment.crypto.keys import Attributes, Key, Use
from hsm_pool.partition.payment.error_codes import Code, Rejected
from hsm_pool.partition.payment.handlers.session import Session, text

_EXPONENT: Final = 65_537
_BITS: Final = range(1024, 4097, 8)
_HASHES: Final = {
    "01": hashes.SHA1(),  # noqa: S303 - EMV certificates use it
    "05": hashes.SHA224(),
    "06": hashes.SHA256(),
    "07": hashes.SHA384(),
    "08": hashes.SHA512(),
}
_MODE_OF_PURPOSE: Final = {"0": "S", "1": "D", "2": "N"}
_INTEGER, _SEQUENCE = 2, 16


def generate(session: Session) -> str:
    """Handle the EI command: generate a key pair."""
    values, lmk = session.values, session.use_scheme("S")
    bits = int(values["bits"])
    if bits not in _BITS:
        raise Rejected(Code.PUBLIC_KEY)
    with session.rsa_slot():
        numbers = rsa.generate_private_key(_EXPONENT, bits).private_numbers()
    size = (max(numbers.p, numbers.q).bit_length() + 7) // 8
    mode, version = _MODE_OF_PURPOSE[values["purpose"]], values.get("key_version", "00")
    attributes = Attributes("03", mode, version, values.get("exportability", "N"))
    block = lmk.encrypt_key(
        Key(Algorithm.RSA, numbers.p.to_bytes(size) + numbers.q.to_bytes(size), attributes)
    )
    return f"{text(_encode(numbers.public_numbers, signed=values['encoding'] == '02'))}FFFF{block}"


def import_public_key(session: Session) -> str:
    """Handle the EO command: import an RSA public key, and return it as a key block under the LMK."""
    values, lmk = session.values, session.use_scheme("S")
    mode, version = values.get("mode_of_use", "N"), values.get("key_version", "00")
    attributes = Attributes("02", mode, version, values.get("exportability", "N"))
    if attributes.mode not in keys.RSA_PUBLIC.modes:
        raise Rejected(Code.MODE_OF_USE)
    encoded = _encode(_decode(session.raw("public_key")), signed=True)
    return lmk.encrypt_key(Key(Algorithm.RSA, encoded, attributes))


def sign(session: Session) -> str:
    """Handle the EW command: sign data."""
    primes = session.key("key", keys.RSA_PRIVATE, Use.SIGN).material
    p, q = int.from_bytes(primes[: len(primes) // 2]), int.from_bytes(primes[len(primes) // 2 :])
    d = rsa.rsa_recover_private_exponent(_EXPONENT, p, q)
    crt = rsa.rsa_crt_dmp1(d, p), rsa.rsa_crt_dmq1(d, q), rsa.rsa_crt_iqmp(p, q)
    numbers = rsa.RSAPrivateNumbers(p, q, d, *crt, rsa.RSAPublicNumbers(_EXPONENT, p * q))
    key = numbers.private_key(unsafe_skip_rsa_key_validation=True)  # only EI creates these blocks
    signature = key.sign(session.raw("data"), padding.PKCS1v15(), _HASHES[session.values["hash"]])
    return f"{len(signature):04}{text(signature)}"


def verify(session: Session) -> str:
    """Handle the EY command: verify a signature."""
    key = serialization.load_der_public_key(session.key("key", keys.RSA_PUBLIC, Use.VERIFY).material)
    assert isinstance(key, rsa.RSAPublicKey)
    try:
        key.verify(
            session.raw("signature"), session.raw("data"), padding.PKCS1v15(), _HASHES[session.values["hash"]]
        )
    except InvalidSignature:
        raise Rejected(Code.NOT_VERIFIED) from None
    return ""


def _encode(numbers: rsa.RSAPublicNumbers, *, signed: bool) -> bytes:
    """Encode an RSA public key as PKCS #1.

    If ``signed`` is false (public key encoding type 01), omit the leading zero byte that keeps a DER INTEGER
    positive.
    """
    integers = (value.to_bytes((value.bit_length() + 7 + signed) // 8) for value in (numbers.n, numbers.e))
    return bytes(
        parser.emit(0, 1, _SEQUENCE, b"".join(parser.emit(0, 0, _INTEGER, part) for part in integers))
    )


def _decode(der: bytes) -> rsa.RSAPublicNumbers:
    """Parse a PKCS #1 public key, whose integers may lack the leading zero byte that DER requires."""
    try:
        content = parser.parse(der, strict=True)[4]
        modulus = parser.parse(content)
        exponent = parser.parse(content[parser.peek(content) :], strict=True)
        numbers = rsa.RSAPublicNumbers(int.from_bytes(exponent[4]), int.from_bytes(modulus[4]))
        numbers.public_key()
    except ValueError:
        raise Rejected(Code.PUBLIC_KEY) from None
    is_integers = modulus[:3] == exponent[:3] == (0, 0, _INTEGER)
    if (
        not is_integers
        or not _BITS[0] <= numbers.n.bit_length() <= _BITS[-1]
        or numbers.e >> 32
        or ~numbers.n & 1
    ):
        raise Rejected(Code.PUBLIC_KEY)
    return numbers
