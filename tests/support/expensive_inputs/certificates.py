"""The most expensive inputs that the readers of keys, certificates and names work through.

``IMPORTS`` maps a name to a function that returns the body of a REST certificate import. ``REJECTED`` names
those that end in a 400 after all the work is done; the others are imported.
"""

from __future__ import annotations

import base64
from collections.abc import Callable
from functools import cache

from asn1crypto import parser
from cryptography.hazmat.primitives.asymmetric import rsa

from hsm_pool.partition.core.certificates.certificate_policy import parse_document
from hsm_pool.partition.pki import certificates
from security_domain.certificates import CERTIFICATES_MAX
from security_domain.key_derivation import ITERATIONS_MAX
from tests.unit.partition.pki import crafted
from tests.unit.partition.pki.crafted import armored, integer, octet_string, oid, sequence
from tests.unit.partition.pki.sample_keys import NOW_MS, key, pkcs8

_POLICY = parse_document({"x509_props": {"subject": "CN=leaf"}})
LARGE_PRIME = 2**9689 - 1
"""Testing that it is prime, as cryptography does for Diffie-Hellman parameters, takes about a minute."""
DIFFIE_HELLMAN = sequence(oid("1.2.840.113549.1.3.1"), sequence(integer(LARGE_PRIME), integer(2)))


@cache
def leaf() -> bytes:
    """Return the certificate of ``key()``."""
    return certificates.create_self_signed(_POLICY, key(), NOW_MS)


@cache
def largest_rsa_key() -> rsa.RSAPrivateKey:
    """Return the key whose import is slowest, as PKCS #8, as a JWK or with a certificate."""
    return rsa.generate_private_key(65537, 4096)


def diffie_hellman_public_key() -> bytes:
    return sequence(DIFFIE_HELLMAN, parser.emit(0, 0, 3, b"\0" + integer(3)))


def diffie_hellman_certificate() -> bytes:
    return crafted.with_field(leaf(), crafted.PUBLIC_KEY, diffie_hellman_public_key())


def subject() -> str:
    """Return the longest subject of a policy, in the form that makes a careless pattern backtrack."""
    return "CN=" + " " * 2044 + '"'


def _pem(private: bytes, *chain: bytes, label: str = "PRIVATE KEY") -> dict[str, str]:
    value = armored(label, private) + "".join(armored("CERTIFICATE", one) for one in chain)
    return {"value": value, "pwd": "password"}


def _encrypted(algorithm: bytes) -> dict[str, str]:
    return _pem(crafted.encrypted_key(algorithm), leaf(), label="ENCRYPTED PRIVATE KEY")


def _pfx(*chain: bytes, safes: tuple[bytes, ...] = ()) -> dict[str, str]:
    bags = [crafted.bag(1, pkcs8(key())), *map(crafted.certificate_bag, chain)]
    return {"value": base64.b64encode(crafted.pfx_with(bags, *safes)).decode(), "pwd": "password"}


def _rsa_4096() -> dict[str, str]:
    return _pem(pkcs8(largest_rsa_key()), certificates.create_self_signed(_POLICY, largest_rsa_key(), NOW_MS))


def _rc2() -> dict[str, str]:
    algorithm = sequence(oid("1.2.840.113549.1.12.1.6"), sequence(octet_string(crafted.SALT), integer(1)))
    return _pfx(leaf(), safes=(crafted.encrypted_safe(algorithm, bytes(64_000)),))


def _renamed(count: int, parts: int) -> dict[str, str]:
    names = (crafted.name(str(number), *[""] * parts) for number in range(count))
    return _pfx(leaf(), *(crafted.with_field(leaf(), crafted.SUBJECT, name) for name in names))


def _alternative_names() -> dict[str, str]:
    extension = sequence(oid("2.5.29.17"), octet_string(sequence(b"\x82\x01a" * 21_000)))
    return _pfx(crafted.with_field(leaf(), crafted.EXTENSIONS, crafted.explicit(sequence(extension), 3)))


IMPORTS: dict[str, Callable[[], dict[str, str]]] = {
    "PKCS #12 derivation": lambda: _encrypted(crafted.pkcs12_pbe(ITERATIONS_MAX // 3)),
    "PBKDF1": lambda: _encrypted(crafted.pbes1(ITERATIONS_MAX)),
    "PBKDF2": lambda: _encrypted(crafted.pbkdf2(ITERATIONS_MAX)),
    "scrypt": lambda: _encrypted(crafted.scrypt(2**15, 8, ITERATIONS_MAX // 2**18)),
    "RC2": _rc2,
    "alternative names": _alternative_names,
    "RSA 4096": _rsa_4096,
    "longest chain": lambda: _renamed(CERTIFICATES_MAX - 1, 15),
    "longest names": lambda: _renamed(14, 360),
    "Diffie-Hellman key in the chain": lambda: _pem(pkcs8(key()), leaf(), diffie_hellman_certificate()),
}
REJECTED = frozenset({"PKCS #12 derivation", "PBKDF1", "PBKDF2", "scrypt", "RC2", "alternative names"})
