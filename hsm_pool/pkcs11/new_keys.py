"""Plans the pool key that a generation or an import creates, and checks that it honours the templates."""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import dataclass
from typing import Any, Final

from cryptography.hazmat.primitives.serialization import Encoding, NoEncryption, PrivateFormat, PublicFormat

from hsm_pool.client import calls
from hsm_pool.common.keys.key_kinds import KeyOperation
from hsm_pool.pkcs11 import key_templates, read_back, restrictions
from hsm_pool.pkcs11.constants import Attribute, KeyType, Mechanism, ObjectClass, ReturnValue
from hsm_pool.pkcs11.encoding import Template
from hsm_pool.pkcs11.key_tags import PRIVATE_TAGS, PUBLIC_TAGS
from hsm_pool.pkcs11.objects import (
    POOL_KEY_TYPES,
    PUBLIC_DESTROYED,
    PUBLIC_IMPLICIT,
    PUBLIC_TAG,
    SECRET_PARTS,
    encode_integer,
    objects_of,
    public_attributes,
)
from hsm_pool.pkcs11.refusals import Refused
from mhsm.keys.v1 import keys_pb2

_AES_BITS: Final = frozenset({128, 192, 256})
_RSA_BITS: Final = frozenset({2048, 3072, 4096})
_GENERATED: Final = frozenset({Attribute.MODULUS, Attribute.EC_POINT, Attribute.PUBLIC_KEY_INFO})
"""The public attributes that only the generation determines."""
_INHERITED: Final = (Attribute.LABEL, Attribute.ID, Attribute.TOKEN)
"""The attributes that a private key takes from the public key's template, if its own lacks them."""


@dataclass(frozen=True, slots=True, repr=False)
class NewKey:
    """A key that is not in the pool yet.

    Attributes:
        material: The attributes of the key material that are known before the key exists.
        fields: The arguments of ``create_key`` or ``import_key`` that describe the key material.
        private: The template of the private or secret key.
        public: The template of the public key; empty if the call has none.
    """

    kind: KeyType
    material: Template
    fields: dict[str, Any]
    private: Template
    public: Template

    @property
    def has_separate_public_key(self) -> bool:
        """Whether only one half is a token object, so that one key in the pool cannot stand for both."""
        lifetimes = {
            bool(half[Attribute.TOKEN]) for half in (self.private, self.public) if Attribute.TOKEN in half
        }
        return len(lifetimes) > 1

    @property
    def label(self) -> str:
        return key_templates.label_of(self._private)

    @property
    def _private(self) -> Template:
        return {kind: self.public[kind] for kind in _INHERITED if kind in self.public} | self.private

    def arguments(self, name: str) -> dict[str, Any]:
        """Return the arguments that create the key under ``name``.

        Raises:
            Refused: The key would not read back an attribute of a template.
        """
        public = {} if self.has_separate_public_key else self.public
        operations = key_templates.operations_for(self.kind, public, self.private)
        start, end = restrictions.validity(public, self.private)
        dates = calls.attributes(not_before=start, expires=end) if start or end else None
        tags = key_templates.tags_for(self._private, name) | key_templates.public_tags_for(public)
        for half, template in ((PRIVATE_TAGS, self.private), (PUBLIC_TAGS, public)):
            tags = half.updated(tags, key_templates.without_operations(self.kind, template))
        if self.has_separate_public_key:
            tags[PUBLIC_TAG] = PUBLIC_DESTROYED
        elif self.kind != KeyType.AES and not public.get(Attribute.TOKEN):
            tags[PUBLIC_TAG] = PUBLIC_IMPLICIT
        objects = objects_of(self._preview(name, tags, operations, dates), self.material)
        for template, item in zip((self.private, public), objects, strict=False):
            read_back.check(template, item.attributes, item.secret)
        if self.has_separate_public_key:  # like any written public key, it stores all other attributes
            fixed = self.material | {Attribute.CLASS: ObjectClass.PUBLIC_KEY, Attribute.KEY_TYPE: self.kind}
            read_back.check(self.public, self.public | fixed)
        return self.fields | {"key_operations": operations, "key_attributes": dates, "tags": tags}

    def _preview(
        self, name: str, tags: dict[str, str], operations: Sequence[str], dates: keys_pb2.KeyAttributes | None
    ) -> keys_pb2.Key:
        """Return the key as the pool will, but without its version and public key."""
        fields: dict[str, Any] = {
            "key_type": POOL_KEY_TYPES[self.kind],
            "size_bits": 8 * _number(self.material, Attribute.VALUE_LEN) if self.kind == KeyType.AES else 0,
            "key_operations": [each for each in KeyOperation if each.azure_name in operations],
        }
        key = keys_pb2.Key(name=f"keys/{name}/versions/00", tags=tags, attributes=dates, **fields)
        key.attributes.enabled = True
        return key


