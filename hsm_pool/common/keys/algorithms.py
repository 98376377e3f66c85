"""The table of supported algorithms. To add an algorithm, add a row.

Names follow RFC 7518 and RFC 8812 as Azure Key Vault uses them. Two key wrap names come from PKCS #11.
"""

from __future__ import annotations

from collections.abc import Iterable
from dataclasses import dataclass, field
from enum import Enum
from functools import lru_cache

from cryptography.hazmat.primitives import hashes

from hsm_pool.common.keys.key_kinds import Curve, KeyOperation, KeyType, contract_name, enum_message
from hsm_pool.errors import AlgorithmNotSupported, InvalidField


class Scheme(Enum):
    """The cryptographic scheme that an algorithm uses.

    The schemes are implemented in :mod:`hsm_pool.partition.crypto.operations`.
    """

    RSA_PKCS1V15 = "RSASSA-PKCS1-v1_5 (RFC 8017)"
    RSA_PSS = "RSASSA-PSS (RFC 8017), salt as long as the hash"
    RSA_NO_DIGEST_INFO = "PKCS #1 v1.5 signature padding (RFC 2437) applied to the raw input"
    RSA_OAEP = "RSAES-OAEP (RFC 8017)"
    RSA_PKCS1V15_ENCRYPTION = "RSAES-PKCS1-v1_5 (RFC 8017)"
    ECDSA = "ECDSA (FIPS 186-5), signature r || s"
    HMAC = "HMAC (RFC 2104) over the digest"
    ML_DSA = "ML-DSA (FIPS 204) of a message representative (external mu)"
    ML_KEM_WRAP = (
        "ML-KEM (FIPS 203), HKDF-SHA-256, AES-256 key wrap, as KEMRecipientInfo (RFC 9629, RFC 9936)"
    )
    AES_GCM = "AES-GCM (NIST SP 800-38D)"
    AES_CBC = "AES-CBC (NIST SP 800-38A), zero-padded to the block size; padding is not removed"
    AES_CBC_PADDED = "AES-CBC (NIST SP 800-38A) with PKCS #7 padding"
    AES_KW = "AES key wrap (RFC 3394)"
    AES_KW_PADDED = "AES key wrap with padding (RFC 5649)"


@dataclass(frozen=True, slots=True)
class Algorithm:
    name: str
    scheme: Scheme
    key_type: KeyType
    operations: frozenset[KeyOperation]
    hash: hashes.HashAlgorithm | None = None
    curve: Curve = Curve.NONE
    size_bits: int = 0
    """The required key size in bits, or 0 if any size is accepted. For ML-DSA and ML-KEM (key type AKP), this
    is the size of the public key, which identifies the parameter set.
    """
    preview: bool = False
    """Whether the algorithm is marked as a preview. This applies if Azure offers it only as a preview, or not
    at all.
    """
    digest_bytes: int = field(init=False)
    """The length of the digests that it signs, or 0 if it has no hash."""

    def __post_init__(self) -> None:
        object.__setattr__(self, "digest_bytes", self.hash.digest_size if self.hash else 0)


_SIGN = frozenset({KeyOperation.SIGN, KeyOperation.VERIFY})
_ENCRYPT = frozenset({KeyOperation.ENCRYPT, KeyOperation.DECRYPT})
_WRAP = frozenset({KeyOperation.WRAP_KEY, KeyOperation.UNWRAP_KEY})
_SECURE = frozenset({KeyOperation.SECURE_WRAP_KEY, KeyOperation.SECURE_UNWRAP_KEY})
_RSA, _EC, _OCT, _AKP = KeyType.RSA, KeyType.EC, KeyType.OCT, KeyType.AKP

