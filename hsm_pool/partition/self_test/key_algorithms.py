"""Self-tests of the algorithms of keys, through the service that the gRPC and REST APIs call.

A randomized result is checked directly with ``cryptography``. The parameters for that come from the
algorithm's name, so that a wrong row in the table of algorithms is detected too.
"""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import replace
from functools import cache, partial
from typing import Any, Final, TypeVar

from cryptography.exceptions import InvalidSignature
from cryptography.hazmat.primitives import hashes, keywrap, serialization
from cryptography.hazmat.primitives.asymmetric import ec, padding, rsa, utils
from cryptography.hazmat.primitives.ciphers.aead import AESGCM
from cryptography.hazmat.primitives.kdf.hkdf import HKDF

from hsm_pool.common.keys import algorithms
from hsm_pool.common.keys.algorithms import ALGORITHMS, Algorithm, Scheme
from hsm_pool.common.keys.key_kinds import Curve, KeyOperation, KeyType
from hsm_pool.common.secret import SecretBytes
from hsm_pool.errors import DecryptionFailed
from hsm_pool.partition.crypto import key_generation, key_transport, loaded_keys
from hsm_pool.partition.crypto.key_generation import KeyMaterial
from hsm_pool.partition.crypto.loaded_keys import LoadedKey
from hsm_pool.partition.self_test.checks import SelfTest, WrongResult, require
from hsm_pool.partition.services.keys.crypto import Batch, BatchResult, Ciphertext, Crypto, Plaintext, Use
from hsm_pool.partition.services.pipeline.call import Call

Item = TypeVar("Item")
Result = TypeVar("Result")

_DATA: Final = bytes(range(100, 140))
"""A valid input for every key wrap that is not a whole number of AES blocks."""
_IV: Final = bytes(range(16))
_ADDITIONAL_DATA: Final = b"self-test"
_HASHES: Final = {"256": hashes.SHA256(), "384": hashes.SHA384(), "512": hashes.SHA512()}
_CURVES: Final = {"ES256": "secp256r1", "ES384": "secp384r1", "ES512": "secp521r1", "ES256K": "secp256k1"}
_KEM_OTHER_INFO: Final = bytes.fromhex("3010 300b 0609 60864801650304012d 020120")
"""RFC 9629, section 5. It is repeated here so that a change to the original is detected."""
_PRIME_OFFSETS: Final = {2048: (1037, 309), 3072: (1837, 3069), 4096: (439, 263)}
_SIZES_BITS: Final = {KeyType.RSA: algorithms.RSA_SIZES_BITS, KeyType.OCT: algorithms.OCT_SIZES_BITS}
_SIGNATURES_MAX: Final = 10_000
_UNUSED: Final[Any] = None
"""Stands for the caller and the stored key, which only the replaced ``Crypto._run`` reads."""


class _Service(Crypto):
    """The cryptographic service, with one given key instead of the pool's keys and roles."""

    def __init__(self, algorithm: Algorithm, key: KeyMaterial) -> None:
        self.use = Use(_UNUSED, algorithm.name)
        self._key = key
        self._loaded = loaded_keys.load(key.key_type, key.material)

    def request(self, method: Callable[[Call, Use, Batch[Item]], BatchResult[Result]], item: Item) -> Result:
        (result,) = method(_UNUSED, self.use, [item]).results
        return result

    def require_rejection(self, method: Callable[[Call, Use, Batch[Item]], Any], modified: Item) -> None:
        try:
            self.request(method, modified)
        except DecryptionFailed:
            return
        raise WrongResult("a modified ciphertext is accepted")

    def _run(
        self,
        call: Call,  # noqa: ARG002
        use: Use,
        operation: KeyOperation,
        items: Batch[Item],
        operate: Callable[[LoadedKey, Algorithm, Item], Result],
    ) -> BatchResult[Result]:
        key = self._key
        algorithm = algorithms.find(use.algorithm, key.key_type, key.curve, key.size_bits, operation)
        return BatchResult(_UNUSED, [operate(self._loaded, algorithm, item) for item in items])


