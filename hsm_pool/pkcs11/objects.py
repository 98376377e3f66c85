"""Defines PKCS #11 objects, and converts the pool's keys and certificates to PKCS #11 attributes."""

from __future__ import annotations

import hashlib
from collections.abc import Mapping
from dataclasses import dataclass, field
from typing import TYPE_CHECKING, Final

from cryptography.hazmat.primitives.asymmetric import ec, rsa
from cryptography.hazmat.primitives.serialization import Encoding, PublicFormat

from hsm_pool.common.keys.key_kinds import Curve, KeyOperation
from hsm_pool.common.keys.key_kinds import KeyType as PoolKeyType
from hsm_pool.pkcs11 import read_back
from hsm_pool.pkcs11.constants import UNAVAILABLE, X_509, Attribute, KeyType, ObjectClass, ReturnValue
from hsm_pool.pkcs11.encoding import Template, Value
from hsm_pool.pkcs11.key_tags import PRIVATE_TAGS, PUBLIC_TAGS
from hsm_pool.pkcs11.refusals import Refused
from security_domain import key_loading

if TYPE_CHECKING:
    from datetime import datetime

    from google.protobuf.timestamp_pb2 import Timestamp

    from mhsm.keys.v1 import keys_pb2

LABEL_TAG: Final = "pkcs11-label"
"""The tag that stores CKA_LABEL when it differs from the key's name."""
ID_TAG: Final = "pkcs11-id"
"""The tag that stores an application-chosen CKA_ID, hex-encoded."""
PUBLIC_LABEL_TAG: Final = "pkcs11-public-label"
PUBLIC_ID_TAG: Final = "pkcs11-public-id"
"""The tags that store a public key's own CKA_LABEL and CKA_ID. Without them, it has the private key's."""
SESSION_TAG: Final = "pkcs11-session"
"""The tag that marks a session key; its value identifies the server that created it."""
FIXED_TAG: Final = "pkcs11-fixed"
"""The tag with which release 2.0 and earlier marked both halves of a key as not modifiable."""
PUBLIC_TAG: Final = "pkcs11-public"
"""The tag that records the state of a key pair's public key object: implicit or destroyed.

If the tag is absent, the public key object remains on the token when the private key is destroyed.
"""
PUBLIC_IMPLICIT: Final = "implicit"
"""The value of PUBLIC_TAG for a public key that was not requested as a token object.

Such a public key is destroyed together with the private key.
"""
PUBLIC_DESTROYED: Final = "destroyed"

