"""The common form of all test cases, published or generated.

The pool generates nonces, salts and ECDSA's k itself, so a case describes the receiver's operation: verify,
decrypt or unwrap. For a deterministic algorithm the sender's output is compared as well.
"""

from __future__ import annotations

import random
from collections.abc import Iterable
from dataclasses import dataclass, field
from enum import Enum

from cryptography.hazmat.primitives import serialization
from cryptography.hazmat.primitives.asymmetric import rsa
from cryptography.hazmat.primitives.asymmetric.types import PrivateKeyTypes, PublicKeyTypes

from hsm_pool.common.keys.algorithms import Algorithm


class Outcome(Enum):
    """What the receiver's operation must do."""

    ACCEPTED = "accepted"
    REJECTED = "rejected"
    """The signature is invalid, or the error is DecryptionFailed."""
    DIGEST_LENGTH = "rejected with DigestLength"
    IMPLICITLY_REJECTED = "implicitly rejected"
    """RSA1_5 returns repeatable bytes that are unrelated to the decrypted block."""


class Source(Enum):
    """Where the expected result comes from."""

    NIST = "NIST CAVP"
    RFC = "an RFC"
    PUBLISHED = "another publisher"
    GENERATED = "generated from the seed"


@dataclass(frozen=True, slots=True)
class Key:
    """Raw bytes of an oct key, PKCS #8 of a private key, or SubjectPublicKeyInfo (all DER)."""

    material: bytes = field(repr=False)
    importable: bool = True
    """False for a public key, and for an HMAC key of a size that the pool does not support."""
    raw_public_key: bytes = field(default=b"", repr=False)
    """The published public key that an ML-DSA or ML-KEM seed must expand to."""


@dataclass(frozen=True, slots=True)
class Case:
    """One input of verify, decrypt or unwrap, and its expected result."""

    algorithm: Algorithm
    source: Source
    label: str
    """The file and parameters of a published case, or the defect of a generated one."""
    key: Key
    protected: bytes
    """Signature, ciphertext or wrapped key."""
    plain: bytes
    """Digest, plaintext or key; the whole decrypted block if the case is implicitly rejected."""
    outcome: Outcome = Outcome.ACCEPTED
    iv: bytes = b""
    tag: bytes = b""
    additional_data: bytes = b""


def sample(cases: Iterable[Case], count: int, seed: int) -> list[Case]:
    """Return up to ``count`` cases for each combination of label and outcome."""
    groups: dict[tuple[str, Outcome], list[Case]] = {}
    for case in cases:
        groups.setdefault((case.label, case.outcome), []).append(case)
    generator = random.Random(seed)
    return [case for group in groups.values() for case in generator.sample(group, min(count, len(group)))]


def private_key(key: PrivateKeyTypes) -> Key:
    encoding, form = serialization.Encoding.DER, serialization.PrivateFormat.PKCS8
    return Key(key.private_bytes(encoding, form, serialization.NoEncryption()))


def public_key(key: PublicKeyTypes) -> Key:
    encoding, form = serialization.Encoding.DER, serialization.PublicFormat.SubjectPublicKeyInfo
    return Key(key.public_bytes(encoding, form), importable=False)


def rsa_key(n: int, e: int, d: int, p: int, q: int) -> Key:
    """Encode an RSA key without checking that its numbers are consistent."""
    crt = rsa.rsa_crt_dmp1(d, p), rsa.rsa_crt_dmq1(d, q), rsa.rsa_crt_iqmp(p, q)
    numbers = rsa.RSAPrivateNumbers(p, q, d, *crt, rsa.RSAPublicNumbers(e, n))
    return private_key(numbers.private_key(unsafe_skip_rsa_key_validation=True))


_OID_SUFFIXES = {
    "ML-DSA-44": "0311",
    "ML-DSA-65": "0312",
    "ML-DSA-87": "0313",
    "ML-KEM-768-HKDF-SHA256-A256KW": "0402",
    "ML-KEM-1024-HKDF-SHA256-A256KW": "0403",
}


def seed_key(algorithm: Algorithm, seed: bytes, raw_public_key: bytes = b"") -> Key:
    """Encode an ML-DSA (RFC 9881) or ML-KEM (RFC 9935) seed as PKCS #8."""
    header = bytes.fromhex(f"020100300b060960864801650304{_OID_SUFFIXES[algorithm.name]}")
    body = header + bytes([0x04, len(seed) + 2, 0x80, len(seed)]) + seed
    return Key(bytes([0x30, len(body)]) + body, raw_public_key=raw_public_key)
