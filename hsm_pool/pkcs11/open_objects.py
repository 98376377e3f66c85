"""Parses the certificates and public keys that applications create on a token.

The certificate or key itself supplies the attributes that the template lacks.
"""

from __future__ import annotations

from typing import Final

from cryptography.exceptions import UnsupportedAlgorithm
from cryptography.hazmat.primitives.asymmetric import ec, rsa
from cryptography.hazmat.primitives.serialization import Encoding, PublicFormat
from cryptography.x509 import InvalidVersion, load_der_x509_certificate

from hsm_pool.pkcs11 import read_back
from hsm_pool.pkcs11.constants import X_509, Attribute, KeyType, ObjectClass, ReturnValue
from hsm_pool.pkcs11.encoding import Template
from hsm_pool.pkcs11.key_templates import bytes_attribute, curve_of
from hsm_pool.pkcs11.objects import CURVE_CLASSES, certificate_attributes, public_attributes, with_defaults
from hsm_pool.pkcs11.refusals import Refused
from security_domain.errors import UnreadableFile


def parse_public_object(template: Template) -> Template:
    """Return the attributes of the certificate or the public key that a template holds.

    Raises:
        Refused: The template holds no valid certificate or public key, or contradicts it.
    """
    try:
        if template.get(Attribute.CLASS) == ObjectClass.CERTIFICATE:
            der = _require(template, Attribute.VALUE)
            load_der_x509_certificate(der)  # validates the encoding
            # The other attributes only describe it. Java, for one, has its own form of the serial number.
            parsed = certificate_attributes(der) | template | {Attribute.CERTIFICATE_TYPE: X_509}
        else:
            parsed = public_attributes(_public_key_der(template))
    except (ValueError, TypeError, KeyError, UnsupportedAlgorithm, InvalidVersion, UnreadableFile):
        raise Refused(ReturnValue.ATTRIBUTE_VALUE_INVALID) from None
    read_back.check(template, template | parsed)
    defaults: Template = {Attribute.LABEL: b"", Attribute.ID: b"", Attribute.PRIVATE: False}
    return with_defaults({**defaults, **_USES.get(parsed.get(Attribute.KEY_TYPE), {}), **template, **parsed})


def _public_key_der(template: Template) -> bytes:
    if info := bytes_attribute(template, Attribute.PUBLIC_KEY_INFO):
        return info
    key: ec.EllipticCurvePublicKey | rsa.RSAPublicKey
    if template.get(Attribute.KEY_TYPE) == KeyType.EC:
        # The point should be a DER OCTET STRING, but some programs omit its header.
        point = _require(template, Attribute.EC_POINT)
        curve = CURVE_CLASSES[curve_of(template)]()
        length = 1 + 2 * ((curve.key_size + 7) // 8)
        key = ec.EllipticCurvePublicKey.from_encoded_point(curve, point[-length:])
    else:
        n, e = (int.from_bytes(_require(template, part)) for part in _RSA_PARTS)
        key = rsa.RSAPublicNumbers(e, n).public_key()
    return key.public_bytes(Encoding.DER, PublicFormat.SubjectPublicKeyInfo)


def _require(template: Template, kind: Attribute) -> bytes:
    if value := bytes_attribute(template, kind):
        return value
    raise Refused(ReturnValue.TEMPLATE_INCOMPLETE)


_USES: Final[dict[object, Template]] = {
    KeyType.RSA: {Attribute.VERIFY: True, Attribute.ENCRYPT: True, Attribute.WRAP: True},
    KeyType.EC: {Attribute.VERIFY: True},
}
"""Default usage attributes of a public key whose template does not specify them."""
_RSA_PARTS: Final = (Attribute.MODULUS, Attribute.PUBLIC_EXPONENT)
