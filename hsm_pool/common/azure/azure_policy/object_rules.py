"""Azure's built-in policy definitions for secrets, keys and certificates.

Ids, names and parameters are those of Azure/azure-policy at f4a50bac. As in Azure, strings are compared
without case, and a missing field is neither less nor greater than a limit, nor in any list.
"""

from __future__ import annotations

import json
from collections.abc import Sequence
from datetime import UTC, datetime, timedelta

from hsm_pool.common import timestamps
from hsm_pool.common.azure.azure_policy.model import (
    AUDIT_EFFECT,
    EFFECT,
    Definition,
    Mismatch,
    ObjectFacts,
    Parameter,
    Target,
    Values,
    index_by_name,
)

_DAY_MS = 86_400_000
_EPOCH = datetime(1970, 1, 1, tzinfo=UTC)
_EXPIRY = "attributes.expiresOn"
_RSA = ("RSA", "RSA-HSM")
_EC = ("EC", "EC-HSM")
_HSM_KEY_TYPES = ("RSA-HSM", "EC-HSM", "oct-HSM")
_CURVES = ("P-256", "P-256K", "P-384", "P-521")
_RSA_SIZES = (2048, 3072, 4096)
_INTEGRATED_CAS = ("DigiCert", "GlobalSign")


def _date(time_ms: int | None) -> str | None:
    if time_ms is None:
        return None
    try:
        return timestamps.from_datetime(_EPOCH + timedelta(milliseconds=time_ms))
    except OverflowError:
        return f"Unix time {time_ms // 1000}"


def _is_in(value: str | None, allowed: Sequence[str]) -> bool:
    return value is not None and value.lower() in map(str.lower, allowed)


def _one_of(field: str, value: str | None, allowed: Sequence[str]) -> Mismatch | None:
    return None if _is_in(value, allowed) else Mismatch(field, value, f"one of {json.dumps(allowed)}")


def _at_least(field: str, value: int | None, minimum: int) -> Mismatch | None:
    return None if value is None or value >= minimum else Mismatch(field, value, f"at least {minimum}")


def _at_most(field: str, value: int | None, maximum: int) -> Mismatch | None:
    return None if value is None or value <= maximum else Mismatch(field, value, f"at most {maximum}")


def _soon_after_creation(field: str, time_ms: int | None, created_ms: int, days: int) -> Mismatch | None:
    if time_ms is not None and time_ms <= created_ms + days * _DAY_MS:
        return None
    return Mismatch(field, _date(time_ms), f"at most {days} days after creation")


def _key_field(facts: ObjectFacts, name: str) -> str:
    return f"keyProperties.{name}" if facts.target is Target.CERTIFICATE else name


def _issued_by(facts: ObjectFacts, names: Sequence[str]) -> Mismatch | None:
    actual = facts.issuer_common_name
    if actual is not None and any(name.lower() in actual.lower() for name in names):
        return None
    return Mismatch("issuer.commonName", actual, f"a name that contains one of {json.dumps(names)}")


def _has_content_type(facts: ObjectFacts, _values: Values, _now_ms: int) -> Mismatch | None:
    return Mismatch("contentType", None, "set") if facts.content_type is None else None


def _has_expiry(facts: ObjectFacts, _values: Values, _now_ms: int) -> Mismatch | None:
    return Mismatch(_EXPIRY, None, "set") if facts.expires_ms is None else None


def _days_left(facts: ObjectFacts, values: Values, now_ms: int) -> Mismatch | None:
    days = values["minimumDaysBeforeExpiration"]
    if facts.expires_ms is None or facts.expires_ms >= now_ms + days * _DAY_MS:
        return None
    return Mismatch(_EXPIRY, _date(facts.expires_ms), f"at least {days} days from now")


def _certificate_days_left(facts: ObjectFacts, values: Values, now_ms: int) -> Mismatch | None:
    """Unlike a key or secret, a certificate that expires exactly at the limit violates its rule."""
    days = values["daysToExpire"]
    if facts.expires_ms is None or facts.expires_ms > now_ms + days * _DAY_MS:
        return None
    return Mismatch(_EXPIRY, _date(facts.expires_ms), f"more than {days} days from now")


def _validity_days(facts: ObjectFacts, values: Values, _now_ms: int) -> Mismatch | None:
    return _soon_after_creation(_EXPIRY, facts.expires_ms, facts.created_ms, values["maximumValidityInDays"])


