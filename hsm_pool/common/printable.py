"""Decides which characters a name or a description may contain, in any language."""

from __future__ import annotations

import unicodedata
from typing import Final

_JOINERS: Final = frozenset("\u200c\u200d")
"""Persian, Indic scripts and emoji need them."""


def is_printable(character: str) -> bool:
    """Unlike ``str.isprintable``, accept joiners and all spaces, such as the no-break space."""
    return character.isprintable() or character in _JOINERS or unicodedata.category(character) == "Zs"


def first_unprintable(text: str) -> str:
    """Return the code point of the first character that is not printable, as in ``U+202E``, or ""."""
    return next((f"U+{ord(character):04X}" for character in text if not is_printable(character)), "")
