"""Generates and imports keys.

RSA keys are generated in a bounded thread pool instead of on the threads that handle requests.
"""

from __future__ import annotations

import math
import os
import threading
from collections.abc import Callable
from concurrent.futures import CancelledError, Future
from dataclasses import dataclass

from cryptography.hazmat.primitives import serialization
from cryptography.hazmat.primitives.asymmetric import ec, mldsa, mlkem, rsa

from hsm_pool.common.keys.algorithms import (
    AKP_SIZES_BITS,
    CURVE_BITS,
    OCT_SIZES_BITS,
    RSA_EXPONENT,
    RSA_EXPONENTS,
    RSA_SIZES_BITS,
    check_key_size,
    check_public_exponent,
)
from hsm_pool.common.keys.key_kinds import enum_message
from hsm_pool.common.process.threads import WorkerPool
from hsm_pool.common.secret import SecretBytes
from hsm_pool.errors import InvalidField, Overloaded, RequestLost
from hsm_pool.partition.core.model import Curve, KeyPayload, KeyType
from hsm_pool.partition.crypto.loaded_keys import MLDSAPrivateKey, MLKEMPrivateKey
from hsm_pool.partition.deadline import Deadline
from security_domain import key_loading, rsa_keys
from security_domain.errors import UnreadableFile

_EXPONENT_MAX = 2**32
_PRIME_ATTEMPTS_MAX = 200
"""Maximum attempts to find suitable primes. With exponent 3, the worst case, one pair in four fits."""
_WORKERS = 2
_WAITING_MAX = 32
_WAIT_SECONDS_MIN = 0.1

_Asymmetric = rsa.RSAPrivateKey | ec.EllipticCurvePrivateKey | MLDSAPrivateKey | MLKEMPrivateKey

CURVES: dict[Curve, ec.EllipticCurve] = {
    Curve.P256: ec.SECP256R1(),
    Curve.P384: ec.SECP384R1(),
    Curve.P521: ec.SECP521R1(),
    Curve.P256K: ec.SECP256K1(),
}

_AKP: dict[int, Callable[[], MLDSAPrivateKey | MLKEMPrivateKey]] = dict(
    zip(
        AKP_SIZES_BITS,
        (
            mldsa.MLDSA44PrivateKey.generate,
            mldsa.MLDSA65PrivateKey.generate,
            mldsa.MLDSA87PrivateKey.generate,
            mlkem.MLKEM768PrivateKey.generate,
            mlkem.MLKEM1024PrivateKey.generate,
        ),
        strict=True,
    )
)
"""ML-DSA and ML-KEM key generation functions, by the size of the public key in bits."""


@dataclass(frozen=True, slots=True)
class KeyMaterial:
    """New key material: PKCS#8 DER for asymmetric keys, raw bytes for oct keys."""

    key_type: KeyType
    curve: Curve
    size_bits: int
    public_key_der: bytes
    material: SecretBytes


