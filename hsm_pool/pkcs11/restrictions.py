"""Handles PKCS #11 attributes that restrict how an object may be used.

The token either enforces such a restriction or rejects the template that contains it. It never ignores a
restriction.
"""

from __future__ import annotations

from datetime import UTC, date, datetime, time
from typing import Final

from hsm_pool.pkcs11 import read_back
from hsm_pool.pkcs11.constants import UNAVAILABLE, Attribute, ObjectClass, ReturnValue
from hsm_pool.pkcs11.encoding import Template
from hsm_pool.pkcs11.objects import TokenObject
from hsm_pool.pkcs11.refusals import Refused

_ARRAY_ATTRIBUTE: Final = 0x40000000
"""CKF_ARRAY_ATTRIBUTE: set in the type of every nested template, and of CKA_ALLOWED_MECHANISMS."""
_SET_BY_TOKEN: Final = {
    Attribute.TRUSTED: False,  # only a security officer may set it
    Attribute.LOCAL: False,
    Attribute.ALWAYS_SENSITIVE: False,
    Attribute.NEVER_EXTRACTABLE: False,
    Attribute.KEY_GEN_MECHANISM: UNAVAILABLE,
    Attribute.UNIQUE_ID: None,
}
"""The only value, if any, that a template may give each of these attributes."""
_DATE_BYTES: Final = 8
_LAST_SECOND: Final = time(23, 59, 59)


def check_template(template: Template) -> None:
    """Reject a new object's template if it has a read-only attribute, or an unenforceable restriction."""
    if any(kind & _ARRAY_ATTRIBUTE and kind != Attribute.ALLOWED_MECHANISMS for kind in template):
        raise Refused(ReturnValue.ATTRIBUTE_TYPE_INVALID)
    if any(template.get(kind, value) != value for kind, value in _SET_BY_TOKEN.items()):
        raise Refused(ReturnValue.ATTRIBUTE_READ_ONLY)
    if template.get(Attribute.ALWAYS_AUTHENTICATE) or template.get(Attribute.SECONDARY_AUTH):
        raise Refused(ReturnValue.TEMPLATE_INCONSISTENT)
    validity(template)


def validity(*templates: Template) -> tuple[datetime | None, datetime | None]:
    """Return the start and end, in UTC, of the validity period that all the templates allow.

    The period comes from CKA_START_DATE and CKA_END_DATE. A bound that no template sets is None.

    Raises:
        Refused: A date is invalid.
    """
    starts = [day for template in templates if (day := _date(template, Attribute.START_DATE))]
    ends = [day for template in templates if (day := _date(template, Attribute.END_DATE))]
    return (
        datetime.combine(max(starts), time.min, UTC) if starts else None,
        datetime.combine(min(ends), _LAST_SECOND, UTC) if ends else None,
    )


def check_mechanism(key: TokenObject, mechanism: int) -> None:
    """Reject ``mechanism`` if it is not in the key's CKA_ALLOWED_MECHANISMS. An empty list allows any."""
    allowed = key.attributes.get(Attribute.ALLOWED_MECHANISMS)
    if isinstance(allowed, list) and allowed and mechanism not in allowed:
        raise Refused(ReturnValue.MECHANISM_INVALID)


def check_dates(key: TokenObject) -> None:
    """Reject encryption or wrapping with a public key before its start date or after its end date.

    Other keys are not checked here, because the pool enforces their dates.
    """
    if key.get(Attribute.CLASS) != ObjectClass.PUBLIC_KEY:
        return
    try:
        start, end = validity(key.attributes)
    except Refused:  # stored before dates were validated
        return
    today = datetime.now(UTC).date()
    if (start and today < start.date()) or (end and today > end.date()):
        raise Refused(ReturnValue.KEY_FUNCTION_NOT_PERMITTED)


def _date(template: Template, kind: Attribute) -> date | None:
    value = template.get(kind)
    if not isinstance(value, bytes) or read_back.is_empty_date(value):
        return None
    if len(value) != _DATE_BYTES or not value.isdigit():
        raise Refused(ReturnValue.ATTRIBUTE_VALUE_INVALID)
    try:
        return date.fromisoformat(value.decode())
    except ValueError:
        raise Refused(ReturnValue.ATTRIBUTE_VALUE_INVALID) from None
