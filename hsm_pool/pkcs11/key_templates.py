"""Translates PKCS #11 key templates into arguments for creating or importing a key in the pool."""

from __future__ import annotations

import re
import secrets
from collections.abc import Sequence
from itertools import permutations
from typing import Final

from cryptography.exceptions import UnsupportedAlgorithm
from cryptography.hazmat.primitives.asymmetric import ec, rsa

from hsm_pool import limits
from hsm_pool.common.keys.key_kinds import Curve, KeyOperation
from hsm_pool.pkcs11.constants import Attribute, KeyType, ObjectClass, ReturnValue
from hsm_pool.pkcs11.encoding import Template
from hsm_pool.pkcs11.objects import (
    CURVE_CLASSES,
    CURVES,
    ID_TAG,
    LABEL_TAG,
    PUBLIC_ID_TAG,
    PUBLIC_LABEL_TAG,
    SESSION_TAG,
    USES,
)
from hsm_pool.pkcs11.refusals import Refused
from security_domain import rsa_keys
from security_domain.errors import UnreadableFile

_NOT_ALPHANUMERIC: Final = re.compile(r"[^0-9A-Za-z]+")
_SUFFIX_BYTES: Final = 4
_OPERATIONS_BY_TYPE: Final[dict[int, frozenset[KeyOperation]]] = {
    KeyType.RSA: frozenset(USES.values()),
    KeyType.EC: frozenset({KeyOperation.SIGN, KeyOperation.VERIFY}),
    KeyType.AES: frozenset(USES.values()) - {KeyOperation.SIGN, KeyOperation.VERIFY},
}


def bytes_attribute(template: Template, kind: Attribute) -> bytes:
    """Return a byte-array attribute, or b"" if the template does not have it."""
    value = template.get(kind, b"")
    return value if isinstance(value, bytes) else b""


def name_for(label: str) -> str:
    """Derive a valid key name from a label; a label without letters or digits gets a random name."""
    name = _NOT_ALPHANUMERIC.sub("-", label).strip("-")[: limits.KEY_ID_LENGTH_MAX - 2 * _SUFFIX_BYTES - 1]
    return name or f"key-{secrets.token_hex(_SUFFIX_BYTES)}"


def with_random_suffix(name: str) -> str:
    """Return ``name`` with a random suffix, for use when another key already has that name."""
    return f"{name}-{secrets.token_hex(_SUFFIX_BYTES)}"


def label_of(template: Template) -> str:
    """Return CKA_LABEL, or raise Refused if it is not valid UTF-8 or is too long."""
    try:
        label = bytes_attribute(template, Attribute.LABEL).decode()
    except UnicodeDecodeError:
        raise Refused(ReturnValue.ATTRIBUTE_VALUE_INVALID) from None
    if len(label) > limits.TAG_LENGTH_MAX:
        raise Refused(ReturnValue.ATTRIBUTE_VALUE_INVALID)
    return label


def tags_for(template: Template, name: str, before: dict[str, str] | None = None) -> dict[str, str]:
    """Return the key tags that store a private or secret key's CKA_LABEL, CKA_ID and CKA_TOKEN.

    ``before`` has the key's current tags, and is None for a new key.
    """
    tags = dict(before or {})
    if Attribute.LABEL in template:
        label = label_of(template)
        if label != name or LABEL_TAG in tags:
            tags[LABEL_TAG] = label
    if Attribute.ID in template:
        tags[ID_TAG] = _encoded_id(template)
    if Attribute.TOKEN in template or before is None:
        tags.pop(SESSION_TAG, None)
        if not template.get(Attribute.TOKEN, False):
            tags[SESSION_TAG] = "yes"
    return tags


def public_tags_for(template: Template) -> dict[str, str]:
    """Return the key tags that store a public key's CKA_LABEL and CKA_ID."""
    tags = {PUBLIC_LABEL_TAG: label_of(template)} if Attribute.LABEL in template else {}
    return tags | ({PUBLIC_ID_TAG: _encoded_id(template)} if Attribute.ID in template else {})


def _encoded_id(template: Template) -> str:
    encoded = bytes_attribute(template, Attribute.ID).hex()
    if len(encoded) > limits.TAG_LENGTH_MAX:
        raise Refused(ReturnValue.ATTRIBUTE_VALUE_INVALID)
    return encoded


def without_operations(kind: int, template: Template) -> Template:
    """Return a template without the usage attributes that the pool stores as a key's operations."""
    stored = {use for use, operation in USES.items() if operation in _OPERATIONS_BY_TYPE[kind]}
    return {use: value for use, value in template.items() if use not in stored}