ALGORITHMS: tuple[Algorithm, ...] = (
    Algorithm("RS256", Scheme.RSA_PKCS1V15, _RSA, _SIGN, hashes.SHA256()),
    Algorithm("RS384", Scheme.RSA_PKCS1V15, _RSA, _SIGN, hashes.SHA384()),
    Algorithm("RS512", Scheme.RSA_PKCS1V15, _RSA, _SIGN, hashes.SHA512()),
    Algorithm("RSNULL", Scheme.RSA_NO_DIGEST_INFO, _RSA, _SIGN),
    Algorithm("PS256", Scheme.RSA_PSS, _RSA, _SIGN, hashes.SHA256()),
    Algorithm("PS384", Scheme.RSA_PSS, _RSA, _SIGN, hashes.SHA384()),
    Algorithm("PS512", Scheme.RSA_PSS, _RSA, _SIGN, hashes.SHA512()),
    Algorithm("RSA-OAEP-256", Scheme.RSA_OAEP, _RSA, _ENCRYPT | _WRAP | _SECURE, hashes.SHA256()),
    Algorithm("RSA-OAEP", Scheme.RSA_OAEP, _RSA, _ENCRYPT | _WRAP, hashes.SHA1()),  # noqa: S303 - as named
    Algorithm("RSA1_5", Scheme.RSA_PKCS1V15_ENCRYPTION, _RSA, _ENCRYPT | _WRAP),
    Algorithm("ES256", Scheme.ECDSA, _EC, _SIGN, hashes.SHA256(), Curve.P256),
    Algorithm("ES384", Scheme.ECDSA, _EC, _SIGN, hashes.SHA384(), Curve.P384),
    Algorithm("ES512", Scheme.ECDSA, _EC, _SIGN, hashes.SHA512(), Curve.P521),
    Algorithm("ES256K", Scheme.ECDSA, _EC, _SIGN, hashes.SHA256(), Curve.P256K),
    Algorithm("ML-DSA-44", Scheme.ML_DSA, _AKP, _SIGN, hashes.SHAKE256(64), size_bits=10_496, preview=True),
    Algorithm("ML-DSA-65", Scheme.ML_DSA, _AKP, _SIGN, hashes.SHAKE256(64), size_bits=15_616, preview=True),
    Algorithm("ML-DSA-87", Scheme.ML_DSA, _AKP, _SIGN, hashes.SHAKE256(64), size_bits=20_736, preview=True),
    Algorithm(
        "ML-KEM-768-HKDF-SHA256-A256KW", Scheme.ML_KEM_WRAP, _AKP, _WRAP, size_bits=9_472, preview=True
    ),
    Algorithm(
        "ML-KEM-1024-HKDF-SHA256-A256KW", Scheme.ML_KEM_WRAP, _AKP, _WRAP, size_bits=12_544, preview=True
    ),
    Algorithm("HS256", Scheme.HMAC, _OCT, _SIGN, hashes.SHA256()),
    Algorithm("HS384", Scheme.HMAC, _OCT, _SIGN, hashes.SHA384()),
    Algorithm("HS512", Scheme.HMAC, _OCT, _SIGN, hashes.SHA512()),
    Algorithm("A128GCM", Scheme.AES_GCM, _OCT, _ENCRYPT, size_bits=128),
    Algorithm("A192GCM", Scheme.AES_GCM, _OCT, _ENCRYPT, size_bits=192),
    Algorithm("A256GCM", Scheme.AES_GCM, _OCT, _ENCRYPT, size_bits=256),
    Algorithm("A128CBC", Scheme.AES_CBC, _OCT, _ENCRYPT, size_bits=128),
    Algorithm("A192CBC", Scheme.AES_CBC, _OCT, _ENCRYPT, size_bits=192),
    Algorithm("A256CBC", Scheme.AES_CBC, _OCT, _ENCRYPT, size_bits=256),
    Algorithm("A128CBCPAD", Scheme.AES_CBC_PADDED, _OCT, _ENCRYPT, size_bits=128),
    Algorithm("A192CBCPAD", Scheme.AES_CBC_PADDED, _OCT, _ENCRYPT, size_bits=192),
    Algorithm("A256CBCPAD", Scheme.AES_CBC_PADDED, _OCT, _ENCRYPT, size_bits=256),
    Algorithm("A128KW", Scheme.AES_KW, _OCT, _WRAP | _SECURE, size_bits=128),
    Algorithm("A192KW", Scheme.AES_KW, _OCT, _WRAP | _SECURE, size_bits=192),
    Algorithm("A256KW", Scheme.AES_KW, _OCT, _WRAP | _SECURE, size_bits=256),
    Algorithm("A128KWPAD", Scheme.AES_KW_PADDED, _OCT, _WRAP | _SECURE, size_bits=128),
    Algorithm("A192KWPAD", Scheme.AES_KW_PADDED, _OCT, _WRAP | _SECURE, size_bits=192),
    Algorithm("A256KWPAD", Scheme.AES_KW_PADDED, _OCT, _WRAP | _SECURE, size_bits=256),
    Algorithm("CKM_AES_KEY_WRAP", Scheme.AES_KW, _OCT, _WRAP | _SECURE),
    Algorithm("CKM_AES_KEY_WRAP_PAD", Scheme.AES_KW_PADDED, _OCT, _WRAP | _SECURE),
)

