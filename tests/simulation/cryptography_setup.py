"""Makes the product's cryptography repeatable and cheap in a simulation process."""

from __future__ import annotations

import os
import sys
from functools import lru_cache, partialmethod
from types import SimpleNamespace
from typing import Any

from cryptography import x509
from cryptography.hazmat.primitives.asymmetric import ec
from cryptography.hazmat.primitives.asymmetric.x25519 import X25519PrivateKey

from hsm_pool.partition.store import sealing
from security_domain import container

POOL_ID = "0" * 32
_CACHE_ENTRIES = 1024


class _PlainMemory:
    """Replaces SecretMemory: a run creates more keyrings than a process may lock pages for."""

    kind = "simulated"

    def __init__(self, capacity: int) -> None:
        self._view = memoryview(bytearray(capacity))

    def write(self, data: bytes) -> None:
        self._view[: len(data)] = data

    def view(self) -> memoryview:
        return self._view


def _seeded_private_key(curve: ec.EllipticCurve) -> ec.EllipticCurvePrivateKey:
    return ec.derive_private_key(1 + int.from_bytes(os.urandom(24), "big"), curve)


def _sign_deterministically(builder: Any, sign: Any, key: Any, algorithm: Any, **_: Any) -> Any:
    return sign(
        builder, key, algorithm, ecdsa_deterministic=isinstance(key, ec.EllipticCurvePrivateKey) or None
    )


def install() -> None:
    """Patch this process. ``os.urandom`` must already follow the seed."""
    # OpenSSL has its own random generator, and the length of an ECDSA signature depends on it.
    ec.generate_private_key = _seeded_private_key
    for builder in (x509.CertificateBuilder, x509.CertificateSigningRequestBuilder):
        builder.sign = partialmethod(_sign_deterministically, builder.sign)

    # All partitions compute the same values, which is half of the run time without a cache. No cached
    # function may be preemptible, or a schedule would depend on the schedules before it.
    sealing.SecretMemory = _PlainMemory
    cache = lru_cache(_CACHE_ENTRIES)
    for name in ("derive", "mac", "opaque_id"):
        setattr(sealing.PoolKeys, name, cache(getattr(sealing.PoolKeys, name)))
    open_record = cache(sealing.open_record)
    for name, module in list(sys.modules.items()):
        if name.startswith("hsm_pool.partition.store.") and hasattr(module, "open_record"):
            module.open_record = open_record


def omit_officers() -> None:
    """Replace the security domain file with the fields that a rotation needs."""
    public_key = X25519PrivateKey.from_private_bytes(bytes(32)).public_key().public_bytes_raw()
    domain = SimpleNamespace(
        pool_id=POOL_ID, generation=1, recovery_public_key=public_key, backup_public_key=public_key
    )
    container.parse = lambda _: domain
