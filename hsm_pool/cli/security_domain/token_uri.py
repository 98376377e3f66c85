"""Parses the PKCS #11 URI (RFC 7512) of an officer's key. Errors quote no input, which may contain a PIN."""

from __future__ import annotations

import os
import re
import string
from dataclasses import dataclass, field
from pathlib import Path
from urllib.parse import quote, unquote_to_bytes

from hsm_pool.common.printable import first_unprintable

_SCHEME = "pkcs11:"
_LENGTH_MAX = 4096
_ATTRIBUTES = (
    "token",
    "serial",
    "manufacturer",
    "model",
    "slot-id",
    "slot-description",
    "slot-manufacturer",
    "library-description",
    "library-manufacturer",
    "library-version",
    "object",
    "id",
    "type",
)


@dataclass(frozen=True, slots=True)
class TokenUri:
    """Two URIs are equal if they differ only in order, percent-encoding, padding or links to the module."""

    text: str = field(compare=False)
    module_path: str = field(compare=False)
    """The path as given, because some modules behave according to their name."""
    resolved_module_path: str
    token: frozenset[tuple[str, str]]
    """The names and values of the attributes that select the library, slot and token."""
    label: str | None
    key_id: bytes | None
    other_key_id: bytes | None = field(compare=False)
    """A second reading of the id. pkcs11-tool 0.26 prints one '%' for all its bytes, as in ``id=%7331``."""

    def __str__(self) -> str:
        return self.text

    @property
    def names_token(self) -> bool:
        """Whether the URI selects a token by its own name, and not just any token in a reader."""
        return bool(dict(self.token).keys() & {"token", "serial"})

    def canonical(self) -> str:
        """Return a URI with these attributes. It contains no quotation marks or spaces."""
        values = dict(self.token) | {"object": self.label}
        parts = [
            f"{name}={quote(value, safe='', errors='surrogateescape')}"
            for name in _ATTRIBUTES
            if (value := values.get(name)) is not None
        ]
        if self.key_id is not None:
            parts.append("id=" + "".join(f"%{byte:02X}" for byte in self.key_id))
        return f"{_SCHEME}{';'.join(parts)}?module-path={quote(self.module_path)}"


def unpad(value: str) -> str:
    """Remove the padding of a token's text field. The standard requires spaces, but some modules use NUL."""
    return value.rstrip(string.whitespace + "\0")


def is_token_uri(value: object) -> bool:
    """A malformed URI with a PIN counts too, so that no error quotes it as a file name."""
    text = str(value).strip().lower()
    return text.startswith(_SCHEME) or "pin-value=" in text


def reject_pin(text: str) -> None:
    """Raise ValueError if the text contains a URI's PIN attribute."""
    if "pin-value=" in text.lower() or "pin-source=" in text.lower():
        raise ValueError(
            "a PKCS #11 URI must not contain pin-value or pin-source; type the PIN, or use --password-file"
        )


def parse(text: str) -> TokenUri:
    """Raise ValueError if the URI is malformed, or has an attribute that would not be enforced."""
    text = text.strip()
    reject_pin(text)
    if len(text) > _LENGTH_MAX:
        raise ValueError(f"a PKCS #11 URI must be at most {_LENGTH_MAX} printable characters")
    if character := first_unprintable(text):
        raise ValueError(f"a PKCS #11 URI must be printable, but contains {character}")
    if re.search(r"%(?![0-9a-fA-F]{2})", text):
        raise ValueError("in a PKCS #11 URI, '%' must be followed by two hexadecimal digits")
    path, _, query = text[len(_SCHEME) :].partition("?")
    if re.search(r"(^|[;&])module-path=", path, re.IGNORECASE):
        raise ValueError(
            "in a PKCS #11 URI, module-path must follow '?', as in pkcs11:id=%01?module-path=PATH"
        )
    attributes = _split(path, ";", _ATTRIBUTES, "before '?'") | _split(
        query, "&", ("module-path",), "after '?'"
    )
    key_id = attributes.pop("id", None)
    try:
        module_path = attributes.pop("module-path", b"").decode()
        label = attributes.pop("object").decode() if "object" in attributes else None
    except UnicodeDecodeError:
        raise ValueError("a PKCS #11 URI's object and module-path must be UTF-8") from None
    # A module may cut a label within a character. The library replaces such bytes, except in serial.
    values = {
        name: unpad(value.decode(errors="surrogateescape" if name == "serial" else "replace"))
        for name, value in attributes.items()
    }
    if not Path(module_path).is_absolute() or "\0" in module_path:
        raise ValueError(
            "a PKCS #11 URI must end with ?module-path= and the module's absolute path; "
            "in a shell, quote the URI"
        )
    if values.pop("type", "private") != "private":
        raise ValueError(
            "a PKCS #11 URI's type must be private; p11tool --login --list-privkeys prints such URIs"
        )
    if "library-version" in values and "." not in values["library-version"]:
        values["library-version"] += ".0"
    digits = re.search(r"(?:^|;)id=%((?:[0-9a-f]{2}){2,})(?:;|$)", path, re.IGNORECASE)
    other_key_id = bytes.fromhex(digits[1]) if digits else None
    token = frozenset(values.items())
    return TokenUri(text, module_path, os.path.realpath(module_path), token, label, key_id, other_key_id)


def _split(text: str, separator: str, known: tuple[str, ...], where: str) -> dict[str, bytes]:
    attributes = {}
    for attribute in filter(None, text.split(separator)):
        name, equals, value = attribute.partition("=")
        name = name.lower()
        if not equals or name not in known:
            raise ValueError(
                f"{where}, a PKCS #11 URI must have only these attributes, as NAME=VALUE: {', '.join(known)}"
            )
        if name in attributes:
            raise ValueError(f"a PKCS #11 URI must not repeat the attribute {name}")
        attributes[name] = unquote_to_bytes(value)
    return attributes