def generate(key_type: KeyType, curve: Curve, size_bits: int, public_exponent: int = 0) -> KeyMaterial:
    """Generate a key, which can take seconds for RSA. A public exponent of 0 selects the default."""
    check_key_size(key_type, curve, size_bits)
    check_public_exponent(key_type, public_exponent)
    if key_type is KeyType.OCT:
        return KeyMaterial(key_type, Curve.NONE, size_bits, b"", SecretBytes(os.urandom(size_bits // 8)))
    if key_type is KeyType.AKP:
        return _asymmetric(_AKP[size_bits]())
    if key_type is KeyType.EC:
        return _asymmetric(ec.generate_private_key(CURVES[curve]))
    return _asymmetric(_generate_rsa(size_bits, public_exponent or RSA_EXPONENT))


def _generate_rsa(size_bits: int, public_exponent: int) -> rsa.RSAPrivateKey:
    """Generate an RSA key with any supported public exponent.

    If the exponent is not 65537, first generate a key with exponent 65537. Then reuse its primes to compute
    the private exponent that matches the requested public exponent.
    """
    for _ in range(_PRIME_ATTEMPTS_MAX):
        key = rsa.generate_private_key(RSA_EXPONENT, size_bits)
        if public_exponent == RSA_EXPONENT:
            return key
        numbers = key.private_numbers()
        p, q = numbers.p, numbers.q
        order = math.lcm(p - 1, q - 1)
        if math.gcd(public_exponent, order) == 1:
            d = pow(public_exponent, -1, order)
            crt = rsa.rsa_crt_dmp1(d, p), rsa.rsa_crt_dmq1(d, q), numbers.iqmp
            public = rsa.RSAPublicNumbers(public_exponent, p * q)
            changed = rsa.RSAPrivateNumbers(p, q, d, *crt, public)
            rsa_keys.check_consistency(changed)  # the library's validation would hold the GIL
            return changed.private_key(unsafe_skip_rsa_key_validation=True)
    raise Overloaded("RSA key generation found no primes that work with the public exponent")


def import_pkcs8(der: SecretBytes) -> KeyMaterial:
    """Import an RSA, EC, ML-DSA or ML-KEM private key from unencrypted PKCS#8 DER (RFC 5208).

    Raises:
        InvalidField: The data is not a valid private key, or its type, size or curve is unsupported.
    """
    try:
        key = key_loading.unvalidated_private_key(der.reveal())
        if isinstance(key, rsa.RSAPrivateKey):
            _check_rsa(key)
        key_loading.validate(key)
    except UnreadableFile as error:
        raise InvalidField(str(error), field="material") from None
    except ValueError:
        raise InvalidField(
            "the key material must be an unencrypted PKCS#8 private key", field="material"
        ) from None
    if not isinstance(key, _Asymmetric):
        raise InvalidField("only RSA, EC, ML-DSA and ML-KEM private keys can be imported", field="material")
    return _asymmetric(key)


def _check_rsa(key: rsa.RSAPrivateKey) -> None:
    """Check an RSA key's size, public exponent and internal consistency (FIPS 186-5, A.1.1).

    This function does not test whether the key's factors are prime, which is much slower.
    """
    numbers = key.private_numbers()
    public = numbers.public_numbers
    if key.key_size not in RSA_SIZES_BITS:
        raise InvalidField(
            f"an RSA key must have 2048, 3072 or 4096 bits, got {key.key_size}", field="material"
        )
    if not RSA_EXPONENT <= public.e < _EXPONENT_MAX or public.e % 2 == 0:
        raise InvalidField("the public exponent must be odd and between 65537 and 2^32", field="material")
    rsa_keys.check_consistency(numbers)
    if not numbers.p.bit_length() == numbers.q.bit_length() == key.key_size // 2:
        raise InvalidField(
            "each prime of an RSA key must have half as many bits as the modulus", field="material"
        )


def import_symmetric(key_bytes: SecretBytes) -> KeyMaterial:
    """Import a symmetric key of 128, 192 or 256 bits."""
    size_bits = len(key_bytes) * 8
    if size_bits not in OCT_SIZES_BITS:
        raise InvalidField(f"an oct key must have 128, 192 or 256 bits, got {size_bits}", field="material")
    return KeyMaterial(KeyType.OCT, Curve.NONE, size_bits, b"", key_bytes)


def _asymmetric(key: _Asymmetric) -> KeyMaterial:
    if isinstance(key, rsa.RSAPrivateKey):
        key_type, curve, size_bits = KeyType.RSA, Curve.NONE, key.key_size
    elif isinstance(key, MLDSAPrivateKey | MLKEMPrivateKey):
        key_type, curve = KeyType.AKP, Curve.NONE
        size_bits = 8 * len(key.public_key().public_bytes_raw())
    else:
        key_type = KeyType.EC
        curves = [curve for curve, kind in CURVES.items() if kind.name == key.curve.name]
        if not curves:
            text = "the curve must be one of CURVE_P256, CURVE_P384, CURVE_P521, CURVE_P256K"
            raise InvalidField(enum_message(text), field="material")
        curve = curves[0]
        size_bits = CURVE_BITS[curve]
    return KeyMaterial(
        key_type,
        curve,
        size_bits,
        key.public_key().public_bytes(
            serialization.Encoding.DER, serialization.PublicFormat.SubjectPublicKeyInfo
        ),
        SecretBytes(
            key.private_bytes(
                serialization.Encoding.DER,
                serialization.PrivateFormat.PKCS8,
                serialization.NoEncryption(),
            )
        ),
    )


class KeyGenerator:
    """Generates keys. RSA keys are generated in worker threads, where the library releases the GIL.

    A generation that outlasts its caller continues, and the next request for such a key takes it over.
    Retries therefore make progress, even if each of them is shorter than a generation.
    """

    def __init__(self) -> None:
        self._executor = WorkerPool(_WORKERS, "key-generator")
        self._slots = threading.BoundedSemaphore(_WAITING_MAX)
        self._lock = threading.Lock()
        self._unclaimed: dict[tuple[int, int], list[Future[KeyMaterial]]] = {}
        """The generations whose callers have left, by size and exponent. No caller has seen their keys."""

    def generate(
        self,
        key_type: KeyType,
        curve: Curve,
        size_bits: int,
        *,
        deadline: Deadline,
        public_exponent: int = 0,
    ) -> KeyMaterial:
        """Generate a key. A public exponent of 0 selects the default.

        Raises:
            InvalidField: The size, curve or exponent is not supported for the key type.
            Overloaded: Too many RSA keys are queued, generation timed out or the generator was closed.
            RequestLost: The caller has left, so the key must not be stored.
        """
        if key_type is not KeyType.RSA:
            return generate(key_type, curve, size_bits, public_exponent)
        check_key_size(key_type, curve, size_bits)
        check_public_exponent(key_type, public_exponent)
        kind = size_bits, public_exponent or RSA_EXPONENT
        future = self._claim(kind) or self._start(*kind)
        done = threading.Event()
        future.add_done_callback(lambda _: done.set())
        try:
            deadline.wait_with_caller(done.wait, max(_WAIT_SECONDS_MIN, deadline.remaining()))
            if not done.is_set():
                raise Overloaded("RSA key generation timed out")
        except (RequestLost, Overloaded):
            if not future.cancel():
                self._retain(kind, future)
            raise
        try:
            return future.result()
        except CancelledError:
            raise Overloaded("RSA key generation has been shut down on this partition") from None

    def _start(self, size_bits: int, public_exponent: int) -> Future[KeyMaterial]:
        if not self._slots.acquire(blocking=False):
            raise Overloaded("too many RSA keys are being generated")
        try:
            future = self._executor.submit(generate, KeyType.RSA, Curve.NONE, size_bits, public_exponent)
        except RuntimeError:  # closed meanwhile
            self._slots.release()
            raise Overloaded("RSA key generation has been shut down on this partition") from None
        future.add_done_callback(lambda _: self._slots.release())
        return future

    def _claim(self, kind: tuple[int, int]) -> Future[KeyMaterial] | None:
        """Take an unclaimed generation, preferably a finished one, so that only one caller gets its key."""
        with self._lock:
            futures = self._unclaimed.get(kind)
            if not futures:
                return None
            future = max(futures, key=Future.done)
            futures.remove(future)
            return future

    def _retain(self, kind: tuple[int, int], future: Future[KeyMaterial]) -> None:
        """The number of concurrent callers limits each list, because they claim before they start."""
        with self._lock:
            self._unclaimed.setdefault(kind, []).append(future)

    def generate_like(self, key: KeyPayload, deadline: Deadline) -> KeyMaterial:
        """Generate a key with the same type, size, curve and public exponent as an existing version.

        Raises:
            Overloaded: Too many RSA keys are queued, generation timed out or the generator was closed.
        """
        exponent = 0
        if key.key_type is KeyType.RSA:
            public = serialization.load_der_public_key(key.public_key_der)
            assert isinstance(public, rsa.RSAPublicKey)
            # An imported key may have an exponent that generation does not support. Use the default then.
            exponent = public.public_numbers().e if public.public_numbers().e in RSA_EXPONENTS else 0
        size_bits = 0 if key.key_type is KeyType.EC else key.size_bits
        return self.generate(key.key_type, key.curve, size_bits, deadline=deadline, public_exponent=exponent)

    def close(self) -> None:
        """Stop the worker threads. Callers whose keys are still queued get Overloaded."""
        self._executor.shutdown(cancel_futures=True)
        with self._lock:
            self._unclaimed.clear()
