"""Renders keys in Azure's JSON format, for REST responses and signed key releases."""

from __future__ import annotations

from typing import Any, Final

from cryptography.hazmat.primitives import serialization
from cryptography.hazmat.primitives.asymmetric import ec, rsa

from hsm_pool import limits
from hsm_pool.common.keys.algorithms import ALGORITHMS
from hsm_pool.errors import InvalidField
from hsm_pool.partition.core.model import KeyReleasePolicy, KeyType, ObjectVersion, Retention
from hsm_pool.partition.crypto.key_transport import ENCRYPTION_ALGORITHMS
from security_domain.encoding import encode

ALGORITHM_NAMES: Final = frozenset(algorithm.name for algorithm in ALGORITHMS)
"""The algorithm names that a request's ``alg`` field accepts."""
KEY_TRANSPORT_NAMES: Final = ENCRYPTION_ALGORITHMS
"""The algorithm names that the ``enc`` field of a key release request accepts."""
RELEASE_POLICY_CONTENT_TYPE: Final = "application/json; charset=utf-8"
DERIVE_KEY: Final = "deriveKey"


def recovery_level(retention: Retention) -> str:
    customized = "Customized" if retention.recoverable_days < limits.RECOVERABLE_DAYS_MAX else ""
    return f"{customized}Recoverable" + ("" if retention.purge_protection else "+Purgeable")


def attributes(version: ObjectVersion, retention: Retention) -> dict[str, Any]:
    """Return the ``attributes`` object of a key version in Azure's JSON format. Times are Unix seconds."""
    return {**common_attributes(version, retention), "exportable": version.key.exportable}


def common_attributes(version: ObjectVersion, retention: Retention) -> dict[str, Any]:
    """Return the attributes that keys, secrets and certificates share; times are Unix seconds."""
    fields: dict[str, Any] = {
        "created": version.created_ms // 1000,
        "enabled": version.enabled,
        "recoverableDays": retention.recoverable_days,
        "recoveryLevel": recovery_level(retention),
        "updated": version.updated_ms // 1000,
    }
    if version.expires_ms:
        fields["exp"] = version.expires_ms // 1000
    if version.not_before_ms:
        fields["nbf"] = version.not_before_ms // 1000
    return fields


def key_operations(version: ObjectVersion) -> list[str]:
    names = [operation.azure_name for operation in version.key.key_operations]
    if version.key.derive_key:
        names.append(DERIVE_KEY)
    return names


def release_policy(policy: KeyReleasePolicy) -> dict[str, Any]:
    """Render a release policy in Azure's JSON format."""
    return {
        "contentType": RELEASE_POLICY_CONTENT_TYPE,
        "data": encode(policy.data),
        "immutable": policy.immutable,
    }


def public_key(version: ObjectVersion) -> dict[str, str]:
    """Return the key's public fields as a JSON Web Key (RFC 7518).

    For the key type AKP (Algorithm Key Pair), the format follows Azure's preview API.
    """
    payload = version.key
    if not payload.public_key_der:
        return {"kty": payload.key_type.azure_name}
    key = serialization.load_der_public_key(payload.public_key_der)
    if isinstance(key, rsa.RSAPublicKey):
        numbers = key.public_numbers()
        return {"kty": "RSA", "n": _number(numbers.n), "e": _number(numbers.e)}
    if isinstance(key, ec.EllipticCurvePublicKey):
        width, point = (key.key_size + 7) // 8, key.public_numbers()
        return {
            "kty": "EC",
            "crv": payload.curve.azure_name,
            "x": encode(point.x.to_bytes(width, "big")),
            "y": encode(point.y.to_bytes(width, "big")),
        }
    (algorithm,) = (a for a in ALGORITHMS if a.key_type is KeyType.AKP and a.size_bits == payload.size_bits)
    raw = key.public_bytes(serialization.Encoding.Raw, serialization.PublicFormat.Raw)
    return {"kty": "AKP", "alg": algorithm.name, "pub": encode(raw)}


def akp_size_bits(name: str) -> int:
    """Return the size in bits of an AKP (Algorithm Key Pair) key. Each AKP algorithm has one fixed size."""
    sizes = {a.name: a.size_bits for a in ALGORITHMS if a.key_type is KeyType.AKP}
    if name not in sizes:
        raise InvalidField(f"'alg' of an AKP key must be one of {', '.join(sizes)}", field="alg")
    return sizes[name]


def _number(value: int) -> str:
    return encode(value.to_bytes((value.bit_length() + 7) // 8, "big"))