def operations_for(kind: int, *templates: Template) -> Sequence[str]:
    """Return the operations to permit on a new key of type ``kind``.

    The result contains every operation that the key type supports, except those that a template disables.

    Raises:
        Refused: No operation remains.
    """
    allowed = set(_OPERATIONS_BY_TYPE[kind])
    for template in templates:
        allowed -= {operation for use, operation in USES.items() if template.get(use) is False}
    if not allowed:
        raise Refused(ReturnValue.TEMPLATE_INCONSISTENT)
    return [operation.azure_name for operation in sorted(allowed)]


def curve_of(template: Template) -> Curve:
    if Attribute.EC_PARAMS not in template:
        raise Refused(ReturnValue.TEMPLATE_INCOMPLETE)
    curve = CURVES.get(bytes_attribute(template, Attribute.EC_PARAMS))
    if curve is None:
        raise Refused(ReturnValue.CURVE_NOT_SUPPORTED)
    return curve


def private_key(template: Template) -> rsa.RSAPrivateKey | ec.EllipticCurvePrivateKey:
    """Build a key from a template, or raise Refused if components are missing or inconsistent."""
    if any(len(bytes_attribute(template, kind)) > _PART_BYTES_MAX for kind in _PARTS):
        raise Refused(ReturnValue.ATTRIBUTE_VALUE_INVALID)
    parts = {kind: int.from_bytes(bytes_attribute(template, kind)) for kind in _PARTS}
    try:
        key: rsa.RSAPrivateKey | ec.EllipticCurvePrivateKey
        if template.get(Attribute.KEY_TYPE) == KeyType.EC:
            if not parts[Attribute.VALUE]:
                raise Refused(ReturnValue.TEMPLATE_INCOMPLETE)
            key = ec.derive_private_key(parts[Attribute.VALUE], CURVE_CLASSES[curve_of(template)]())
        elif template.get(Attribute.KEY_TYPE) == KeyType.RSA:
            key = _rsa(parts)
        else:
            raise Refused(ReturnValue.TEMPLATE_INCONSISTENT)
    except (ValueError, ArithmeticError, UnsupportedAlgorithm, UnreadableFile):
        raise Refused(ReturnValue.ATTRIBUTE_VALUE_INVALID) from None
    return key


def _rsa(parts: dict[Attribute, int]) -> rsa.RSAPrivateKey:
    n, d, p, q = (parts[kind] for kind in (Attribute.MODULUS, Attribute.PRIVATE_EXPONENT, *_PRIMES))
    e = parts[Attribute.PUBLIC_EXPONENT] or 65_537
    if not n or not d:
        raise Refused(ReturnValue.TEMPLATE_INCOMPLETE)
    if p and q:
        first, second, inverse = rsa.rsa_crt_dmp1(d, p), rsa.rsa_crt_dmq1(d, q), rsa.rsa_crt_iqmp(p, q)
        numbers = rsa.RSAPrivateNumbers(p, q, d, first, second, inverse, rsa.RSAPublicNumbers(e, n))
    else:
        numbers = rsa_keys.from_exponents(n, e, d)
    rsa_keys.check_consistency(numbers)
    # The numbers that the key was not built from must belong to it too. Recovered primes are in any order.
    given = [parts[kind] for kind in _DERIVED_PARTS]
    if not any(
        all(part in {0, derived} for part, derived in zip(given, _derived_parts(d, *primes), strict=True))
        for primes in permutations((numbers.p, numbers.q))
    ):
        raise Refused(ReturnValue.TEMPLATE_INCONSISTENT)
    return numbers.private_key(unsafe_skip_rsa_key_validation=True)  # the pool tests the primes on import


def _derived_parts(d: int, p: int, q: int) -> tuple[int, ...]:
    return p, q, rsa.rsa_crt_dmp1(d, p), rsa.rsa_crt_dmq1(d, q), rsa.rsa_crt_iqmp(p, q)


def class_of(template: Template) -> ObjectClass:
    if Attribute.CLASS not in template:
        raise Refused(ReturnValue.TEMPLATE_INCOMPLETE)
    try:
        return ObjectClass(template[Attribute.CLASS])  # type: ignore[arg-type]
    except ValueError:
        raise Refused(ReturnValue.ATTRIBUTE_VALUE_INVALID) from None


_PART_BYTES_MAX: Final = 4096 // 8 + 1
"""Maximum size of a key component: 4096 bits plus a leading zero byte."""
_PRIMES: Final = (Attribute.PRIME_1, Attribute.PRIME_2)
_DERIVED_PARTS: Final = (*_PRIMES, Attribute.EXPONENT_1, Attribute.EXPONENT_2, Attribute.COEFFICIENT)
_PARTS: Final = (
    Attribute.VALUE,
    Attribute.MODULUS,
    Attribute.PUBLIC_EXPONENT,
    Attribute.PRIVATE_EXPONENT,
    *_DERIVED_PARTS,
)
