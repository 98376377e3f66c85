"""Converts JSON Web Keys (RFC 7517, 7518), the import format of Azure clients, to key material."""

from __future__ import annotations

from collections.abc import Mapping
from typing import Any

from cryptography.hazmat.primitives.asymmetric import rsa
from cryptography.hazmat.primitives.serialization import Encoding, NoEncryption, PrivateFormat
from joserfc.errors import JoseError
from joserfc.jwk import ECKey, OctKey

from hsm_pool.common.keys.algorithms import RSA_SIZES_BITS
from hsm_pool.common.keys.key_kinds import KeyOperation
from hsm_pool.errors import InvalidField
from security_domain import encoding, rsa_keys, saved_json
from security_domain.errors import UnreadableFile

_KINDS: Mapping[str, type[ECKey | OctKey]] = {"EC": ECKey, "OCT": OctKey}
_NUMBERS = ("n", "e", "d", "p", "q", "dp", "dq", "qi", "x", "y", "k")
_NUMBER_BYTES_MAX = max(RSA_SIZES_BITS) // 8
"""The size of the largest supported key. Recovering or testing larger primes takes minutes to hours."""
_PRIVATE = {"RSA": "d", "EC": "d", "OCT": "k"}
_CURVES = {
    name: curve
    for curve, names in {
        "P-256": ("p256", "secp256r1", "prime256v1", "nistp256"),
        "P-384": ("p384", "secp384r1", "nistp384"),
        "P-521": ("p521", "secp521r1", "nistp521"),
        "secp256k1": ("p256k", "p256k1", "secp256k1"),
    }.items()
    for name in names
}
"""Curve names from JOSE, Azure, SEC 2, ANSI X9.62 and OpenSSH, in lowercase and without hyphens."""
_OPERATIONS = {operation.azure_name.lower(): operation for operation in KeyOperation}


def material(jwk: Mapping[str, Any] | bytes) -> dict[str, bytes]:
    """Convert a private or symmetric JWK to key material for the client's ``import_key`` method.

    The result is a dict with one keyword argument for that method: ``pkcs8_der`` or ``key_bytes``.

    ``kty`` may use Azure's names (RSA-HSM, EC-HSM, oct-HSM), and ``crv`` may use OpenSSL's or Azure's curve
    names. Usage fields (``key_ops``, ``alg``, ``kid``) are ignored here and must be passed to the import
    separately; :func:`operations` parses ``key_ops``.

    Args:
        jwk: A JWK or a JWK Set with one key, either parsed or as JSON bytes.

    Raises:
        InvalidField: The JWK is not a valid private or symmetric key. The message has no key material.
    """
    fields = _fields(jwk)
    given_kind = fields.get("kty")
    kind = given_kind.upper().removesuffix("-HSM") if isinstance(given_kind, str) else ""
    if kind not in _PRIVATE:
        raise _import_error("kty must be RSA, EC or oct, with or without -HSM")
    if _PRIVATE[kind] not in fields:
        raise _import_error(
            f"the field '{_PRIVATE[kind]}' is missing, so this is a public key or an incomplete one"
        )
    given = {name: _number(name, fields[name]) for name in _NUMBERS if name in fields}
    if kind == "EC":
        given["crv"] = _curve(fields.get("crv"))
    try:
        if kind == "RSA":
            return {"pkcs8_der": _rsa_der(given)}
        key = _KINDS[kind].import_key({"kty": "oct" if kind == "OCT" else kind, **given})
        return (
            {"key_bytes": key.raw_value}
            if isinstance(key, OctKey)
            else {"pkcs8_der": key.as_der(private=True)}
        )
    except (JoseError, UnreadableFile, ValueError, KeyError, TypeError, AttributeError):
        raise _import_error("the values of its fields do not form a valid key") from None


def operations(jwk: Mapping[str, Any] | bytes) -> list[KeyOperation]:
    """Parse ``key_ops``. If it is absent, return an empty list, which selects the pool's defaults."""
    fields = _fields(jwk)
    if "key_ops" not in fields:
        return []
    names = fields["key_ops"]
    if not isinstance(names, list) or not names:
        raise _import_error("key_ops must be omitted or list at least one operation")
    found = [_OPERATIONS.get(name.lower()) if isinstance(name, str) else None for name in names]
    known = [operation for operation in found if operation is not None]
    if len(known) < len(found):
        raise _import_error(f"key_ops must contain only {', '.join(op.azure_name for op in KeyOperation)}")
    return list(dict.fromkeys(known))


def _rsa_der(given: Mapping[str, str]) -> bytes:
    """Convert the fields of an RSA JWK to a PKCS #8 private key, without testing its primes.

    The primes are tested later, when the key is imported. This function avoids joserfc, because that library
    would test them while holding the GIL.
    """
    value = {name: int.from_bytes(encoding.decode(text), "big") for name, text in given.items()}
    private = ("p", "q", "d", "dp", "dq", "qi")
    if value.keys() & set(private) == {"d"}:
        numbers = rsa_keys.from_exponents(value["n"], value["e"], value["d"])
    else:
        p, q, d, dp, dq, qi = (value[name] for name in private)
        numbers = rsa.RSAPrivateNumbers(p, q, d, dp, dq, qi, rsa.RSAPublicNumbers(value["e"], value["n"]))
    rsa_keys.check_consistency(numbers)
    key = numbers.private_key(unsafe_skip_rsa_key_validation=True)
    return key.private_bytes(Encoding.DER, PrivateFormat.PKCS8, NoEncryption())


def _fields(jwk: Mapping[str, Any] | bytes) -> Mapping[str, Any]:
    try:
        found = saved_json.load(jwk) if isinstance(jwk, bytes) else jwk
    except UnreadableFile as error:
        raise _import_error(str(error)) from None
    if isinstance(found, Mapping) and "kty" not in found and isinstance(found.get("keys"), list):
        if len(found["keys"]) != 1:
            raise _import_error(f"a key set must contain exactly one key, got {len(found['keys'])} keys")
        found = found["keys"][0]
    if not isinstance(found, Mapping):
        raise _import_error("the key must be a JSON object")
    return found


def _number(name: str, value: object) -> str:
    """Normalize a numeric JWK field to base64url without padding.

    Standard base64 and padding are accepted as input, because some libraries write them.
    """
    try:
        data = encoding.decode_lenient(value)
    except ValueError:
        raise _import_error(f"{name} must be a base64url string") from None
    if len(data.lstrip(b"\0")) > _NUMBER_BYTES_MAX:
        raise _import_error(f"{name} must be at most {_NUMBER_BYTES_MAX} bytes")
    return encoding.encode(data)


def _curve(value: object) -> str:
    curve = _CURVES.get(value.lower().replace("-", "").replace("_", "")) if isinstance(value, str) else None
    if curve is None:
        raise _import_error("crv must be P-256, P-384, P-521 or P-256K")
    return curve


def _import_error(problem: str) -> InvalidField:
    return InvalidField(f"the JWK cannot be imported: {problem}", field="material")