CURVE_BITS = {curve: curve.size_bits for curve in Curve if curve}
"""Field size of each curve."""

RSA_SIZES_BITS = (2048, 3072, 4096)
RSA_EXPONENT = 65_537
RSA_EXPONENTS = (3, 5, 17, 257, RSA_EXPONENT)
"""The public exponents allowed for generated RSA keys: the Fermat primes. Azure does not document which
exponents it allows, but its SDK tests use 17.
"""

OCT_SIZES_BITS = (128, 192, 256)
AKP_SIZES_BITS = tuple(algorithm.size_bits for algorithm in ALGORITHMS if algorithm.key_type is KeyType.AKP)

DERIVING_TYPES = frozenset({KeyType.EC, KeyType.OCT})
"""The key types for which a Managed HSM lists the operation deriveKey."""

_SIZES_BITS = {KeyType.RSA: RSA_SIZES_BITS, KeyType.OCT: OCT_SIZES_BITS, KeyType.AKP: AKP_SIZES_BITS}

_BY_NAME = {algorithm.name: algorithm for algorithm in ALGORITHMS}


def names(operation: KeyOperation) -> tuple[str, ...]:
    return tuple(algorithm.name for algorithm in ALGORITHMS if operation in algorithm.operations)


def named(name: str) -> Algorithm:
    algorithm = _BY_NAME.get(name)
    if algorithm is None:
        raise AlgorithmNotSupported("algorithm must be the name of a supported algorithm", field="algorithm")
    return algorithm


def find(name: str, key_type: KeyType, curve: Curve, size_bits: int, operation: KeyOperation) -> Algorithm:
    """Look up an algorithm by name and check that it supports the key and the operation."""
    found = _BY_NAME.get(name)
    if found and operation in found.operations and _supports_key(found, key_type, curve, size_bits):
        return found
    matching = (
        a for a in ALGORITHMS if operation in a.operations and _supports_key(a, key_type, curve, size_bits)
    )
    supported = ", ".join(a.name for a in matching) or "no algorithm"
    key = contract_name(key_type)
    if key_type is KeyType.EC:
        key += f" {contract_name(curve)}"
    else:
        key += f" with size {_size(key_type, size_bits)}"
    text = f"the key is {key}: for {contract_name(operation)} it supports {supported}"
    if found:  # an unknown name is the caller's text, of any length
        text += f", not {name}"
    raise AlgorithmNotSupported(enum_message(text), field="algorithm")


def _supports_key(algorithm: Algorithm, key_type: KeyType, curve: Curve, size_bits: int) -> bool:
    return (
        algorithm.key_type is key_type
        and algorithm.curve in {Curve.NONE, curve}
        and algorithm.size_bits in {0, size_bits}
    )


def kind(key_type: KeyType, curve: Curve, size_bits: int) -> str:
    """Return a display name for a kind of key, such as "EC P-256" or "RSA-2048"."""
    if key_type is KeyType.EC:
        return f"{key_type.azure_name} {curve.azure_name}"
    return f"{key_type.azure_name}-{_size(key_type, size_bits)}"


