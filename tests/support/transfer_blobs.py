"""Key transfer blobs, built without the product's code."""

from __future__ import annotations

import json
import os
from collections.abc import Callable
from typing import Any

from cryptography.hazmat.primitives import hashes, keywrap
from cryptography.hazmat.primitives.asymmetric import padding, rsa

from security_domain.encoding import encode

VERSION = "0123456789abcdef" * 2


def ciphertext(
    public: rsa.RSAPublicKey, secret: bytes, hashed: Callable[[], Any] = hashes.SHA1, one_time_bytes: int = 32
) -> bytes:
    """Wrap a secret as Azure's docs specify for a BYOK tool, without any of the product's code."""
    one_time = os.urandom(one_time_bytes)
    pad = padding.OAEP(padding.MGF1(hashed()), hashed(), None)
    return public.encrypt(one_time, pad) + keywrap.aes_key_wrap_with_padding(one_time, secret)


def blob(name: str = f"keys/kek/versions/{VERSION}", content: bytes = b"c" * 280, **fields: Any) -> bytes:
    document: dict[str, Any] = {
        "schema_version": "1.0.0",
        "header": {"kid": name, "alg": "dir", "enc": "CKM_RSA_AES_KEY_WRAP"},
        "ciphertext": encode(content),
        "generator": "a test",
        **fields,
    }
    return json.dumps({name: value for name, value in document.items() if value is not None}).encode()
