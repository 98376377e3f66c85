"""The names by which key release policies refer to a pool's built-in development attestation authority.

The authority listens on one of the pool's ports, so its URL differs between pools. A key can outlive its
pool, and its release policy may be immutable. Policies therefore refer to the authority by a fixed name
instead of its URL. Every pool with the development profile accepts that name, and also the loopback URLs that
older policies contain.
"""

from __future__ import annotations

import re
from typing import Final

NAME: Final = "https://development-attestation.invalid"
"""The name shared by all development authorities. The .invalid domain never resolves (RFC 2606, 2)."""

ISSUER_PATH: Final = "/attestation"
"""Appended to the token issuer's URL to form the ``iss`` claim of the authority's tokens."""

KEYS_PATH: Final = ISSUER_PATH + "/keys"

_LOOPBACK_URL: Final = re.compile(r"https://127\.0\.0\.1:[0-9]{1,5}" + ISSUER_PATH)


def is_development_authority(name: str) -> bool:
    name = name.removesuffix("/")
    return name == NAME or _LOOPBACK_URL.fullmatch(name) is not None