def implied_by_key(key_type: KeyType, size_bits: int) -> str:
    """Return the name of an AKP key's only algorithm, or "" for another type of key."""
    names = (a.name for a in ALGORITHMS if key_type is KeyType.AKP and a.size_bits == size_bits)
    return next(names, "")


def _size(key_type: KeyType, size_bits: int) -> str:
    """Format a key size. For an AKP (ML-DSA or ML-KEM) key, include the name of the parameter set."""
    if name := implied_by_key(key_type, size_bits):
        return f"{size_bits} ({name})"
    return str(size_bits)


@lru_cache(maxsize=32)
def _supported_operations(key_type: KeyType, size_bits: int) -> frozenset[KeyOperation]:
    """Return the operations that at least one algorithm supports for a key of this type and size.

    For an EC key, the caller may pass 0 as ``size_bits``.
    """
    matching = (a for a in ALGORITHMS if a.key_type is key_type and a.size_bits in {0, size_bits})
    return frozenset[KeyOperation]().union(*(algorithm.operations for algorithm in matching))


def default_key_operations(key_type: KeyType, size_bits: int) -> tuple[KeyOperation, ...]:
    """Return the operations that a key allows if its creator specifies none, as in Azure Managed HSM."""
    return tuple(sorted(_supported_operations(key_type, size_bits) - _SECURE))


def check_key_operations(key_type: KeyType, size_bits: int, operations: Iterable[KeyOperation]) -> None:
    listed = list(operations)
    if len(set(listed)) != len(listed):
        raise InvalidField("key operations must not contain duplicates", field="key_operations")
    if KeyOperation.IMPORT in listed and len(listed) > 1:
        raise InvalidField(
            "the key operation 'import' must not be combined with other operations", field="key_operations"
        )
    possible = _supported_operations(key_type, size_bits) | (
        {KeyOperation.IMPORT} if key_type is KeyType.RSA else set()
    )
    for operation in listed:
        if operation not in possible:
            text = f"{contract_name(operation)} is not supported by a key of type {contract_name(key_type)}"
            raise InvalidField(enum_message(text), field="key_operations")


def check_derive_key(key_type: KeyType) -> None:
    if key_type not in DERIVING_TYPES:
        raise InvalidField("deriveKey is supported only by EC and oct keys", field="key_operations")


def check_key_size(key_type: KeyType, curve: Curve, size_bits: int) -> None:
    """Validate the size and curve of a new key.

    For an EC key, the caller may pass 0 as ``size_bits``, because the curve determines the size.
    """
    if key_type is KeyType.EC:
        if curve is Curve.NONE:
            text = "an EC key must have a curve: CURVE_P256, CURVE_P384, CURVE_P521 or CURVE_P256K"
            raise InvalidField(enum_message(text), field="curve")
        if size_bits not in {0, CURVE_BITS[curve]}:
            raise InvalidField(
                f"the size of an EC key must be omitted or match its curve ({CURVE_BITS[curve]} bits), got"
                f" {size_bits}",
                field="size_bits",
            )
        return
    if curve is not Curve.NONE:
        raise InvalidField("curve is allowed only for an EC key", field="curve")
    sizes = _SIZES_BITS[key_type]
    if size_bits not in sizes:
        allowed = ", ".join(_size(key_type, size) for size in sizes)
        text = f"a key of type {contract_name(key_type)} must have one of these sizes in bits: {allowed}"
        raise InvalidField(enum_message(text), field="size_bits")


def check_public_exponent(key_type: KeyType, public_exponent: int) -> None:
    """Validate the public exponent of a new key. 0 selects the default, 65537."""
    if public_exponent == 0:
        return
    if key_type is not KeyType.RSA:
        raise InvalidField("public_exponent is allowed only for an RSA key", field="public_exponent")
    if public_exponent not in RSA_EXPONENTS:
        allowed = ", ".join(map(str, RSA_EXPONENTS))
        raise InvalidField(
            f"public_exponent must be one of {allowed}, got {public_exponent}", field="public_exponent"
        )
