"""The text of placeholders, which stand for values that only Azure could compute.

A placeholder is recognizable by its text, so a deployment can track one that any client has stored.
"""

from __future__ import annotations

import re
import uuid
from typing import Final

KEY: Final = "NotSimulated"
"""An access key or password. It is valid base64, so that clients accept it."""
_GUID_PREFIX: Final = "ffffffff-0000-"
_MARKER: Final = re.compile(rf"not-?simulated|{_GUID_PREFIX}|(?<![\d.])240\.254\.\d+\.\d", re.IGNORECASE)


def guid(seed: str) -> str:
    """Return a GUID that depends only on the seed, in any letter case."""
    digest = uuid.uuid5(uuid.NAMESPACE_URL, ascii(seed.lower()))
    return _GUID_PREFIX + str(digest)[len(_GUID_PREFIX) :]


def word(seed: str) -> str:
    """Return 20 characters that are valid as a resource name, as a DNS label and as base64."""
    return KEY.lower() + guid(seed)[-8:]


def address(seed: str) -> str:
    """Return an IPv4 address from a reserved range, so that no caller has it."""
    high, low = bytes.fromhex(guid(seed)[-4:])
    return f"240.254.{high}.{low}"


def contains_placeholder(text: str) -> bool:
    return _MARKER.search(text) is not None
