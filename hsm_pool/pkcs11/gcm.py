"""AES-GCM with an IV that the application chooses.

This module calls the RPCs directly, because the pool's Python client deliberately has no methods that accept
an IV for GCM encryption. Like Azure's API, that client lets the pool generate the IV.
"""

from __future__ import annotations

from typing import TYPE_CHECKING

from hsm_pool.client import stubs
from hsm_pool.client.calls import Call
from mhsm.crypto.v1 import crypto_pb2

if TYPE_CHECKING:
    from hsm_pool.client.pool import Pool


def encrypt_with_iv(pool: Pool, key: str, algorithm: str, item: crypto_pb2.Plaintext) -> bytes:
    """Encrypt with AES-GCM using the caller's IV, and return the ciphertext followed by its tag.

    The request is safe to retry, because the same input produces the same output.
    """

    def joined(response: crypto_pb2.EncryptWithIvResponse) -> bytes:
        (encrypted,) = response.items
        return encrypted.ciphertext + encrypted.authentication_tag

    request = crypto_pb2.EncryptWithIvRequest(name=key, algorithm=algorithm, items=[item])
    return pool._run(Call(stubs.crypto_service, "EncryptWithIv", request, "crypto", joined))


def decrypt_with_iv(pool: Pool, key: str, algorithm: str, item: crypto_pb2.Ciphertext) -> bytes:
    """Decrypt with AES-GCM and return the plaintext.

    Unlike the pool's ordinary Decrypt RPC, this function also accepts IVs of non-standard lengths.
    """

    def plaintext(response: crypto_pb2.DecryptWithIvResponse) -> bytes:
        return response.plaintexts[0]

    request = crypto_pb2.DecryptWithIvRequest(name=key, algorithm=algorithm, items=[item])
    return pool._run(Call(stubs.crypto_service, "DecryptWithIv", request, "crypto", plaintext))
