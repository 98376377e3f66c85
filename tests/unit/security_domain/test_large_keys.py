"""An officer whose key was accepted can open what was encrypted to it (G4)."""

from __future__ import annotations

from cryptography.hazmat.primitives.asymmetric import rsa

from security_domain.azure import tokens
from security_domain.secret import Secret
from security_domain.wrapping import unwrap_by_officer, wrap_to_officer


def test_shares_to_keys_of_more_than_6144_bits_open() -> None:
    """The JWE library's own limit is 6144 bits, but officers may have keys of up to 8192.

    This key uses two known Mersenne primes, because generating primes this large takes seconds.
    """
    p, q, e = 2**4253 - 1, 2**2281 - 1, 65537
    d = pow(e, -1, (p - 1) * (q - 1))
    factors = (rsa.rsa_crt_dmp1(d, p), rsa.rsa_crt_dmq1(d, q), rsa.rsa_crt_iqmp(p, q))
    numbers = rsa.RSAPrivateNumbers(p, q, d, *factors, rsa.RSAPublicNumbers(e, p * q))
    key = numbers.private_key(unsafe_skip_rsa_key_validation=True)
    token = wrap_to_officer(key.public_key(), "thumbprint", b"a share")
    assert unwrap_by_officer(key, "thumbprint", token) == b"a share"
    wrapped = tokens.wrap(key.public_key(), Secret(b"a share"), "any")
    assert tokens.unwrap(key, wrapped).reveal() == b"a share"
