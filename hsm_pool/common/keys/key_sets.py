"""Reads the public signing keys of a JSON Web Key Set (RFC 7517), and names each entry that is damaged."""

from __future__ import annotations

import math
from dataclasses import dataclass
from typing import Final

from joserfc.errors import JoseError
from joserfc.jwk import ECKey, RSAKey

from hsm_pool.common.json_fields import JsonFields
from hsm_pool.errors import InvalidField
from security_domain.encoding import encode

RSA_BITS_MIN: Final = 2048
_RSA_BITS_MAX: Final = 16_384
_SMALL_FACTORS: Final = math.factorial(751)
"""A modulus has no factor below 752 (NIST SP 800-89, 5.3.3). Most moduli that were cut short have one."""
_ID_LENGTH_MAX: Final = 600
_OTHER_TYPES: Final = ("OKP", "AKP", "oct")
_OTHER_CURVES: Final = ("P-384", "P-521", "secp256k1", "P-256K")
"""An issuer may publish valid keys of these types and curves, which the pool has no use for."""


@dataclass(frozen=True, slots=True)
class SigningKey:
    """The public part of an RSA or P-256 key. ``id`` and ``algorithm`` are "" if the entry has none."""

    id: str
    algorithm: str
    key: RSAKey | ECKey


@dataclass(frozen=True, slots=True)
class KeySet:
    keys: list[SigningKey]
    errors: list[InvalidField]
    """One for each entry that is unusable, unless it is a key for another purpose."""


def read(document: object, *, by_id: bool) -> KeySet:
    """Read a parsed key set. With ``by_id``, tokens select a key by its ID, so each key needs its own.

    Raises:
        InvalidField: The document is not a key set.
    """
    items = document.get("keys") if isinstance(document, dict) else None
    if not isinstance(items, list) or (items and not any(isinstance(item, dict) for item in items)):
        raise InvalidField(
            'a key set must be a JSON object whose field "keys" is a list of keys', field="keys"
        )
    found = KeySet([], [])
    first_with_id: dict[str, tuple[JsonFields, SigningKey]] = {}
    for index, item in enumerate(items):
        if not isinstance(item, dict):
            found.errors.append(InvalidField(f"keys[{index}] must be an object", field=f"keys[{index}]"))
            continue
        entry = JsonFields(item, f"keys[{index}]")
        try:
            key = _signing_key(entry, by_id=by_id)
        except InvalidField as error:
            found.errors.append(error)
            continue
        if key is None:
            continue
        found.keys.append(key)
        first, first_key = first_with_id.setdefault(key.id, (entry, key))
        if by_id and first_key.key.thumbprint() != key.key.thumbprint():
            problem = f"must differ from {first.field('kid')}, because only the last key with an ID is used"
            found.errors.append(entry.field_error(problem, "kid"))
    return found


def _signing_key(entry: JsonFields, *, by_id: bool) -> SigningKey | None:
    """Return None for a key that has another purpose or an unsupported type."""
    use, kind, operations = entry.string("use"), entry.string("kty"), entry.strings("key_ops")
    if use == "enc" or (operations and {"sign", "verify"}.isdisjoint(operations)):
        return None
    if kind in _OTHER_TYPES or (kind == "EC" and entry.string("crv") in _OTHER_CURVES):
        return None
    if use not in {"", "sig"}:
        raise entry.field_error('must be "sig" or "enc", or be omitted', "use")
    if kind not in {"RSA", "EC"}:
        raise entry.field_error('must be "RSA" or "EC"', "kty")
    if by_id and "kid" not in entry:
        raise entry.field_error("is required", "kid")
    key = _rsa_key(entry) if kind == "RSA" else _ec_key(entry)
    return SigningKey(entry.bounded_string("kid", _ID_LENGTH_MAX), entry.string("alg"), key)


def _rsa_key(entry: JsonFields) -> RSAKey:
    numbers = _numbers(entry, "n", "e")
    modulus = int.from_bytes(entry.base64url("n"))
    # The library only warns about a short key.
    if not RSA_BITS_MIN <= modulus.bit_length() <= _RSA_BITS_MAX or math.gcd(modulus, _SMALL_FACTORS) > 1:
        raise entry.field_error(f"must be a whole RSA modulus of {RSA_BITS_MIN} to {_RSA_BITS_MAX} bits", "n")
    try:
        return RSAKey.import_key({"kty": "RSA", **numbers})
    except (JoseError, ValueError):
        raise entry.field_error("must be a valid public exponent", "e") from None


def _ec_key(entry: JsonFields) -> ECKey:
    if entry.string("crv") != "P-256":
        raise entry.field_error('must be "P-256"', "crv")
    numbers = _numbers(entry, "x", "y")
    try:
        return ECKey.import_key({"kty": "EC", "crv": "P-256", **numbers})
    except (JoseError, ValueError):
        raise entry.field_error("must be, together with y, a point on the curve P-256", "x") from None


def _numbers(entry: JsonFields, *names: str) -> dict[str, str]:
    for name in names:
        if not entry.base64url(name):
            raise entry.field_error("is required", name)
    return {name: encode(entry.base64url(name)) for name in names}
