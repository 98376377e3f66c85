"""A cache of parsed private keys. Decrypting and parsing a key costs more than an EC signature."""

from __future__ import annotations

import threading
from collections.abc import Callable, Hashable
from dataclasses import dataclass

from cryptography.hazmat.primitives import serialization
from cryptography.hazmat.primitives.asymmetric import ec, mldsa, mlkem, rsa
from cryptography.hazmat.primitives.ciphers.aead import AESGCM

from hsm_pool.common.secret import SecretBytes
from hsm_pool.partition.core.model import KeyType


@dataclass(frozen=True, slots=True, repr=False)
class RSAKey:
    private: rsa.RSAPrivateKey
    public: rsa.RSAPublicKey


@dataclass(frozen=True, slots=True, repr=False)
class ECKey:
    private: ec.EllipticCurvePrivateKey
    public: ec.EllipticCurvePublicKey


@dataclass(frozen=True, slots=True, repr=False)
class OctKey:
    """A symmetric key. It holds a ready-to-use AES-GCM cipher, and the raw key bytes for other algorithms."""

    gcm: AESGCM
    raw: SecretBytes


MLDSAPrivateKey = mldsa.MLDSA44PrivateKey | mldsa.MLDSA65PrivateKey | mldsa.MLDSA87PrivateKey
MLDSAPublicKey = mldsa.MLDSA44PublicKey | mldsa.MLDSA65PublicKey | mldsa.MLDSA87PublicKey


@dataclass(frozen=True, slots=True, repr=False)
class MLDSAKey:
    private: MLDSAPrivateKey
    public: MLDSAPublicKey


MLKEMPrivateKey = mlkem.MLKEM768PrivateKey | mlkem.MLKEM1024PrivateKey
MLKEMPublicKey = mlkem.MLKEM768PublicKey | mlkem.MLKEM1024PublicKey


@dataclass(frozen=True, slots=True, repr=False)
class MLKEMKey:
    private: MLKEMPrivateKey
    public: MLKEMPublicKey


LoadedKey = RSAKey | ECKey | MLDSAKey | MLKEMKey | OctKey


def load(key_type: KeyType, material: SecretBytes) -> LoadedKey:
    """Parse key material produced by :mod:`hsm_pool.partition.crypto.key_generation`.

    Raises:
        ValueError: The material is not a key of that type.
    """
    if key_type is KeyType.OCT:
        return OctKey(AESGCM(material.reveal()), material)
    # The material was validated on creation or import. Validating again would double the cost.
    key = serialization.load_der_private_key(material.reveal(), None, unsafe_skip_rsa_key_validation=True)
    if key_type is KeyType.RSA and isinstance(key, rsa.RSAPrivateKey):
        return RSAKey(key, key.public_key())
    if key_type is KeyType.EC and isinstance(key, ec.EllipticCurvePrivateKey):
        return ECKey(key, key.public_key())
    if key_type is KeyType.AKP and isinstance(key, MLDSAPrivateKey):
        return MLDSAKey(key, key.public_key())
    if key_type is KeyType.AKP and isinstance(key, MLKEMPrivateKey):
        return MLKEMKey(key, key.public_key())
    raise ValueError("the key material does not match the key type")


class LoadedKeyCache:
    """A thread-safe cache of parsed keys.

    It evicts in insertion order instead of by last use, so that a cache hit changes nothing and needs no
    lock.
    """

    def __init__(self, capacity: int) -> None:
        self._capacity = capacity
        self._keys: dict[Hashable, tuple[bytes, LoadedKey]] = {}
        self._lock = threading.Lock()
        self._invalidations = 0
        """The number of calls to :meth:`discard` and :meth:`clear`.

        If it changes while a key is being parsed, that key may be stale and is not cached.
        """

    def get(
        self, token: Hashable, load_material: Callable[[], tuple[KeyType, SecretBytes]], sealed: bytes = b""
    ) -> LoadedKey:
        """Return the parsed key that is cached under ``token``, or load, parse and cache it.

        A cached key is used only if it came from the same ``sealed`` material, because a testing pool can
        reuse a version id for another key.
        """
        cached = self._keys.get(token)
        if cached is not None and cached[0] == sealed:
            return cached[1]
        with self._lock:
            invalidations = self._invalidations
        key = load(*load_material())
        with self._lock:
            if self._invalidations == invalidations:
                self._keys[token] = sealed, key
                while len(self._keys) > self._capacity:
                    del self._keys[next(iter(self._keys))]
        return key

    def discard(self, token: Hashable) -> None:
        with self._lock:
            self._keys.pop(token, None)
            self._invalidations += 1

    def clear(self) -> None:
        with self._lock:
            self._keys.clear()
            self._invalidations += 1
