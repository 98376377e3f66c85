"""Builds the error for a failed decryption, and names a malformed input.

These functions receive only the request and the key's size, never the key or the library's error. A message
therefore cannot reveal anything about the padding or the plaintext.
"""

from __future__ import annotations

import re
from typing import Final, NamedTuple

from hsm_pool.errors import DecryptionFailed

_ENCODED: Final = re.compile(rb"[A-Za-z0-9+/_=\r\n-]{16,}")


class Input(NamedTuple):
    """A field of a request, and its valid lengths in bytes."""

    name: str
    value: bytes
    lengths: range


def exactly(length: int) -> range:
    return range(length, length + 1)


def failure(algorithm: str, ciphertext: Input, *others: Input) -> DecryptionFailed:
    """Return an error that names each invalid length, and a ciphertext that seems to be still encoded."""
    causes = [
        f"the {name} for {algorithm} must be {_describe(lengths)}, got {len(value) or 'none'}"
        for name, value, lengths in (ciphertext, *others)
        if len(value) not in lengths
    ]
    message = "; ".join(causes) or DecryptionFailed().message
    if _ENCODED.fullmatch(ciphertext.value):
        message += f"; the {ciphertext.name} looks like base64 or hex text: decode it first"
    return DecryptionFailed(message)


def _describe(lengths: range) -> str:
    if len(lengths) == 1:
        return f"{lengths[0]} bytes"
    span = f"{lengths[0]} to {lengths[-1]} bytes"
    return span if lengths.step == 1 else f"{span} and a multiple of {lengths.step}"
