"""Decides which attributes C_SetAttributeValue and C_CopyObject may change."""

from __future__ import annotations

from typing import Final

from hsm_pool.pkcs11 import read_back
from hsm_pool.pkcs11.constants import Attribute, ObjectClass, ReturnValue
from hsm_pool.pkcs11.encoding import Template
from hsm_pool.pkcs11.objects import TokenObject
from hsm_pool.pkcs11.refusals import Refused

_MUTABLE: Final = frozenset({Attribute.LABEL, Attribute.ID})
_MUTABLE_ON_COPY: Final = frozenset({Attribute.TOKEN, Attribute.PRIVATE, Attribute.MODIFIABLE})
"""Further attributes that C_CopyObject may change."""
_ONE_WAY_RESTRICTIONS: Final = {
    Attribute.SENSITIVE: True,
    Attribute.EXTRACTABLE: False,
    Attribute.COPYABLE: False,
}
"""Restrictions that a copy may add but not remove."""
_MUTABLE_FOR_DATA: Final = frozenset({Attribute.APPLICATION, Attribute.OBJECT_ID, Attribute.VALUE})


def to_set(found: TokenObject, template: Template) -> Template:
    """Return what a C_SetAttributeValue template changes, or reject it if that is read-only."""
    if not found.is_modifiable:
        raise Refused(ReturnValue.ACTION_PROHIBITED)
    becomes_sensitive = found.is_key and template.get(Attribute.SENSITIVE)
    return _mutable_part(found, template, _MUTABLE | ({Attribute.SENSITIVE} if becomes_sensitive else set()))


def to_copy(found: TokenObject, template: Template) -> Template:
    """Return what a C_CopyObject template changes, or reject it if that is read-only or reveals a secret.

    This protects guarantee G3 (key secrecy). Pool keys cannot be copied, except to turn a session key into a
    token object.
    """
    becomes_token_object = found.is_session_object and template.get(Attribute.TOKEN)
    if found.attributes.get(Attribute.COPYABLE) is False or (found.key_name and not becomes_token_object):
        raise Refused(ReturnValue.ACTION_PROHIBITED)
    closed = {kind for kind, value in _ONE_WAY_RESTRICTIONS.items() if template.get(kind) is value}
    # A key is no longer copyable once it is a token object, so a request for that must reach the check.
    changed = _MUTABLE | _MUTABLE_ON_COPY | closed | {Attribute.COPYABLE}
    return _mutable_part(found, template, changed)


def _mutable_part(found: TokenObject, template: Template, mutable: frozenset[int]) -> Template:
    if found.attributes.get(Attribute.CLASS) == ObjectClass.DATA:
        mutable |= _MUTABLE_FOR_DATA
    elif found.attributes.get(Attribute.CLASS) in (ObjectClass.PUBLIC_KEY, ObjectClass.PRIVATE_KEY):
        mutable |= {Attribute.SUBJECT}
    for kind, value in template.items():
        if kind not in mutable and not read_back.is_same(kind, found.attributes.get(kind), value):
            raise Refused(ReturnValue.ATTRIBUTE_READ_ONLY)
    return {kind: value for kind, value in template.items() if kind in mutable}
