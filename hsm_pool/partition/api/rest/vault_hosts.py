"""Identifies a request's vault from its Host header, which has the form NAME.vault.ANYTHING.

Any other host name on the same port selects the Managed HSM. The suffix after the first two labels is
arbitrary, so a vault can have different host names inside and outside containers.
"""

from __future__ import annotations

import re
from functools import lru_cache
from typing import Final

_HOST: Final = re.compile(
    r"([A-Za-z][0-9A-Za-z-]{2,23})\.vault\.[A-Za-z0-9.-]+(:\d{1,5})?", re.ASCII | re.IGNORECASE
)


@lru_cache(maxsize=1_024)
def vault_of(host: str) -> str:
    """Return the lowercase vault name in a host name, or "" if the host selects the Managed HSM."""
    match = _HOST.fullmatch(host)
    return match[1].lower() if match else ""
