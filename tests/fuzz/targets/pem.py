"""PEM and DER files with keys and certificates."""

from __future__ import annotations

from functools import cache

from cryptography.hazmat.primitives import serialization
from cryptography.hazmat.primitives.serialization import Encoding, PrivateFormat, PublicFormat, pkcs7

from hsm_pool.client import key_material
from hsm_pool.common.secret import SecretBytes
from hsm_pool.errors import InvalidField
from hsm_pool.partition.crypto import key_generation
from hsm_pool.partition.pki import certificate_files, certificate_reading
from security_domain import certificates, key_files
from security_domain.errors import UnreadableFile
from tests.fuzz.keys import chain, cheap_key_derivation, ec_key, rsa_key
from tests.fuzz.target import Parser, Target, as_text

_PASSPHRASE = b"passphrase"
_PLAIN = serialization.NoEncryption()
_KEY_SECONDS = 0.5
"""For key derivation at its iteration limit, or for checking the primes of an RSA key."""


def _pkcs8(encoding: Encoding) -> bytes:
    return ec_key(0).private_bytes(encoding, PrivateFormat.PKCS8, _PLAIN)


def _public(encoding: Encoding) -> bytes:
    return ec_key(0).public_key().public_bytes(encoding, PublicFormat.SubjectPublicKeyInfo)


def _chain_pem() -> bytes:
    return b"".join(certificate.public_bytes(Encoding.PEM) for certificate in chain())


@cache
def _private_keys() -> list[bytes]:
    encrypted = serialization.BestAvailableEncryption(_PASSPHRASE)
    return [
        *(_pkcs8(encoding) for encoding in (Encoding.PEM, Encoding.DER)),
        *(
            ec_key(0).private_bytes(one, PrivateFormat.PKCS8, encrypted)
            for one in (Encoding.PEM, Encoding.DER)
        ),
        ec_key(0).private_bytes(Encoding.PEM, PrivateFormat.TraditionalOpenSSL, encrypted),
        ec_key(0).private_bytes(Encoding.PEM, PrivateFormat.OpenSSH, _PLAIN),
        _pkcs8(Encoding.PEM).decode().encode("utf-16"),
    ]


def _public_keys() -> list[bytes]:
    openssh = ec_key(0).public_key().public_bytes(Encoding.OpenSSH, PublicFormat.OpenSSH)
    return [_public(Encoding.PEM), _public(Encoding.DER), openssh, _chain_pem()]


def _certificate_files() -> list[bytes]:
    bundles = [pkcs7.serialize_certificates(chain(), encoding) for encoding in (Encoding.PEM, Encoding.DER)]
    return [_chain_pem(), chain()[0].public_bytes(Encoding.DER), *bundles]


def _read_private_key(data: bytes) -> None:
    with cheap_key_derivation():
        key_files.private_key(data, lambda: _PASSPHRASE)


def _import(data: bytes) -> None:
    with cheap_key_derivation():
        found = certificate_files.parse_import(
            as_text(data), _PASSPHRASE.decode(), keep_order=False, now_ms=0
        )
    certificate_files.derived_policy(found)


def _merge(data: bytes) -> None:
    merged = certificate_files.parse_merge([as_text(data)], _public(Encoding.DER), keep_order=False)
    certificate_reading.facts(merged[0])


def _read_certificate(data: bytes) -> None:
    certificate_reading.facts(data)
    certificate_reading.x509_props(data)


TARGET = Target(
    "PEM and DER files with keys and certificates",
    [
        Parser(
            "private key file",
            _read_private_key,
            (UnreadableFile,),
            _private_keys,
            fixed_seconds=_KEY_SECONDS,
        ),
        Parser("public key file", key_files.public_key, (UnreadableFile,), _public_keys),
        Parser("certificate file", certificates.leaf, (UnreadableFile,), _certificate_files),
        Parser(
            "key material file",
            key_material.material_of,
            (UnreadableFile, InvalidField),
            lambda: [_pkcs8(Encoding.PEM), bytes(range(32)).hex(":").encode(), b"A" * 43 + b"="],
        ),
        Parser(
            "PKCS #8 import",
            lambda data: key_generation.import_pkcs8(SecretBytes(data)),
            (InvalidField,),
            lambda: [
                _pkcs8(Encoding.DER),
                rsa_key(0).private_bytes(Encoding.DER, PrivateFormat.PKCS8, _PLAIN),
            ],
            fixed_seconds=_KEY_SECONDS,
        ),
        Parser(
            "PEM import",
            _import,
            (InvalidField,),
            lambda: [key + _chain_pem() for key in _private_keys()[:5:2]],
            fixed_seconds=_KEY_SECONDS,
        ),
        Parser("merge", _merge, (InvalidField,), lambda: [_chain_pem(), _certificate_files()[2]]),
        Parser(
            "certificate", _read_certificate, (InvalidField,), lambda: [chain()[0].public_bytes(Encoding.DER)]
        ),
    ],
)
