"""Certificate policies: key properties, X.509 properties, issuer and lifetime actions.

Source: Azure Key Vault, certificate policies; the defaults are those that its service fills in.
"""

from __future__ import annotations

import ipaddress
import json
import re
from collections.abc import Mapping
from dataclasses import dataclass
from enum import StrEnum
from typing import Any, Final

from hsm_pool import limits
from hsm_pool.common.json_fields import JsonFields
from hsm_pool.common.keys.key_kinds import Curve, KeyOperation, KeyType
from hsm_pool.partition.core.certificates import distinguished_names
from hsm_pool.partition.core.certificates.distinguished_names import Attribute

PKCS12: Final = "application/x-pkcs12"
PEM: Final = "application/x-pem-file"

SELF: Final = "Self"
"""Issuer name for self-signed certificates."""
UNKNOWN: Final = "Unknown"
"""Issuer name for an external CA: the caller sends it the CSR and merges the signed certificate."""
PLATFORM: Final = "PlatformManaged"

SERVER_AUTHENTICATION: Final = "1.3.6.1.5.5.7.3.1"
CLIENT_AUTHENTICATION: Final = "1.3.6.1.5.5.7.3.2"

KEY_USAGES: Final = (
    "digitalSignature",
    "nonRepudiation",
    "keyEncipherment",
    "dataEncipherment",
    "keyAgreement",
    "keyCertSign",
    "cRLSign",
    "encipherOnly",
    "decipherOnly",
)
"""The names of the X.509 key usages, in the order of their bits (RFC 5280, 4.2.1.3)."""

_SIGN = {KeyOperation.SIGN, KeyOperation.VERIFY}
_OPERATIONS: Final[Mapping[str, set[KeyOperation]]] = {
    "digitalSignature": _SIGN,
    "nonRepudiation": _SIGN,
    "keyEncipherment": {KeyOperation.WRAP_KEY, KeyOperation.UNWRAP_KEY},
    "dataEncipherment": {KeyOperation.ENCRYPT, KeyOperation.DECRYPT},
    "keyAgreement": set(),
    "keyCertSign": _SIGN,
    "cRLSign": _SIGN,
    "encipherOnly": {KeyOperation.ENCRYPT},
    "decipherOnly": {KeyOperation.DECRYPT},
}
_KINDS: Final = {
    f"{kind.azure_name}{suffix}": (kind, bool(suffix))
    for kind in (KeyType.RSA, KeyType.EC)
    for suffix in ("", "-HSM")
}
_CURVES: Final = {curve.azure_name: curve for curve in Curve if curve}
_NAME_LENGTH_MAX: Final = 2048
"""Maximum characters in a subject or alternative name. An imported certificate keeps its names whatever their
length; certificates issued here are limited by limits.CERTIFICATE_SUBJECT_LENGTH_MAX."""
_ACTIONS_MAX: Final = 1000
_MONTHS_MAX: Final = 100_000
"""The maximum validity of a certificate in months, so that X.509 can still represent its expiry date."""
_PATH_LENGTH_MAX: Final = 2**31 - 1
_METADATA_LENGTH_MAX: Final = 16 * 1024
_SANS: Final = {
    "dns_names": "dns_names",
    "emails": "emails",
    "upns": "upns",
    "ip_addresses": "ipAddresses",
    "uris": "uris",
}
"""Maps each field of AlternativeNames, in order, to its name in Azure's JSON."""
TRIGGER_DAYS_PER_MONTH: Final = 27
"""Maximum days_before_expiry per month of validity, so that a new certificate is not due for renewal at
once."""
_DAY_MS: Final = 24 * 3600 * 1000
_OID: Final = re.compile(r"[0-2](\.(0|[1-9][0-9]{0,9})){1,20}")


class ActionType(StrEnum):
    AUTO_RENEW = "AutoRenew"
    EMAIL_CONTACTS = "EmailContacts"


@dataclass(frozen=True, slots=True)
class KeyProperties:
    """Properties of the key that is generated for each new certificate version."""

    key_type: KeyType = KeyType.RSA
    hsm: bool = False
    size_bits: int = 2048
    curve: Curve = Curve.NONE
    exportable: bool = True
    """Whether the certificate's secret also contains the private key."""
    reuse_key: bool = False


@dataclass(frozen=True, slots=True)
class AlternativeNames:
    """Subject alternative names. A field is None if the policy omits it."""

    dns_names: tuple[str, ...] | None = None
    emails: tuple[str, ...] | None = None
    upns: tuple[str, ...] | None = None
    ip_addresses: tuple[str, ...] | None = None
    uris: tuple[str, ...] | None = None

    def __bool__(self) -> bool:
        return any((self.dns_names, self.emails, self.upns, self.ip_addresses, self.uris))