CURVES: Final[dict[bytes, Curve]] = {
    bytes.fromhex("06082a8648ce3d030107"): Curve.P256,
    bytes.fromhex("06052b81040022"): Curve.P384,
    bytes.fromhex("06052b81040023"): Curve.P521,
    bytes.fromhex("06052b8104000a"): Curve.P256K,
}
"""Curves by CKA_EC_PARAMS value, which is the DER-encoded object identifier."""
CURVE_CLASSES: Final[dict[Curve, type[ec.EllipticCurve]]] = {
    Curve.P256: ec.SECP256R1,
    Curve.P384: ec.SECP384R1,
    Curve.P521: ec.SECP521R1,
    Curve.P256K: ec.SECP256K1,
}
_PARAMETERS: Final = {CURVE_CLASSES[curve]().name: parameters for parameters, curve in CURVES.items()}
_PRIVATE_USES: Final = {
    Attribute.DECRYPT: KeyOperation.DECRYPT,
    Attribute.SIGN: KeyOperation.SIGN,
    Attribute.UNWRAP: KeyOperation.UNWRAP_KEY,
}
_PUBLIC_USES: Final = {
    Attribute.ENCRYPT: KeyOperation.ENCRYPT,
    Attribute.VERIFY: KeyOperation.VERIFY,
    Attribute.WRAP: KeyOperation.WRAP_KEY,
}
USES: Final = {**_PRIVATE_USES, **_PUBLIC_USES}
"""The pool key operation that corresponds to each usage attribute."""
_KEY_DEFAULTS: Final[Template] = {
    # Use key attestation, not these attributes, to prove that a key was generated in the pool.
    Attribute.LOCAL: False,
    Attribute.NEVER_EXTRACTABLE: False,
    Attribute.ALWAYS_SENSITIVE: False,
    Attribute.DERIVE: False,
    Attribute.KEY_GEN_MECHANISM: UNAVAILABLE,  # the standard's value whenever CKA_LOCAL is false
    Attribute.START_DATE: b"",
    Attribute.END_DATE: b"",
}
_STORAGE_DEFAULTS: Final[Template] = {
    Attribute.MODIFIABLE: True,
    Attribute.COPYABLE: True,
    Attribute.DESTROYABLE: True,
}
_CLASS_DEFAULTS: Final[dict[object, Template]] = {
    ObjectClass.PUBLIC_KEY: {
        **_KEY_DEFAULTS,
        Attribute.SUBJECT: b"",
        Attribute.TRUSTED: False,
        Attribute.ENCRYPT: False,
        Attribute.WRAP: False,
        Attribute.VERIFY_RECOVER: False,
    },
    ObjectClass.PRIVATE_KEY: {**_KEY_DEFAULTS, Attribute.SUBJECT: b"", Attribute.WRAP_WITH_TRUSTED: False},
    ObjectClass.SECRET_KEY: {**_KEY_DEFAULTS, Attribute.TRUSTED: False, Attribute.WRAP_WITH_TRUSTED: False},
}
SECRET_PARTS: Final[dict[int, frozenset[int]]] = {
    KeyType.RSA: frozenset(
        {
            Attribute.PRIVATE_EXPONENT,
            Attribute.PRIME_1,
            Attribute.PRIME_2,
            Attribute.EXPONENT_1,
            Attribute.EXPONENT_2,
            Attribute.COEFFICIENT,
        }
    ),
    KeyType.EC: frozenset({Attribute.VALUE}),
    KeyType.AES: frozenset({Attribute.VALUE}),
}


@dataclass(slots=True, eq=False)
class TokenObject:
    """A PKCS #11 object: a key, a certificate or a data object."""

    identity: str
    """A stable identifier that is the same for every user and search."""
    attributes: Template = field(repr=False)
    secret: frozenset[int] = frozenset()
    """The types of the attributes that are never revealed."""
    key_name: str = ""
    """The name of the backing key version in the pool; "" if there is none."""

    def matches(self, template: Template) -> bool:
        """Return whether the object matches a search template. One with a secret attribute never matches."""
        return self.secret.isdisjoint(template) and all(
            read_back.is_same(kind, self.attributes.get(kind), value) for kind, value in template.items()
        )

    def get(self, kind: Attribute, default: Value = b"") -> Value:
        return self.attributes.get(kind, default)

    def get_bytes(self, kind: int) -> bytes:
        """Return a byte-array attribute, or b"" if the object does not have it."""
        value = self.attributes.get(kind, b"")
        return value if isinstance(value, bytes) else b""

    @property
    def is_key(self) -> bool:
        """Whether this is a private or secret key stored in the pool."""
        return bool(self.key_name and self.secret)

    @property
    def is_session_object(self) -> bool:
        """Whether this is a session object (CKA_TOKEN is false)."""
        return self.attributes.get(Attribute.TOKEN) is False

    @property
    def is_private(self) -> bool:
        """Whether access requires a login (CKA_PRIVATE). It always does for a private or secret pool key."""
        return self.is_key or self.attributes.get(Attribute.PRIVATE) is not False

    @property
    def is_modifiable(self) -> bool:
        """Whether C_SetAttributeValue may change this object (CKA_MODIFIABLE)."""
        return self.attributes.get(Attribute.MODIFIABLE) is not False

    @property
    def is_destroyable(self) -> bool:
        """Whether C_DestroyObject may destroy this object (CKA_DESTROYABLE)."""
        return self.attributes.get(Attribute.DESTROYABLE) is not False

    @property
    def size_bits(self) -> int:
        """The size of an RSA or EC key in bits."""
        if self.attributes.get(Attribute.KEY_TYPE) == KeyType.RSA:
            return int.from_bytes(self.get_bytes(Attribute.MODULUS)).bit_length()
        curve = CURVES.get(self.get_bytes(Attribute.EC_PARAMS))
        return curve.size_bits if curve else 0