def to_generate(mechanism: int, private: Template, public: Template) -> NewKey:
    private, public = _without_empty_id(private), _without_empty_id(public)
    both = public | private
    material: Template
    fields: dict[str, Any]
    match mechanism:
        case Mechanism.RSA_PKCS_KEY_PAIR_GEN:
            exponent = int.from_bytes(key_templates.bytes_attribute(both, Attribute.PUBLIC_EXPONENT))
            if Attribute.PUBLIC_EXPONENT in both and not exponent:  # the pool would treat 0 as the default
                raise Refused(ReturnValue.ATTRIBUTE_VALUE_INVALID)
            size = _number(both, Attribute.MODULUS_BITS)
            if size not in _RSA_BITS:
                raise Refused(ReturnValue.KEY_SIZE_RANGE)
            kind, fields = KeyType.RSA, {"key_type": "RSA", "size_bits": size, "public_exponent": exponent}
            material = {Attribute.MODULUS_BITS: size, Attribute.PUBLIC_EXPONENT: encode_integer(exponent)}
        case Mechanism.EC_KEY_PAIR_GEN:
            kind, fields = KeyType.EC, {"key_type": "EC", "curve": key_templates.curve_of(both).azure_name}
            material = {Attribute.EC_PARAMS: both[Attribute.EC_PARAMS]}
        case _:
            size = 8 * _number(both, Attribute.VALUE_LEN)
            if size not in _AES_BITS:
                raise Refused(ReturnValue.KEY_SIZE_RANGE)
            kind, fields = KeyType.AES, {"key_type": "oct", "size_bits": size}
            material = {Attribute.VALUE_LEN: size // 8}
    if not (_GENERATED | SECRET_PARTS[kind]).isdisjoint(both):
        raise Refused(ReturnValue.TEMPLATE_INCONSISTENT)
    return NewKey(kind, material, fields, private, public)


def to_import(template: Template) -> NewKey:
    template = _without_empty_id(template)
    if key_templates.class_of(template) is ObjectClass.PRIVATE_KEY:
        key = key_templates.private_key(template)
        material = public_attributes(
            key.public_key().public_bytes(Encoding.DER, PublicFormat.SubjectPublicKeyInfo)
        )
        fields = {"pkcs8_der": key.private_bytes(Encoding.DER, PrivateFormat.PKCS8, NoEncryption())}
        return NewKey(KeyType(_number(material, Attribute.KEY_TYPE)), material, fields, template, {})
    if _number(template, Attribute.KEY_TYPE) != KeyType.AES:
        raise Refused(ReturnValue.TEMPLATE_INCONSISTENT)
    value = key_templates.bytes_attribute(template, Attribute.VALUE)
    return NewKey(KeyType.AES, {Attribute.VALUE_LEN: len(value)}, {"key_bytes": value}, template, {})


def _without_empty_id(template: Template) -> Template:
    """Libraries send an empty ID if the program has none. Keys that share it would be paired at random."""
    return {kind: value for kind, value in template.items() if (kind, value) != (Attribute.ID, b"")}


def _number(template: Template, kind: Attribute) -> int:
    value = template.get(kind)
    if not isinstance(value, int):
        raise Refused(ReturnValue.TEMPLATE_INCOMPLETE)
    return value
