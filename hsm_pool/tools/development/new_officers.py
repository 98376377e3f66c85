"""Generates RSA keys for development officers in the background, while a new pool is starting.

Development officers are stand-ins for security officers. Their keys are stored in the pool's data directory.

Keep this module's imports light: ``mhsm up --activate`` imports it before it creates the pool.
"""

from __future__ import annotations

from concurrent.futures import Future, ThreadPoolExecutor
from typing import Final

from cryptography.hazmat.primitives.asymmetric import rsa

COUNT: Final = 3
_RSA_BITS: Final = 2048
"""The minimum for an officer. The keys are stored unencrypted, so larger ones would only delay the start."""

NewOfficers = list[Future[rsa.RSAPrivateKey]]


def generate() -> NewOfficers:
    """Start generating the officers' RSA keys in a background thread, and return one future per key.

    Key generation releases the GIL, so the calling thread can continue to work.
    """
    executor = ThreadPoolExecutor(1, thread_name_prefix="officers")
    generating = [executor.submit(rsa.generate_private_key, 65537, _RSA_BITS) for _ in range(COUNT)]
    executor.shutdown(wait=False)
    return generating