def _active_days(facts: ObjectFacts, values: Values, now_ms: int) -> Mismatch | None:
    days = values["maximumValidityInDays"]
    if facts.not_before_ms is None:
        field, start_ms = "attributes.createdOn", facts.created_ms
    else:
        field, start_ms = "attributes.notBefore", facts.not_before_ms
    if now_ms <= start_ms + days * _DAY_MS:
        return None
    return Mismatch(field, _date(start_ms), f"at most {days} days ago")


def _rotation(facts: ObjectFacts, values: Values, _now_ms: int) -> Mismatch | None:
    return _soon_after_creation(
        "scheduledRotationDate", facts.scheduled_rotation_ms, facts.created_ms, values["maximumDaysToRotate"]
    )


def _key_type(facts: ObjectFacts, values: Values, _now_ms: int) -> Mismatch | None:
    return _one_of(_key_field(facts, "keyType"), facts.key_type, values["allowedKeyTypes"])


def _hsm_backed(facts: ObjectFacts, _values: Values, _now_ms: int) -> Mismatch | None:
    return _one_of("keyType", facts.key_type, ("RSA-HSM", "EC-HSM"))


def _curve(facts: ObjectFacts, values: Values, _now_ms: int) -> Mismatch | None:
    if not _is_in(facts.key_type, _EC):
        return None
    return _one_of(_key_field(facts, "ellipticCurveName"), facts.curve, values["allowedECNames"])


def _rsa_size(facts: ObjectFacts, values: Values, _now_ms: int) -> Mismatch | None:
    if not _is_in(facts.key_type, _RSA):
        return None
    return _at_least(_key_field(facts, "keySize"), facts.key_size, values["minimumRSAKeySize"])


def _aes_size(facts: ObjectFacts, values: Values, _now_ms: int) -> Mismatch | None:
    if not _is_in(facts.key_type, ("oct-HSM",)):
        return None
    return _at_least("keySize", facts.key_size, values["minimumOCTKeySize"])


def _integrated_ca(facts: ObjectFacts, values: Values, _now_ms: int) -> Mismatch | None:
    return _one_of("issuer.name", facts.issuer_name, values["allowedCAs"])


def _named_ca(facts: ObjectFacts, values: Values, _now_ms: int) -> Mismatch | None:
    return _issued_by(facts, [values["caCommonName"]])


def _named_cas(facts: ObjectFacts, values: Values, _now_ms: int) -> Mismatch | None:
    return _issued_by(facts, values["caCommonNames"])


def _lifetime_action(facts: ObjectFacts, values: Values, _now_ms: int) -> Mismatch | None:
    days = _at_least(
        "lifetimeAction.daysBeforeExpiry", facts.days_before_expiry, values["minimumDaysBeforeExpiry"]
    )
    return days or _at_most(
        "lifetimeAction.lifetimePercentage", facts.lifetime_percentage, values["maximumPercentageLife"]
    )


def _validity_months(facts: ObjectFacts, values: Values, _now_ms: int) -> Mismatch | None:
    return _at_most("properties.validityInMonths", facts.validity_months, values["maximumValidityInMonths"])


# The older certificate definitions also accept their effects in lowercase.
_LEGACY_EFFECT = Parameter(
    "effect", "String", "Audit", ("audit", "Audit", "deny", "Deny", "disabled", "Disabled")
)
_MAXIMUM_DAYS = Parameter("maximumValidityInDays", "Integer")
_MINIMUM_DAYS = Parameter("minimumDaysBeforeExpiration", "Integer")
_ALLOWED_CURVES = Parameter("allowedECNames", "Array", _CURVES, _CURVES)
_MINIMUM_RSA_SIZE = Parameter("minimumRSAKeySize", "Integer", allowed=_RSA_SIZES)

