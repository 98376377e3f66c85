"""Formats variables for a .env file. Readers disagree about escape sequences, so none are used."""

from __future__ import annotations

import re
from typing import Final

from hsm_pool.common.printable import first_unprintable

_PLAIN: Final = re.compile(r"[A-Za-z0-9_@%+:,./-]*+")


def dotenv_line(name: str, value: str) -> str:
    """Return ``NAME=VALUE``, or raise ValueError if readers would not all get the value back."""
    if _PLAIN.fullmatch(value):
        return f"{name}={value}"
    if not first_unprintable(value):
        if not any(character in value for character in '"$`\\'):
            return f'{name}="{value}"'
        # python-dotenv interprets the last two even in single quotes.
        if not any(text in value for text in ("'", "${", "\\\\")) and not value.endswith("\\"):
            return f"{name}='{value}'"
    raise ValueError(f"the value of {name} has characters that dotenv readers interpret differently")