def size_of(attributes: Template) -> int:
    """Return the approximate size of the attribute values in bytes."""
    return sum(len(value) if isinstance(value, bytes) else 8 for value in attributes.values())


def with_defaults(attributes: Template) -> Template:
    """Return ``attributes``, with missing ones set to the PKCS #11 defaults for the object's class."""
    return _STORAGE_DEFAULTS | _CLASS_DEFAULTS.get(attributes.get(Attribute.CLASS), {}) | attributes


def objects_of(key: keys_pb2.Key, material: Template | None = None) -> list[TokenObject]:
    """Return the PKCS #11 objects that represent a pool key.

    These are a private and a public key for RSA and EC, a secret key for AES, and none for other key types.
    ``material`` replaces the attributes of the public key, for a key that does not exist yet.
    """
    kind = _KINDS.get(key.key_type)
    if kind is None:
        return []
    private_label, public_label = labels_of(key)
    shared: Template = {
        Attribute.TOKEN: SESSION_TAG not in key.tags,
        Attribute.MODIFIABLE: FIXED_TAG not in key.tags,
        Attribute.COPYABLE: SESSION_TAG in key.tags,  # only to turn it into a token object
        Attribute.KEY_TYPE: kind,
        Attribute.LABEL: private_label,
        Attribute.ID: id_of(key.name, key.tags),
        Attribute.START_DATE: _date(key.attributes, "not_before"),
        Attribute.END_DATE: _date(key.attributes, "expires"),
        Attribute.UNIQUE_ID: key.name.encode(),
    }
    protected = {**shared, Attribute.PRIVATE: True, Attribute.SENSITIVE: True, Attribute.EXTRACTABLE: False}
    protected[Attribute.ALWAYS_AUTHENTICATE] = False
    stored = PRIVATE_TAGS.attributes(key.tags)
    if kind == KeyType.AES:
        specific: Template = {
            Attribute.CLASS: ObjectClass.SECRET_KEY,
            Attribute.VALUE_LEN: key.size_bits // 8,
        }
        # The pool's symmetric keys sign only digests, for which PKCS #11 has no mechanism.
        uses = {**_uses(key, USES), Attribute.SIGN: False, Attribute.VERIFY: False}
        secret = with_defaults({**protected, **uses, **specific, **stored})
        return [TokenObject(f"secret {key.name}", secret, SECRET_PARTS[kind], key.name)]
    public = {**(material or public_attributes(key.public_key_der)), Attribute.CLASS: ObjectClass.PUBLIC_KEY}
    private = {
        **protected,
        **public,
        **_uses(key, _PRIVATE_USES),
        Attribute.CLASS: ObjectClass.PRIVATE_KEY,
        Attribute.SIGN_RECOVER: False,
        **stored,
    }
    halves = [TokenObject(f"private {key.name}", with_defaults(private), SECRET_PARTS[kind], key.name)]
    if key.tags.get(PUBLIC_TAG) != PUBLIC_DESTROYED:
        public |= shared | _uses(key, _PUBLIC_USES) | {Attribute.PRIVATE: False}
        public |= PUBLIC_TAGS.attributes(key.tags) | {Attribute.LABEL: public_label}
        if PUBLIC_ID_TAG in key.tags:
            public[Attribute.ID] = _decode_id(key.tags[PUBLIC_ID_TAG])
        # Use the identity of the file that stores it once the private key is destroyed, so its handle
        # survives.
        identity = f"kept {hashlib.sha256(key.name.encode()).hexdigest()[:32]}"
        halves.append(TokenObject(identity, with_defaults(public), key_name=key.name))
    return halves


def _uses(key: keys_pb2.Key, uses: Mapping[Attribute, KeyOperation]) -> Template:
    allowed = {int(operation) for operation in key.key_operations} if key.attributes.enabled else set()
    return {attribute: int(operation) in allowed for attribute, operation in uses.items()}


