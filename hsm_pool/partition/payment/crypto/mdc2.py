"""The DES-based hash MDC-2 (ISO 10118-2), for the GM host command. OpenSSL 3 disables it by default."""

from __future__ import annotations

from hsm_pool.partition.payment.crypto import macs
from hsm_pool.partition.payment.crypto.ciphers import tdes, xor


def mdc2(data: bytes) -> bytes:
    """Return the 16-byte MDC-2 digest of the data, after padding it with zeros to whole blocks."""
    left, right = b"\x52" * 8, b"\x25" * 8
    padded = macs.pad(data, 1) if data else b""
    for start in range(0, len(padded), 8):
        block = padded[start : start + 8]
        first, second = _round(left, 0x40, block), _round(right, 0x20, block)
        left, right = first[:4] + second[4:], second[:4] + first[4:]
    return left + right


def _round(state: bytes, marker: int, block: bytes) -> bytes:
    return xor(block, tdes(bytes([state[0] & 0x9F | marker]) + state[1:]).encrypt(block))