OBJECT_DEFINITIONS = index_by_name(
    Definition(
        "75262d3e-ba4a-4f43-85f8-9f72c090e5e3",
        "1.0.1",
        "Secrets should have content type set",
        Target.SECRET,
        _has_content_type,
        (EFFECT,),
    ),
    Definition(
        "98728c90-32c7-4049-8429-847dc0f4fe37",
        "1.0.2",
        "Key Vault secrets should have an expiration date",
        Target.SECRET,
        _has_expiry,
        (EFFECT,),
    ),
    Definition(
        "b0eb591a-5e70-4534-a8bf-04b9c489584a",
        "1.0.1",
        "Secrets should have more than the specified number of days before expiration",
        Target.SECRET,
        _days_left,
        (EFFECT, _MINIMUM_DAYS),
    ),
    Definition(
        "342e8053-e12e-4c44-be01-c3c2f318400f",
        "1.0.1",
        "Secrets should have the specified maximum validity period",
        Target.SECRET,
        _validity_days,
        (EFFECT, _MAXIMUM_DAYS),
    ),
    Definition(
        "e8d99835-8a06-45ae-a8e0-87a91941ccfe",
        "1.0.1",
        "Secrets should not be active for longer than the specified number of days",
        Target.SECRET,
        _active_days,
        (EFFECT, _MAXIMUM_DAYS),
    ),
    Definition(
        "152b15f7-8e1f-4c1f-ab71-8c010ba5dbc0",
        "1.0.2",
        "Key Vault keys should have an expiration date",
        Target.KEY,
        _has_expiry,
        (EFFECT,),
    ),
    Definition(
        "5ff38825-c5d8-47c5-b70e-069a21955146",
        "1.0.1",
        "Keys should have more than the specified number of days before expiration",
        Target.KEY,
        _days_left,
        (EFFECT, _MINIMUM_DAYS),
    ),
    Definition(
        "49a22571-d204-4c91-a7b6-09b1a586fbc9",
        "1.0.1",
        "Keys should have the specified maximum validity period",
        Target.KEY,
        _validity_days,
        (EFFECT, _MAXIMUM_DAYS),
    ),
    Definition(
        "c26e4b24-cf98-4c67-b48b-5a25c4c69eb9",
        "1.0.1",
        "Keys should not be active for longer than the specified number of days",
        Target.KEY,
        _active_days,
        (EFFECT, _MAXIMUM_DAYS),
    ),
    Definition(
        "d8cf8476-a2ec-4916-896e-992351803c44",
        "1.0.0",
        "Keys should have a rotation policy ensuring that their rotation is scheduled within the "
        "specified number of days after creation.",
        Target.KEY,
        _rotation,
        (AUDIT_EFFECT, Parameter("maximumDaysToRotate", "Integer")),
    ),
    Definition(
        "75c4f823-d65c-4f29-a733-01d0077fdbcb",
        "1.0.1",
        "Keys should be the specified cryptographic type RSA or EC",
        Target.KEY,
        _key_type,
        (EFFECT, Parameter("allowedKeyTypes", "Array", _RSA + _EC, _RSA + _EC)),
    ),
    Definition(
        "587c79fe-dd04-4a5e-9d0b-f89598c7261b",
        "1.0.1",
        "Keys should be backed by a hardware security module (HSM)",
        Target.KEY,
        _hsm_backed,
        (EFFECT,),
    ),
    Definition(
        "ff25f3c8-b739-4538-9d07-3d6d25cfb255",
        "1.0.1",
        "Keys using elliptic curve cryptography should have the specified curve names",
        Target.KEY,
        _curve,
        (EFFECT, _ALLOWED_CURVES),
    ),
    Definition(
        "82067dbb-e53b-4e06-b631-546d197452d9",
        "1.0.1",
        "Keys using RSA cryptography should have a specified minimum key size",
        Target.KEY,
        _rsa_size,
        (EFFECT, _MINIMUM_RSA_SIZE),
    ),
    Definition(
        "f772fb64-8e40-40ad-87bc-7706e1949427",
        "2.1.1",
        "Certificates should not expire within the specified number of days",
        Target.CERTIFICATE,
        _certificate_days_left,
        (_LEGACY_EFFECT, Parameter("daysToExpire", "Integer")),
    ),
    Definition(
        "0a075868-4c26-42ef-914c-5bc007359560",
        "2.2.1",
        "Certificates should have the specified maximum validity period",
        Target.CERTIFICATE,
        _validity_months,
        (_LEGACY_EFFECT, Parameter("maximumValidityInMonths", "Integer", 12)),
    ),
    Definition(
        "12ef42cb-9903-4e39-9c26-422d29570417",
        "2.1.0",
        "Certificates should have the specified lifetime action triggers",
        Target.CERTIFICATE,
        _lifetime_action,
        (
            _LEGACY_EFFECT,
            Parameter("maximumPercentageLife", "Integer"),
            Parameter("minimumDaysBeforeExpiry", "Integer"),
        ),
    ),
    Definition(
        "1151cede-290b-4ba0-8b38-0ad145ac888f",
        "2.1.0",
        "Certificates should use allowed key types",
        Target.CERTIFICATE,
        _key_type,
        (_LEGACY_EFFECT, Parameter("allowedKeyTypes", "Array", _RSA, _RSA + _EC)),
    ),
    Definition(
        "bd78111f-4953-4367-9fd5-7e08808b54bf",
        "2.1.0",
        "Certificates using elliptic curve cryptography should have allowed curve names",
        Target.CERTIFICATE,
        _curve,
        (_LEGACY_EFFECT, _ALLOWED_CURVES),
    ),
    Definition(
        "cee51871-e572-4576-855c-047c820360f0",
        "2.1.0",
        "Certificates using RSA cryptography should have the specified minimum key size",
        Target.CERTIFICATE,
        _rsa_size,
        (_LEGACY_EFFECT, _MINIMUM_RSA_SIZE),
    ),
    Definition(
        "8e826246-c976-48f6-b03e-619bb92b3d82",
        "2.1.0",
        "Certificates should be issued by the specified integrated certificate authority",
        Target.CERTIFICATE,
        _integrated_ca,
        (_LEGACY_EFFECT, Parameter("allowedCAs", "Array", _INTEGRATED_CAS, _INTEGRATED_CAS)),
    ),
    Definition(
        "a22f4a40-01d3-4c7d-8071-da157eeff341",
        "2.1.1",
        "Certificates should be issued by the specified non-integrated certificate authority",
        Target.CERTIFICATE,
        _named_ca,
        (_LEGACY_EFFECT, Parameter("caCommonName", "String")),
    ),
    Definition(
        "d3e82b87-6673-410b-8501-1896b688b9a3",
        "1.0.1",
        "Certificates should be issued by one of the specified non-integrated certificate authorities",
        Target.CERTIFICATE,
        _named_cas,
        (EFFECT, Parameter("caCommonNames", "Array")),
    ),
    Definition(
        "1d478a74-21ba-4b9f-9d8f-8e6fced0eec5",
        "1.0.1-preview",
        "[Preview]: Azure Key Vault Managed HSM keys should have an expiration date",
        Target.HSM_KEY,
        _has_expiry,
        (EFFECT,),
    ),
    Definition(
        "ad27588c-0198-4c84-81ef-08efd0274653",
        "1.0.1-preview",
        "[Preview]: Azure Key Vault Managed HSM Keys should have more than the specified number of days "
        "before expiration",
        Target.HSM_KEY,
        _days_left,
        (EFFECT, Parameter("minimumDaysBeforeExpiration", "Integer", 90)),
    ),
    Definition(
        "1fd3b2cc-9904-40fa-b8da-050c02612da9",
        "1.0.0",
        "Azure Key Vault Managed HSM keys should be the specified cryptographic type",
        Target.HSM_KEY,
        _key_type,
        (EFFECT, Parameter("allowedKeyTypes", "Array", _HSM_KEY_TYPES, _HSM_KEY_TYPES)),
    ),
    Definition(
        "e58fd0c1-feac-4d12-92db-0a7e9421f53e",
        "1.0.1-preview",
        "[Preview]: Azure Key Vault Managed HSM keys using elliptic curve cryptography should have the "
        "specified curve names",
        Target.HSM_KEY,
        _curve,
        (EFFECT, _ALLOWED_CURVES),
    ),
    Definition(
        "86810a98-8e91-4a44-8386-ec66d0de5d57",
        "1.0.1-preview",
        "[Preview]: Azure Key Vault Managed HSM keys using RSA cryptography should have a specified "
        "minimum key size",
        Target.HSM_KEY,
        _rsa_size,
        (EFFECT, Parameter("minimumRSAKeySize", "Integer", 2048, _RSA_SIZES)),
    ),
    Definition(
        "fa85a975-a142-46dc-a9ab-8cc69ecb358c",
        "1.0.0",
        "Azure Key Vault Managed HSM keys using AES cryptography should have a specified minimum key size",
        Target.HSM_KEY,
        _aes_size,
        (EFFECT, Parameter("minimumOCTKeySize", "Integer", 128, (128, 192, 256, 512))),
    ),
)