@dataclass(frozen=True, slots=True)
class X509Properties:
    subject: str
    sans: AlternativeNames | None
    ekus: tuple[str, ...]
    key_usage: tuple[str, ...]
    """Values from KEY_USAGES."""
    validity_months: int
    ca: bool
    path_length: int | None = None
    """Maximum number of intermediate CAs below this CA; None for no limit."""


@dataclass(frozen=True, slots=True)
class Issuer:
    name: str
    certificate_type: str = ""
    cert_transparency: bool | None = None


@dataclass(frozen=True, slots=True)
class LifetimeAction:
    """Exactly one of ``lifetime_percentage`` and ``days_before_expiry`` is nonzero."""

    action: ActionType
    lifetime_percentage: int = 0
    days_before_expiry: int = 0


@dataclass(frozen=True, slots=True)
class CertificatePolicy:
    """A complete certificate policy, with defaults applied."""

    key_props: KeyProperties
    content_type: str
    """The format of the certificate's secret: PKCS12 or PEM."""
    x509_props: X509Properties
    issuer: Issuer
    lifetime_actions: tuple[LifetimeAction, ...]
    platform_managed: Mapping[str, Any] | None = None
    """Settings for certificates that Azure issues to its own services, stored as received."""


def parse_document(document: Mapping[str, Any]) -> CertificatePolicy:
    """Parse a policy from Azure's JSON, applying the service's defaults to omitted fields."""
    fields = JsonFields({"policy": document}).nested("policy")
    platform = fields.nested("platformManaged")
    platform_managed = _without_nulls(platform.value) or None
    if platform_managed and len(json.dumps(platform_managed)) > _METADATA_LENGTH_MAX:
        raise fields.field_error(
            f"must not exceed {_METADATA_LENGTH_MAX} characters when encoded as JSON", "platformManaged"
        )
    given = fields.nested("issuer")
    issuer = Issuer(
        given.bounded_string("name", limits.KEY_ID_LENGTH_MAX) or (PLATFORM if platform_managed else UNKNOWN),
        given.bounded_string("cty", limits.KEY_ID_LENGTH_MAX),
        given.flag("cert_transparency"),
    )
    x509_props = _x509_props(fields.nested("x509_props"), platform if platform_managed else None)
    return CertificatePolicy(
        _key_props(fields.nested("key_props")),
        fields.nested("secret_props").choice("contentType", {PKCS12: PKCS12, PEM: PEM}, PKCS12),
        x509_props,
        issuer,
        _lifetime_actions(fields, issuer.name, x509_props.validity_months),
        platform_managed,
    )


def parse_json(text: str) -> CertificatePolicy:
    return parse_document(json.loads(text))


def as_json(policy: CertificatePolicy) -> str:
    return json.dumps(as_document(policy))


def as_document(policy: CertificatePolicy) -> dict[str, Any]:
    """Convert a certificate policy to Azure's JSON format, omitting the ``id`` and ``attributes`` fields."""
    x509, issuer = policy.x509_props, policy.issuer
    named = {} if x509.sans is None else {"sans": _sans_document(x509.sans)}
    path_length = {} if x509.path_length is None else {"path_len_constraint": x509.path_length}
    platform = {} if policy.platform_managed is None else {"platformManaged": dict(policy.platform_managed)}
    return {
        "key_props": _key_document(policy.key_props),
        "secret_props": {"contentType": policy.content_type},
        "x509_props": {
            **({"subject": x509.subject} if x509.subject else {}),
            **named,
            "ekus": list(x509.ekus),
            "key_usage": list(x509.key_usage),
            "validity_months": x509.validity_months,
            "basic_constraints": {"ca": x509.ca, **path_length},
        },
        "lifetime_actions": [_action_document(action) for action in policy.lifetime_actions],
        "issuer": {
            "name": issuer.name,
            **({"cty": issuer.certificate_type} if issuer.certificate_type else {}),
            **({} if issuer.cert_transparency is None else {"cert_transparency": issuer.cert_transparency}),
        },
        **platform,
    }


def apply_changes(policy: CertificatePolicy, document: Mapping[str, Any]) -> CertificatePolicy:
    """Apply the partial update in ``document`` to a certificate policy, and return the updated policy.

    Fields that the update omits keep their values, including the fields of nested objects.
    """
    base = as_document(policy)
    base["key_props"] = _remaining_key_props(
        policy.key_props, JsonFields(document, "policy").nested("key_props")
    )
    return parse_document(merge_documents(base, document))


