"""Parses key files: PEM, DER, OpenSSH, JWK, and symmetric keys as raw bytes, hex or base64."""

from __future__ import annotations

import re
from dataclasses import dataclass

from security_domain import pem
from security_domain.encoding import decode_lenient
from security_domain.errors import UnreadableFile
from security_domain.saved_text import decode

RAW, HEX, BASE64 = "raw", "hex", "base64"
ENCODINGS = (RAW, HEX, BASE64)
_OCT_BYTES = frozenset({16, 24, 32})
_HEX = re.compile(r"(?:0[xX])?((?:[0-9a-fA-F]{2}[:\s]*)+)")


@dataclass(frozen=True, slots=True)
class KeyMaterial:
    material: dict[str, bytes]
    """Keyword arguments for import_key."""
    is_jwk: bool = False
    """Whether the file is a JWK. If so, :func:`hsm_pool.client.jwk.operations` can read its key operations.
    """
    written_as: str = ""
    """HEX or BASE64 for a symmetric key that was encoded as text; otherwise ""."""


def material_of(file: bytes, encoding: str | None = None) -> KeyMaterial:
    """Return the key material of a file.

    ``encoding`` is that of a symmetric key (RAW, HEX or BASE64). By default, it is detected.

    Raises:
        UnreadableFile: The file holds no key, is encrypted, or has an ambiguous encoding.
        InvalidField: The file is a JWK but not a supported key.
    """
    if encoding is not None:
        return _symmetric_key(file, encoding)
    if not pem.blocks(file):
        readings = {
            candidate: key for candidate in ENCODINGS if len(key := _read(file, candidate)) in _OCT_BYTES
        }
        if RAW in readings and len(readings) > 1:
            ways = " or ".join(f"{candidate} ({len(key) * 8} bits)" for candidate, key in readings.items())
            raise UnreadableFile(
                f"the key's encoding is ambiguous: it can be read as {ways}", "choose one with --encoding"
            )
        if readings:  # hex wins: base64 has only hex digits with a chance of 1 in 10^15
            return _symmetric_key(file, next(iter(readings)))
        if _is_json(file):
            from hsm_pool.client import jwk

            return KeyMaterial(jwk.material(file), is_jwk=True)
    from cryptography.hazmat.primitives import serialization

    from security_domain import key_files

    der = key_files.private_key(file).private_bytes(
        serialization.Encoding.DER, serialization.PrivateFormat.PKCS8, serialization.NoEncryption()
    )
    return KeyMaterial({"pkcs8_der": der})


def _symmetric_key(file: bytes, encoding: str) -> KeyMaterial:
    key = _read(file, encoding)
    if len(key) not in _OCT_BYTES:
        raise UnreadableFile(f"the file must hold a key of 16, 24 or 32 bytes in {encoding} encoding")
    return KeyMaterial({"key_bytes": key}, written_as="" if encoding == RAW else encoding)


def _read(file: bytes, encoding: str) -> bytes:
    """Decode the content ``file`` as ``encoding``. Return empty bytes if it is not valid in that encoding."""
    if encoding == RAW:
        return file
    try:
        text = decode(file).strip()
    except UnreadableFile:
        return b""
    if encoding == HEX:
        match = _HEX.fullmatch(text)
        return bytes.fromhex(re.sub(r"[:\s]", "", match[1])) if match else b""
    try:
        return decode_lenient(text)
    except ValueError:
        return b""


def _is_json(file: bytes) -> bool:
    try:
        return decode(file).lstrip()[:1] in ("{", "[")
    except UnreadableFile:
        return False
