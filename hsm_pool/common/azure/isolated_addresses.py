"""The loopback addresses from which ``mhsm run --allow-host`` connects to a pool.

Each run has its own. TLS ends in a partition, so the source address is all that the run can add to a request.
A claim in its tokens would not do, because a program can use a token that was issued outside the run.
"""

from __future__ import annotations

from typing import Final

PREFIX: Final = "127.78."


def visible(address: str) -> str:
    """Return a client's address as network rules and audit logs see it."""
    return "127.0.0.1" if address.startswith(PREFIX) else address