def merge_documents(base: Mapping[str, Any], document: Mapping[str, Any]) -> dict[str, Any]:
    """Return ``base`` with the fields of ``document`` merged into it. Lists are replaced as a whole."""
    result = dict(base)
    for name, value in _without_nulls(document).items():
        old = base.get(name)
        if isinstance(old, Mapping) and isinstance(value, Mapping):
            ends_ca = name == "basic_constraints" and value.get("ca") is False
            result[name] = merge_documents({} if ends_ca else old, value)
        else:
            result[name] = value
    return result


def _remaining_key_props(old: KeyProperties, given: JsonFields) -> dict[str, Any]:
    """Return the stored key properties (``old``) that a policy update (``given``) does not invalidate.

    The old size and curve are dropped if the update selects another key type or curve. If the updated key
    type is HSM-protected, ``exportable`` is set to false.
    """
    remaining = _key_document(old)
    key_type, hsm = given.choice("kty", _KINDS, (old.key_type, old.hsm))
    resizes_curve = old.curve and given.find("key_size", int) not in {None, old.size_bits}
    if key_type is not old.key_type or "crv" in given or resizes_curve:
        del remaining["key_size"]
        remaining.pop("crv", None)
    if hsm:
        remaining["exportable"] = False
    return remaining


def _key_document(key: KeyProperties) -> dict[str, Any]:
    return {
        "exportable": key.exportable,
        "kty": key.key_type.azure_name + ("-HSM" if key.hsm else ""),
        "key_size": key.size_bits,
        "reuse_key": key.reuse_key,
        **({"crv": key.curve.azure_name} if key.curve else {}),
    }


def key_operations(policy: CertificatePolicy) -> tuple[KeyOperation, ...]:
    """Return the operations that the policy's key usage permits, or all of the key type's if it has none."""
    usages = policy.x509_props.key_usage or KEY_USAGES
    operations = set[KeyOperation]().union(*(_OPERATIONS[usage] for usage in usages))
    return tuple(sorted(operations & _SIGN if policy.key_props.key_type is KeyType.EC else operations))


def renewal_due_ms(policy: CertificatePolicy, not_before_ms: int, expires_ms: int) -> int | None:
    """Return when a certificate with this validity period is due for auto-renewal, or None if never."""
    if policy.issuer.name == UNKNOWN:
        return None
    return min(
        (
            expires_ms - action.days_before_expiry * _DAY_MS
            if action.days_before_expiry
            else not_before_ms + (expires_ms - not_before_ms) * action.lifetime_percentage // 100
            for action in policy.lifetime_actions
            if action.action is ActionType.AUTO_RENEW
        ),
        default=None,
    )


def _key_props(given: JsonFields) -> KeyProperties:
    default = KeyType.EC if "crv" in given else KeyType.RSA
    key_type, hsm = given.choice("kty", _KINDS, (default, False))
    exportable = given.flag("exportable")
    if hsm and exportable:
        raise given.field_error("must be false for an HSM key", "exportable")
    size_bits = given.bounded_number("key_size", 1, 4096)
    curve = given.choice("crv", _CURVES, Curve.NONE)
    if key_type is KeyType.EC:
        curve = curve or next(
            (candidate for candidate in Curve if candidate.size_bits == (size_bits or 256)), curve
        )
        if not curve or size_bits not in {None, curve.size_bits}:
            raise given.field_error("must match the size of the EC key's curve (256, 384 or 521)", "key_size")
        size_bits = curve.size_bits
    elif curve:
        raise given.field_error("can be set only for an EC key", "crv")
    elif size_bits not in {None, 2048, 3072, 4096}:
        raise given.field_error(f"must be 2048, 3072 or 4096 for an RSA key, got {size_bits}", "key_size")
    return KeyProperties(
        key_type,
        hsm,
        size_bits or 2048,
        curve,
        exportable=not hsm if exportable is None else exportable,
        reuse_key=bool(given.flag("reuse_key")),
    )


