"""The two kinds of compact JWE (RFC 7516) that Azure's format uses. All others are rejected.

Shares and keys are encrypted with the JWE algorithm RSA-OAEP-256. The document's data entries (items) are
encrypted directly under a symmetric key, with the algorithm "dir". Both use A256CBC-HS512 for the content
(RFC 7518). Every decryption failure raises the same error, so an attacker cannot distinguish the causes.
"""

from __future__ import annotations

import contextlib
import json
from typing import Any

from cryptography.hazmat.primitives.asymmetric import rsa
from joserfc import jwe
from joserfc.jwk import OctKey, RSAKey

from security_domain.encoding import decode, field_mismatch
from security_domain.errors import InvalidFile, KeyUnavailable
from security_domain.private_key import PrivateKey
from security_domain.secret import Secret
from security_domain.wrapping import Registry, decrypt_jwe

__all__ = ["check_form", "seal", "unseal", "unwrap", "wrap"]

ITEM_BYTES_MAX = 32 * 1024
ITEM_CHARACTERS_MAX = 44 * 1024
"""The JWE length limit for a 32 KiB item, which base64url makes a third longer."""
KEY_CHARACTERS_MAX = 4096
REFUSED = "decryption failed: the keys or shares are wrong, or the file was changed"

_ENCRYPTION = "A256CBC-HS512"
_HEADER_CHARACTERS_MAX = 512
_IV_BYTES = 16
_TAG_BYTES = 32


_WRAPPING = Registry(algorithms=["RSA-OAEP-256", _ENCRYPTION])
_DIRECT = Registry(algorithms=["dir", _ENCRYPTION])


def wrap(public_key: rsa.RSAPublicKey, plaintext: Secret, key_id: str) -> str:
    """Encrypt an officer's share or a master key with an RSA public key, and return it as a compact JWE."""
    header = {"alg": "RSA-OAEP-256", "enc": _ENCRYPTION, "kid": key_id}
    return jwe.encrypt_compact(header, plaintext.reveal(), RSAKey.import_key(public_key), registry=_WRAPPING)


def unwrap(private_key: PrivateKey, token: str) -> Secret:
    """Decrypt a JWE that holds a share or a key. The JWE's ``kid`` header may be any string.

    Raises:
        InvalidFile: Decryption failed, for any other reason than a failure of the key's token.
        KeyUnavailable: The key's token failed.
    """
    try:
        check_form(token, "RSA-OAEP-256", KEY_CHARACTERS_MAX)
        plaintext = decrypt_jwe(private_key, token, _ENCRYPTION).plaintext
    except KeyUnavailable:
        raise
    except Exception:  # noqa: BLE001 - all parser and cipher errors must look the same
        plaintext = None
    if plaintext is None:
        raise InvalidFile(REFUSED)
    return Secret(plaintext)


def seal(key: Secret, plaintext: Secret, tag: str) -> str:
    """Encrypt one data entry (item) of a security-domain document as a JWE, under a 64-byte key.

    Raises:
        InvalidFile: The item is too large.
    """
    if len(plaintext) > ITEM_BYTES_MAX:
        raise InvalidFile(f"an item must be at most {ITEM_BYTES_MAX} bytes")
    header = {"alg": "dir", "enc": _ENCRYPTION, "kid": tag}
    return jwe.encrypt_compact(header, plaintext.reveal(), OctKey.import_key(key.reveal()), registry=_DIRECT)


def unseal(key: Secret, token: str, tag: str) -> Secret:
    """Decrypt the JWE of one data entry (item) of a document. Its ``kid`` header must equal ``tag``.

    Raises:
        InvalidFile: Decryption failed, for any reason.
    """
    with contextlib.suppress(Exception):  # as above
        if check_form(token, "dir", ITEM_CHARACTERS_MAX)["kid"] == tag:
            decrypted = jwe.decrypt_compact(token, OctKey.import_key(key.reveal()), registry=_DIRECT)
            if decrypted.plaintext is not None:
                return Secret(decrypted.plaintext)
    raise InvalidFile(REFUSED)


def check_form(token: str, algorithm: str, characters_max: int) -> dict[str, Any]:
    """Check a JWE's structure without decrypting it: its size, its header, and its IV and tag lengths.

    Returns:
        The header.

    Raises:
        InvalidFile: The token is malformed, too large, or uses another algorithm.
    """
    if len(token) > characters_max:
        raise InvalidFile(f"a JWE must be at most {characters_max} characters, got {len(token)}")
    parts = token.split(".")
    if len(parts) != 5 or len(parts[0]) > _HEADER_CHARACTERS_MAX:
        raise InvalidFile(
            f"a JWE must have five parts and a header of at most {_HEADER_CHARACTERS_MAX} characters"
        )
    encoded, _, initialization_vector, _, tag = parts
    header: Any = None
    # Suppressed, not chained: the parser's error would carry the text.
    with contextlib.suppress(ValueError, RecursionError):
        header = json.loads(decode(encoded).decode("ascii"))
    if mismatch := field_mismatch(header, ("alg", "enc", "kid")):
        raise InvalidFile(f"invalid JWE header: {mismatch}")
    if header["alg"] != algorithm or header["enc"] != _ENCRYPTION or not isinstance(header["kid"], str):
        raise InvalidFile(
            f"in the JWE header, 'alg' must be {algorithm}, 'enc' must be {_ENCRYPTION}, "
            "and 'kid' must be a string"
        )
    decode(initialization_vector, _IV_BYTES)
    decode(tag, _TAG_BYTES)
    return dict(header)
