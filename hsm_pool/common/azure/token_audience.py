"""What the checks of the rule ``token-audience`` share. Key Vault's audiences are in ``partition/tokens``."""

from __future__ import annotations

import re
from typing import Final

from hsm_pool.common.azure import azure_hosts

_ACCEPTED: Final = {
    azure_hosts.RESOURCE_MANAGER: (
        "https://management.core.windows.net",
        "797f4846-ba00-4fd7-ba43-dac1f8f63013",
    ),
    azure_hosts.GRAPH: ("00000003-0000-0000-c000-000000000000",),
}
"""By host, the audiences besides the host's own URL. The GUIDs are the services' application IDs."""
_SHOWN: Final = re.compile(r"[a-z]{1,10}://[A-Za-z0-9.:-]{1,100}/?|[0-9a-fA-F-]{36}")


def is_for(host: str, audience: str) -> bool:
    """Return whether Resource Manager or Graph, given by its host, accepts a token's audience."""
    return audience.lower().rstrip("/") in (f"https://{host}", *_ACCEPTED[host])


def shown(audience: str) -> str:
    """Return an audience if it is safe to quote. A client can request a scope with any text."""
    return audience if _SHOWN.fullmatch(audience) else "another resource"


def mismatch(audience: str, expected: str) -> str:
    """Return the message of the finding."""
    return f"sent a token for {shown(audience)} instead of {expected}"
