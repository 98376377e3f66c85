"""The passwords and certificates of applications and service principals, in Microsoft Graph's format."""

from __future__ import annotations

import base64
import hashlib
import hmac
import secrets
import uuid
from datetime import UTC, datetime, timedelta
from typing import Final

from cryptography import x509
from cryptography.exceptions import UnsupportedAlgorithm
from cryptography.hazmat.primitives import hashes, serialization
from cryptography.hazmat.primitives.asymmetric import rsa

from hsm_pool.cloud.documents import Document
from hsm_pool.common import timestamps
from hsm_pool.common.json_fields import JsonFields
from security_domain import pem

PASSWORDS: Final = "passwordCredentials"
CERTIFICATES: Final = "keyCredentials"
RSA_BITS_MIN: Final = 2048
_PASSWORD_BYTES: Final = 20
_PASSWORD_LIFETIME: Final = timedelta(days=730)
_HINT_LENGTH: Final = 3


def new_password(fields: JsonFields, now: float) -> tuple[Document, str]:
    """Return a credential, which has only a hash of the password, and the password. Raises InvalidField."""
    password = secrets.token_hex(_PASSWORD_BYTES)  # never starts with "-", so it can be a command's argument
    start = datetime.fromtimestamp(now, UTC)
    credential = {
        "keyId": str(uuid.uuid4()),
        "displayName": fields.string("displayName") or None,
        "customKeyIdentifier": None,
        "hint": password[:_HINT_LENGTH],
        "secretText": None,
        "hash": _hash(password),
        **_period(fields, start, start + _PASSWORD_LIFETIME),
    }
    return credential, password


def has_password(credential: Document, password: str) -> bool:
    return hmac.compare_digest(credential["hash"], _hash(password))


def certificate(fields: JsonFields, stored: list[Document]) -> Document:
    """Return the key credential that a request describes. Its period is at most the certificate's.

    Responses omit ``key``, so a credential without it refers to the one in ``stored`` with the same id.

    Raises:
        InvalidField: A field is invalid.
    """
    key_id = fields.string("keyId").lower() or str(uuid.uuid4())
    text = fields.string("key") or next((entry["key"] for entry in stored if entry["keyId"] == key_id), "")
    for name, supported in (("type", "AsymmetricX509Cert"), ("usage", "Verify")):
        fields.choice(name, {supported: supported}, supported)
    try:
        data = pem.from_base64(text.encode())
        is_pem = b"-----BEGIN" in data
        parsed = x509.load_pem_x509_certificate(data) if is_pem else x509.load_der_x509_certificate(data)
        key, subject = parsed.public_key(), parsed.subject.rfc4514_string()
        first, last = parsed.not_valid_before_utc, parsed.not_valid_after_utc
    except (ValueError, TypeError, UnsupportedAlgorithm, x509.InvalidVersion):
        raise fields.field_error("must be a base64-encoded X.509 certificate", "key") from None
    if not isinstance(key, rsa.RSAPublicKey) or key.key_size < RSA_BITS_MIN:
        raise fields.field_error(f"must have an RSA key of at least {RSA_BITS_MIN} bits", "key")
    period = _period(fields, first, last)
    return {
        "keyId": key_id,
        "displayName": fields.string("displayName") or subject,
        "customKeyIdentifier": parsed.fingerprint(hashes.SHA1()).hex().upper(),  # noqa: S303 - a thumbprint
        "type": "AsymmetricX509Cert",
        "usage": "Verify",
        "key": base64.b64encode(parsed.public_bytes(serialization.Encoding.DER)).decode(),
        "startDateTime": max(period["startDateTime"], timestamps.from_datetime(first)),
        "endDateTime": min(period["endDateTime"], timestamps.from_datetime(last)),
    }


def is_current(credential: Document, now: float) -> bool:
    moment = timestamps.from_unix(now)
    return bool(credential["startDateTime"] <= moment < credential["endDateTime"])


def public_fields(credential: Document) -> Document:
    """Return a password or key credential as responses show it."""
    return {name: None if name == "key" else value for name, value in credential.items() if name != "hash"}


def _period(fields: JsonFields, start: datetime, end: datetime) -> dict[str, str]:
    period = {}
    for name, default in (("startDateTime", start), ("endDateTime", end)):
        try:
            moment = datetime.fromisoformat(fields.string(name) or default.isoformat())
            period[name] = timestamps.from_datetime(moment if moment.tzinfo else moment.replace(tzinfo=UTC))
        except (ValueError, OverflowError):
            raise fields.field_error("must be an ISO 8601 date and time", name) from None
    if period["endDateTime"] <= period["startDateTime"]:
        raise fields.field_error("must be after startDateTime", "endDateTime")
    return period


def _hash(password: str) -> str:
    """A fast hash is enough, because a password is 160 random bits."""
    return hashlib.sha256(password.encode()).hexdigest()
