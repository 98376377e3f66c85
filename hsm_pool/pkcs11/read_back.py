"""The rule that an object has every attribute of the template that created or changed it."""

from __future__ import annotations

from collections.abc import Collection
from typing import Final

from hsm_pool.pkcs11.constants import Attribute, ReturnValue
from hsm_pool.pkcs11.encoding import Template, Value
from hsm_pool.pkcs11.refusals import Refused

_INTEGERS: Final = frozenset({Attribute.MODULUS, Attribute.PUBLIC_EXPONENT})
_DATES: Final = frozenset({Attribute.START_DATE, Attribute.END_DATE})


def check(template: Template, attributes: Template, secret: Collection[int] = ()) -> None:
    """Reject a template unless an object with these attributes reads it back.

    Call this before the object is stored. ``secret`` has the types of its key material, which is never read.
    """
    for kind, value in template.items():
        if kind in secret:
            continue
        if kind not in attributes:
            raise Refused(ReturnValue.ATTRIBUTE_TYPE_INVALID)
        if not is_same(kind, attributes[kind], value):
            raise Refused(ReturnValue.TEMPLATE_INCONSISTENT)


def is_same(kind: int, actual: Value | None, given: Value) -> bool:
    """Return whether a template's value is an object's value, in any encoding that programs use for it."""
    if actual == given:
        return True
    if not isinstance(actual, bytes) or not isinstance(given, bytes):
        return False
    if kind in _INTEGERS:
        return actual == given.lstrip(b"\0")
    if kind in _DATES:
        return is_empty_date(actual) and is_empty_date(given)
    return kind == Attribute.EC_POINT and actual == octet_string(given)


def is_empty_date(value: bytes) -> bool:
    """Some programs send a zeroed CK_DATE for no date."""
    return not value.strip(b"\x000 ")


def octet_string(data: bytes) -> bytes:
    from asn1crypto.core import OctetString

    encoded: bytes = OctetString(data).dump()
    return encoded
