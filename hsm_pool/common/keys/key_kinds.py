"""Key types, curves and key operations, with their Azure names."""

from __future__ import annotations

import re
from enum import IntEnum


class KeyType(IntEnum):
    """A key type. The values match mhsm.keys.v1.KeyType."""

    RSA = 1
    EC = 2
    OCT = 3
    AKP = 4

    @property
    def azure_name(self) -> str:
        """The key type's name in Azure's API, without the "-HSM" suffix."""
        return "oct" if self is KeyType.OCT else self.name


class Curve(IntEnum):
    """The curve of an EC key. The values match the protobuf enum mhsm.keys.v1.Curve."""

    NONE = 0
    P256 = 1
    P384 = 2
    P521 = 3
    P256K = 4

    @property
    def azure_name(self) -> str:
        """The curve's name in Azure's API, such as P-256, or "" for ``Curve.NONE``."""
        return "" if self is Curve.NONE else f"P-{self.name[1:]}"

    @property
    def size_bits(self) -> int:
        """The curve's field size in bits, or 0 for ``Curve.NONE``."""
        return 0 if self is Curve.NONE else int(self.name[1:4])


class KeyOperation(IntEnum):
    """An operation that a key may be used for. The values match the protobuf enum of the same name."""

    ENCRYPT = 1
    DECRYPT = 2
    SIGN = 3
    VERIFY = 4
    WRAP_KEY = 5
    UNWRAP_KEY = 6
    IMPORT = 7
    SECURE_WRAP_KEY = 8
    SECURE_UNWRAP_KEY = 9

    @property
    def azure_name(self) -> str:
        """The operation's name in Azure's API, such as wrapKey."""
        first, *others = self.name.lower().split("_")
        return first + "".join(word.title() for word in others)


def contract_name(member: KeyType | Curve | KeyOperation) -> str:
    """Return the protobuf enum name of a key type, curve or key operation, such as CURVE_P256."""
    prefix = {KeyType: "KEY_TYPE", Curve: "CURVE", KeyOperation: "KEY_OPERATION"}[type(member)]
    return f"{prefix}_{member.name}"


_AZURE_NAMES = {
    contract_name(value): value.azure_name for value in (*KeyType, *Curve, *KeyOperation) if value
}
_CONTRACT_NAME = re.compile(rf"\b(?:{'|'.join(_AZURE_NAMES)})\b")


def with_azure_names(text: str) -> str:
    """Replace protobuf enum names in ``text`` with Azure's names, such as CURVE_P256 with P-256.

    A key name in ``text`` is never replaced by mistake, because every enum name contains an underscore and
    key names cannot contain one.
    """
    return _CONTRACT_NAME.sub(lambda found: _AZURE_NAMES[found[0]], text)


class EnumMessage(str):
    """An error message that uses Azure's names for enum values, such as P-256.

    ``contract`` holds the same message with the protobuf names (CURVE_P256), which gRPC responses use.
    """

    __slots__ = ("contract",)
    contract: str


def enum_message(contract: str) -> EnumMessage:
    """Build an error message from one that is written with the protobuf names, such as CURVE_P256."""
    message = EnumMessage(with_azure_names(contract))
    message.contract = contract
    return message
