"""A COSE key with deterministic signatures (RFC 6979): signing the same data gives the same bytes.

Import this module lazily: loading the COSE library would slow down the partition's startup.
"""

from __future__ import annotations

from cryptography.hazmat.primitives import hashes, serialization
from cryptography.hazmat.primitives.asymmetric import ec
from cryptography.hazmat.primitives.asymmetric.utils import decode_dss_signature
from cwt import COSEKey
from cwt.algs.ec2 import EC2Key

_NUMBER_BYTES = 32


class SigningKey(EC2Key):
    """A P-256 key that creates deterministic ES256 signatures (RFC 9053).

    Raises:
        ValueError: The PEM is not a P-256 private key.
    """

    def __init__(self, key_pem: bytes) -> None:
        super().__init__(COSEKey.from_pem(key_pem).to_dict())
        private = serialization.load_pem_private_key(key_pem, None)
        if not isinstance(private, ec.EllipticCurvePrivateKey) or not isinstance(private.curve, ec.SECP256R1):
            raise ValueError("the evidence signing key must be a P-256 private key")
        self._deterministic = private

    def sign(self, msg: bytes) -> bytes:
        """Sign a message and return the raw ECDSA signature: the integers r and s, concatenated."""
        algorithm = ec.ECDSA(hashes.SHA256(), deterministic_signing=True)
        r, s = decode_dss_signature(self._deterministic.sign(msg, algorithm))
        return r.to_bytes(_NUMBER_BYTES, "big") + s.to_bytes(_NUMBER_BYTES, "big")
