"""Derives elliptic-curve keys from other keys.

A derived key does not have to be stored, and every partition derives the same one.
"""

from __future__ import annotations

from typing import Final

from cryptography.hazmat.primitives.asymmetric import ec

_P256_ORDER: Final = 0xFFFFFFFF00000000FFFFFFFFFFFFFFFFBCE6FAADA7179E84F3B9CAC2FC632551
"""The order of the P-256 group (FIPS 186-5)."""


def p256_key(seed: bytes) -> ec.EllipticCurvePrivateKey:
    """Derive a P-256 private key from 64 bytes of KDF output.

    ``seed`` is reduced to the range of valid private keys with a modulo operation. It is twice as long as the
    curve's group order, so the resulting bias is negligible (FIPS 186-5, A.2.1).
    """
    return ec.derive_private_key(int.from_bytes(seed) % (_P256_ORDER - 1) + 1, ec.SECP256R1())