def tests() -> dict[str, SelfTest]:
    """Return the tests by the name of their algorithm."""
    found: dict[str, SelfTest] = {}
    for algorithm in ALGORITHMS:
        found[algorithm.name] = partial(_with_each_key_size, algorithm)
    for name in key_transport.ENCRYPTION_ALGORITHMS:
        found[name] = partial(_key_transport, name)
    found["key generation"] = _key_generation
    return found


def _with_each_key_size(algorithm: Algorithm) -> bytes | None:
    test = _BY_SCHEME[algorithm.scheme]
    if algorithm.size_bits or algorithm.curve:
        return test(algorithm)
    results = [test(replace(algorithm, size_bits=bits)) for bits in _SIZES_BITS[algorithm.key_type]]
    return b"".join(filter(None, results)) or None


@cache
def _fixed_rsa_key(bits: int) -> KeyMaterial:
    """Return a key that is no secret: its factors are the first primes after two round numbers."""
    p = 3 * 2 ** (bits // 2 - 2) + _PRIME_OFFSETS[bits][0]
    q = 7 * 2 ** (bits // 2 - 3) + _PRIME_OFFSETS[bits][1]
    public = rsa.RSAPublicNumbers(65_537, p * q)
    d = pow(public.e, -1, (p - 1) * (q - 1))
    numbers = rsa.RSAPrivateNumbers(p, q, d, d % (p - 1), d % (q - 1), pow(q, -1, p), public)
    der = numbers.private_key(unsafe_skip_rsa_key_validation=True).private_bytes(
        serialization.Encoding.DER, serialization.PrivateFormat.PKCS8, serialization.NoEncryption()
    )
    return key_generation.import_pkcs8(SecretBytes(der))


@cache
def _generated_rsa_key() -> KeyMaterial:
    return key_generation.generate(KeyType.RSA, Curve.NONE, 2048)


def _fixed_key(algorithm: Algorithm) -> KeyMaterial:
    if algorithm.key_type is KeyType.RSA:
        return _fixed_rsa_key(algorithm.size_bits)
    return key_generation.import_symmetric(SecretBytes(bytes(range(algorithm.size_bits // 8))))


def _generated_key(algorithm: Algorithm) -> KeyMaterial:
    return key_generation.generate(algorithm.key_type, algorithm.curve, algorithm.size_bits)


def _public(key: KeyMaterial) -> Any:
    return serialization.load_der_public_key(key.public_key_der)


def _private(key: KeyMaterial) -> Any:
    der = key.material.reveal()
    return serialization.load_der_private_key(der, None, unsafe_skip_rsa_key_validation=True)


def _modified(data: bytes) -> bytes:
    return data[:-1] + bytes([data[-1] ^ 1])


def _digest(algorithm: Algorithm) -> bytes:
    return bytes(range(algorithm.digest_bytes or 32))


def _sign(algorithm: Algorithm, key: KeyMaterial) -> bytes:
    """Return a signature, after testing the verification with it."""
    service = _Service(algorithm, key)
    digest = _digest(algorithm)
    signature = service.request(service.sign, digest)
    require(service.request(service.verify, (digest, signature)), "its own signature does not verify")
    require(not service.request(service.verify, (_modified(digest), signature)), "a wrong signature verifies")
    return signature


def _require_valid(verify: Callable[..., None], *arguments: object) -> None:
    try:
        verify(*arguments)
    except InvalidSignature:
        raise WrongResult("the signature does not verify independently") from None


def _deterministic_signature(algorithm: Algorithm) -> bytes:
    return _sign(algorithm, _fixed_key(algorithm))


def _pss(algorithm: Algorithm) -> None:
    key = _fixed_key(algorithm)
    kind = _HASHES[algorithm.name[2:]]
    pss = padding.PSS(padding.MGF1(kind), kind.digest_size)
    _require_valid(_public(key).verify, _sign(algorithm, key), _digest(algorithm), pss, utils.Prehashed(kind))


def _ecdsa(algorithm: Algorithm) -> None:
    key = _generated_key(algorithm)
    public = _public(key)
    require(public.curve.name == _CURVES[algorithm.name], "the key is on the wrong curve")
    _sign(algorithm, key)
    service = _Service(algorithm, key)
    digest = _digest(algorithm)
    width = (public.key_size + 7) // 8
    ecdsa = ec.ECDSA(utils.Prehashed(_HASHES[algorithm.name[2:5]]))
    # One number in 256 starts with a zero byte, which encoders often drop. Sign until r and s both had one.
    untested = {0, width}
    for _ in range(_SIGNATURES_MAX):
        signature = service.request(service.sign, digest)
        require(len(signature) == 2 * width, "the signature has the wrong length")
        der = utils.encode_dss_signature(int.from_bytes(signature[:width]), int.from_bytes(signature[width:]))
        _require_valid(public.verify, der, digest, ecdsa)
        if zeros := {start for start in untested if signature[start] == 0}:
            require(service.request(service.verify, (digest, signature)), "its own signature does not verify")
            untested -= zeros
        if not untested:
            return


def _ml_dsa(algorithm: Algorithm) -> None:
    key = _generated_key(algorithm)
    public = _public(key)
    service = _Service(algorithm, key)
    (signature,) = service.sign_message(_UNUSED, service.use, _DATA, _ADDITIONAL_DATA).results
    _require_valid(public.verify, signature, _DATA, _ADDITIONAL_DATA)
    for context in (_ADDITIONAL_DATA, b""):
        (valid,) = service.verify_message(_UNUSED, service.use, _DATA, context, signature).results
        require(valid == (context == _ADDITIONAL_DATA), "the verification of a message is wrong")
    if hasattr(public, "verify_mu"):  # with an older cryptography, partitions cannot sign mu
        _require_valid(public.verify_mu, _sign(algorithm, key), _digest(algorithm))


def _wrap(service: _Service) -> bytes:
    """Return a wrapped key, after testing that it can be unwrapped."""
    wrapped = service.request(service.wrap_key, _DATA)
    require(service.request(service.unwrap_key, wrapped) == _DATA, "unwrapping returns another key")
    return wrapped


def _oaep(name: str) -> padding.OAEP:
    kind = _HASHES.get(name[-3:], hashes.SHA1())  # noqa: S303 - the hash of the algorithms that name none
    return padding.OAEP(padding.MGF1(kind), kind, None)


def _rsa_encryption(algorithm: Algorithm) -> None:
    key = _fixed_key(algorithm)
    service = _Service(algorithm, key)
    encrypted = service.request(service.encrypt, Plaintext(_DATA))
    require(service.request(service.decrypt, Ciphertext(encrypted)) == _DATA, "decryption returns other data")
    scheme = padding.PKCS1v15() if algorithm.name == "RSA1_5" else _oaep(algorithm.name)
    for ciphertext in (encrypted.ciphertext, _wrap(service)):
        require(_private(key).decrypt(ciphertext, scheme) == _DATA, "the ciphertext contains other data")


def _ml_kem(algorithm: Algorithm) -> None:
    key = _generated_key(algorithm)
    service = _Service(algorithm, key)
    wrapped = _wrap(service)
    service.require_rejection(service.unwrap_key, _modified(wrapped))
    encapsulated = wrapped[: -len(_DATA) - 8]
    wrapping_key = HKDF(hashes.SHA256(), 32, None, _KEM_OTHER_INFO).derive(
        _private(key).decapsulate(encapsulated)
    )
    require(wrapped == encapsulated + keywrap.aes_key_wrap(wrapping_key, _DATA), "the wrapped key is wrong")


def _aes_key_wrap(algorithm: Algorithm) -> bytes:
    service = _Service(algorithm, _fixed_key(algorithm))
    wrapped = _wrap(service)
    service.require_rejection(service.unwrap_key, _modified(wrapped))
    return wrapped


def _require_new_ivs(service: _Service) -> None:
    ivs = {service.request(service.encrypt, Plaintext(_DATA)).initialization_vector for _ in range(2)}
    require(len(ivs) == 2, "an IV is used twice")


def _cbc(algorithm: Algorithm) -> bytes:
    service = _Service(algorithm, _fixed_key(algorithm))
    _require_new_ivs(service)
    encrypted = service.request(service.encrypt, Plaintext(_DATA, initialization_vector=_IV))
    return encrypted.ciphertext + service.request(service.decrypt, Ciphertext(encrypted))


def _gcm(algorithm: Algorithm) -> bytes:
    key = _fixed_key(algorithm)
    service = _Service(algorithm, key)
    _require_new_ivs(service)
    randomized = service.request(service.encrypt, Plaintext(_DATA, _ADDITIONAL_DATA))
    expected = AESGCM(key.material.reveal()).encrypt(
        randomized.initialization_vector, _DATA, _ADDITIONAL_DATA
    )
    require(randomized.ciphertext + randomized.authentication_tag == expected, "the ciphertext is wrong")
    fixed = service.request(service.encrypt_with_iv, Plaintext(_DATA, _ADDITIONAL_DATA, _IV[:12]))
    for decrypt, encrypted in ((service.decrypt, randomized), (service.decrypt_with_iv, fixed)):
        decrypted = service.request(decrypt, Ciphertext(encrypted, _ADDITIONAL_DATA))
        require(decrypted == _DATA, "decryption returns other data")
        forged = replace(encrypted, authentication_tag=_modified(encrypted.authentication_tag))
        service.require_rejection(decrypt, Ciphertext(forged, _ADDITIONAL_DATA))
    return fixed.ciphertext + fixed.authentication_tag


def _key_transport(name: str) -> None:
    """Test the algorithms of key release, key import and secure unwrap."""
    private = _private(_generated_rsa_key())
    wrapped = key_transport.wrap(name, private.public_key(), SecretBytes(_DATA))
    size = private.key_size // 8
    one_time = private.decrypt(wrapped[:size], _oaep(name))
    require(wrapped[size:] == keywrap.aes_key_wrap_with_padding(one_time, _DATA), "the wrapped key is wrong")
    if name == key_transport.CKM_RSA_AES_KEY_WRAP:
        require(key_transport.unwrap(private, wrapped).reveal() == _DATA, "unwrapping returns another key")
    if name.endswith("256"):
        encrypted = key_transport.encrypt(private.public_key(), SecretBytes(_DATA))
        require(private.decrypt(encrypted, _oaep(name)) == _DATA, "the ciphertext contains other data")


def _key_generation() -> None:
    """Test symmetric keys. The other tests generate every type of asymmetric key."""
    for bits in algorithms.OCT_SIZES_BITS:
        keys = {key_generation.generate(KeyType.OCT, Curve.NONE, bits).material.reveal() for _ in range(2)}
        require([8 * len(key) for key in keys] == [bits, bits], "new keys are equal or have the wrong size")


_BY_SCHEME: Final[dict[Scheme, Callable[[Algorithm], bytes | None]]] = {
    Scheme.RSA_PKCS1V15: _deterministic_signature,
    Scheme.RSA_NO_DIGEST_INFO: _deterministic_signature,
    Scheme.HMAC: _deterministic_signature,
    Scheme.RSA_PSS: _pss,
    Scheme.ECDSA: _ecdsa,
    Scheme.ML_DSA: _ml_dsa,
    Scheme.RSA_OAEP: _rsa_encryption,
    Scheme.RSA_PKCS1V15_ENCRYPTION: _rsa_encryption,
    Scheme.ML_KEM_WRAP: _ml_kem,
    Scheme.AES_KW: _aes_key_wrap,
    Scheme.AES_KW_PADDED: _aes_key_wrap,
    Scheme.AES_CBC: _cbc,
    Scheme.AES_CBC_PADDED: _cbc,
    Scheme.AES_GCM: _gcm,
}
