"""PFX (PKCS #12) files, through the code that imports a certificate."""

from __future__ import annotations

import base64
from functools import cache

from asn1crypto import pkcs12 as asn1_pkcs12
from cryptography.hazmat.primitives import hashes
from cryptography.hazmat.primitives.serialization import NoEncryption, PrivateFormat, pkcs12

from hsm_pool.errors import InvalidField
from hsm_pool.partition.pki import certificate_files
from tests.fuzz.keys import chain, cheap_key_derivation, ec_key
from tests.fuzz.target import Parser, Target

_PASSWORD = "password"


def _without_mac(data: bytes) -> bytes:
    """Return a PFX without its MAC, which would reject every change before the contents are parsed."""
    pfx = asn1_pkcs12.Pfx.load(data)
    return bytes(asn1_pkcs12.Pfx({"version": pfx["version"], "auth_safe": pfx["auth_safe"]}).dump())


@cache
def _files() -> list[bytes]:
    builder = PrivateFormat.PKCS12.encryption_builder().kdf_rounds(2).hmac_hash(hashes.SHA256())
    ciphers = (pkcs12.PBES.PBESv1SHA1And3KeyTripleDESCBC, pkcs12.PBES.PBESv2SHA256AndAES256CBC)
    encryptions = [
        NoEncryption(),
        *(builder.key_cert_algorithm(one).build(_PASSWORD.encode()) for one in ciphers),
    ]
    leaf, root = chain()
    files = [
        pkcs12.serialize_key_and_certificates(b"name", ec_key(0), leaf, [root], one) for one in encryptions
    ]
    return [*files[1:], *map(_without_mac, files)]


def _import(data: bytes) -> None:
    value = base64.b64encode(data).decode()
    with cheap_key_derivation():
        found = certificate_files.parse_import(value, _PASSWORD, keep_order=False, now_ms=0)
    certificate_files.derived_policy(found)


TARGET = Target(
    "PFX (PKCS #12) files",
    [Parser("PFX import", _import, (InvalidField,), _files, fixed_seconds=0.3)],
)