def public_attributes(der: bytes) -> Template:
    """Return the attributes of a DER-encoded RSA or EC public key."""
    key = key_loading.public_key(der)
    common: Template = {Attribute.CLASS: ObjectClass.PUBLIC_KEY, Attribute.PUBLIC_KEY_INFO: der}
    if isinstance(key, rsa.RSAPublicKey):
        numbers = key.public_numbers()
        return common | {
            Attribute.KEY_TYPE: KeyType.RSA,
            Attribute.MODULUS: encode_integer(numbers.n),
            Attribute.MODULUS_BITS: key.key_size,
            Attribute.PUBLIC_EXPONENT: encode_integer(numbers.e),
        }
    if not isinstance(key, ec.EllipticCurvePublicKey):
        raise Refused(ReturnValue.ATTRIBUTE_VALUE_INVALID)
    point = key.public_bytes(Encoding.X962, PublicFormat.UncompressedPoint)
    return common | {
        Attribute.KEY_TYPE: KeyType.EC,
        Attribute.EC_PARAMS: _PARAMETERS[key.curve.name],
        Attribute.EC_POINT: read_back.octet_string(point),
    }


def certificate_attributes(der: bytes) -> Template:
    """Return the PKCS #11 attributes of a DER-encoded X.509 certificate.

    It is parsed with asn1crypto, because a vault may hold certificates that the cryptography library rejects.
    """
    from asn1crypto.x509 import Certificate

    fields = Certificate.load(der)["tbs_certificate"]
    return {
        Attribute.CLASS: ObjectClass.CERTIFICATE,
        Attribute.CERTIFICATE_TYPE: X_509,
        Attribute.CERTIFICATE_CATEGORY: 0,
        Attribute.TRUSTED: False,
        Attribute.SUBJECT: fields["subject"].dump(),
        Attribute.ISSUER: fields["issuer"].dump(),
        Attribute.SERIAL_NUMBER: fields["serial_number"].dump(),
        Attribute.VALUE: der,
        Attribute.START_DATE: _day(fields["validity"]["not_before"].native),
        Attribute.END_DATE: _day(fields["validity"]["not_after"].native),
    }


def encode_integer(number: int) -> bytes:
    """Encode a PKCS #11 big integer: big-endian, without leading zero bytes."""
    return number.to_bytes((number.bit_length() + 7) // 8)


def labels_of(key: keys_pb2.Key) -> tuple[bytes, bytes]:
    """Return the CKA_LABEL of a pool key's private or secret key, and that of its public key."""
    label = key.tags.get(LABEL_TAG, key.name.split("/")[-3])
    return label.encode(), key.tags.get(PUBLIC_LABEL_TAG, label).encode()


def id_of(name: str, tags: Mapping[str, str]) -> bytes:
    """Return the CKA_ID of the key version or certificate version whose resource name is ``name``.

    The ID comes from ``tags`` if one is stored there. Otherwise it is the version's hexadecimal ID as bytes.
    """
    return _decode_id(tags.get(ID_TAG, name.rpartition("/")[2]))


def _decode_id(text: str) -> bytes:
    try:
        return bytes.fromhex(text)
    except ValueError:  # the tag was written through another API
        return b""


def _date(attributes: keys_pb2.KeyAttributes, field_name: str) -> bytes:
    if not attributes.HasField(field_name):  # type: ignore[arg-type]
        return b""
    time: Timestamp = getattr(attributes, field_name)
    return _day(time.ToDatetime())


def _day(time: datetime) -> bytes:
    return time.strftime("%Y%m%d").encode()


POOL_KEY_TYPES: Final = {
    KeyType.RSA: PoolKeyType.RSA,
    KeyType.EC: PoolKeyType.EC,
    KeyType.AES: PoolKeyType.OCT,
}
_KINDS: Final[dict[int, KeyType]] = {pool_type: kind for kind, pool_type in POOL_KEY_TYPES.items()}
