"""OAEP and PSS padding for tokens that offer only raw RSA.

cryptography exposes padding only as part of an RSA operation. A padded block depends on the modulus's length
but not on its value (RFC 8017, sections 7.1 and 9.1). The operation therefore runs with a temporary key of
the same length, and that key's public operation cancels the private one.
"""

from __future__ import annotations

import functools

from cryptography.hazmat.primitives.asymmetric import rsa

from security_domain.private_key import decrypt_oaep, sign_pss

_EXPONENT = 65537


def remove_oaep(block: bytes, key_bits: int) -> bytes:
    """Return the message in the result of a raw decryption, or raise ValueError."""
    # A valid block starts with a zero byte, so it is smaller than every modulus of as many bytes.
    key = _temporary_key((key_bits + 7) // 8 * 8)
    return decrypt_oaep(key, _public_operation(key, block))


def add_pss(message: bytes, key_bits: int) -> bytes:
    """Return the block whose raw signature is a PSS signature of the message."""
    key = _temporary_key(key_bits)
    return _public_operation(key, sign_pss(key, message))


@functools.cache
def _temporary_key(bits: int) -> rsa.RSAPrivateKey:
    if bits % 2 == 0:
        return rsa.generate_private_key(_EXPONENT, bits)
    # OpenSSL rounds an odd size down. Its primes are large enough that their sizes add up in a product.
    p = _temporary_key(bits + 1).private_numbers().p
    q = _temporary_key(bits - 1).private_numbers().p
    d = rsa.rsa_recover_private_exponent(_EXPONENT, p, q)
    crt = (rsa.rsa_crt_dmp1(d, p), rsa.rsa_crt_dmq1(d, q), rsa.rsa_crt_iqmp(p, q))
    return rsa.RSAPrivateNumbers(p, q, d, *crt, rsa.RSAPublicNumbers(_EXPONENT, p * q)).private_key()


def _public_operation(key: rsa.RSAPrivateKey, block: bytes) -> bytes:
    numbers = key.public_key().public_numbers()
    return pow(int.from_bytes(block), numbers.e, numbers.n).to_bytes((key.key_size + 7) // 8)
