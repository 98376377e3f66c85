"""Parses the PKCS #11 URI (RFC 7512) of an officer's key. Errors quote no input, which may contain a PIN."""

from __future__ import annotations

import re
from dataclasses import dataclass, field
from pathlib import Path
from urllib.parse import unquote_to_bytes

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
    """Two URIs are equal if they differ only in their attributes' order or percent-encoding."""

    text: str = field(compare=False)
    module_path: str
    token: frozenset[tuple[str, str]]
    """The names and values of the attributes that select the library, slot and token."""
    label: str | None
    key_id: bytes | None

    def __str__(self) -> str:
        return self.text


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
    if len(text) > _LENGTH_MAX or not text.isprintable():
        raise ValueError(f"a PKCS #11 URI must be at most {_LENGTH_MAX} printable characters")
    if re.search(r"%(?![0-9a-fA-F]{2})", text):
        raise ValueError("in a PKCS #11 URI, '%' must be followed by two hexadecimal digits")
    path, _, query = text[len(_SCHEME) :].partition("?")
    attributes = _split(path, ";", _ATTRIBUTES, "before '?'") | _split(
        query, "&", ("module-path",), "after '?'"
    )
    key_id = attributes.pop("id", None)
    try:
        values = {name: value.decode() for name, value in attributes.items()}
    except UnicodeDecodeError:
        raise ValueError("a PKCS #11 URI's attributes, except id, must be UTF-8") from None
    module_path = values.pop("module-path", "")
    if not Path(module_path).is_absolute() or "\0" in module_path:
        raise ValueError(
            "a PKCS #11 URI must end with ?module-path= and the module's absolute path; "
            "in a shell, quote the URI"
        )
    if values.pop("type", "private") != "private":
        raise ValueError("a PKCS #11 URI's type must be private")
    if "library-version" in values and "." not in values["library-version"]:
        values["library-version"] += ".0"
    label = values.pop("object", None)
    return TokenUri(text, module_path, frozenset(values.items()), label, key_id)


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