def _x509_props(given: JsonFields, platform: JsonFields | None) -> X509Properties:
    subject = given.bounded_string("subject", _NAME_LENGTH_MAX)
    sans = _sans(given)
    if platform and not subject and not sans:
        sans = _sans(platform.nested("metadata"))
        if sans and sans.dns_names:
            subject = distinguished_names.text_of([(Attribute("2.5.4.3", sans.dns_names[0]),)])
    distinguished_names.parse(subject, "policy.x509_props.subject")
    if not subject.strip() and not sans:
        raise given.field_error("must be set if there is no subject alternative name", "subject")
    ekus = given.bounded_strings("ekus", _NAME_LENGTH_MAX)
    if not all(_OID.fullmatch(eku) for eku in ekus or ()):
        raise given.field_error("must contain only OIDs, such as 1.3.6.1.5.5.7.3.1", "ekus")
    default_usages = (
        ("keyEncipherment", "digitalSignature") if platform else ("digitalSignature", "keyEncipherment")
    )
    usages = given.choices("key_usage", {name: name for name in KEY_USAGES})
    default_ekus = (SERVER_AUTHENTICATION,) if platform else (SERVER_AUTHENTICATION, CLIENT_AUTHENTICATION)
    constraints = given.nested("basic_constraints")
    ca = bool(constraints.flag("ca"))
    path_length = constraints.bounded_number("path_len_constraint", 0, _PATH_LENGTH_MAX)
    if path_length is not None and not ca:
        raise constraints.field_error("can be set only if 'ca' is true", "path_len_constraint")
    return X509Properties(
        subject=subject if subject.strip() else "",
        sans=sans,
        ekus=default_ekus if ekus is None else ekus,
        key_usage=usages if "key_usage" in given else default_usages,
        validity_months=given.bounded_number("validity_months", 1, _MONTHS_MAX) or (3 if platform else 12),
        ca=ca,
        path_length=path_length,
    )


def _sans(given: JsonFields) -> AlternativeNames | None:
    if "sans" not in given:
        return None
    sans = given.nested("sans")
    names = AlternativeNames(*(sans.bounded_strings(name, _NAME_LENGTH_MAX) for name in _SANS.values()))
    for field in ("dns_names", "emails", "uris"):
        if not all(item.isascii() and item.isprintable() for item in getattr(names, field) or ()):
            raise sans.field_error(
                "must be printable ASCII; encode other characters, using Punycode (xn--...) for domains",
                field,
            )
    for address in names.ip_addresses or ():
        try:
            ipaddress.ip_address(address)
        except ValueError:
            raise sans.field_error("must contain only IPv4 or IPv6 addresses", "ipAddresses") from None
    return names


def _sans_document(sans: AlternativeNames) -> dict[str, list[str]]:
    by_kind = {azure: getattr(sans, name) for name, azure in _SANS.items()}
    return {azure: list(names) for azure, names in by_kind.items() if names is not None}


def _lifetime_actions(fields: JsonFields, issuer: str, validity_months: int) -> tuple[LifetimeAction, ...]:
    if "lifetime_actions" not in fields:
        action = ActionType.EMAIL_CONTACTS if issuer == UNKNOWN else ActionType.AUTO_RENEW
        return (LifetimeAction(action, lifetime_percentage=50 if issuer == PLATFORM else 80),)
    actions = fields.objects("lifetime_actions")
    if len(actions) > _ACTIONS_MAX:
        raise fields.field_error(
            f"must have at most {_ACTIONS_MAX} actions, got {len(actions)}", "lifetime_actions"
        )
    return tuple(_lifetime_action(item, validity_months) for item in actions)


def _lifetime_action(given: JsonFields, validity_months: int) -> LifetimeAction:
    trigger = given.nested("trigger")
    percentage = trigger.bounded_number("lifetime_percentage", 1, 99)
    days = trigger.bounded_number("days_before_expiry", 1, TRIGGER_DAYS_PER_MONTH * validity_months)
    if (percentage is None) == (days is None):
        raise given.field_error(
            "must have exactly one of the fields 'lifetime_percentage' and 'days_before_expiry'", "trigger"
        )
    actions = {item.value: item for item in ActionType}
    action = given.nested("action").choice("action_type", actions, None)
    if action is None:
        raise given.field_error("must be AutoRenew or EmailContacts", "action.action_type")
    return LifetimeAction(action, percentage or 0, days or 0)


def _action_document(action: LifetimeAction) -> dict[str, Any]:
    trigger = (
        {"days_before_expiry": action.days_before_expiry}
        if action.days_before_expiry
        else {"lifetime_percentage": action.lifetime_percentage}
    )
    return {"trigger": trigger, "action": {"action_type": action.action.value}}


def _without_nulls(document: Mapping[str, Any]) -> dict[str, Any]:
    return {name: value for name, value in document.items() if value is not None}
