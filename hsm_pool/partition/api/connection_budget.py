"""Divides a partition's file descriptors among its listeners (guarantee G8).

With all listeners full, the partition can still open its files and connect to etcd and its peers.
"""

from __future__ import annotations

from dataclasses import dataclass
from typing import Final

from hsm_pool import limits
from hsm_pool.common.process import open_files

_OWN_FILES_MAX: Final = 512
_CONNECTIONS_MIN: Final = 16


@dataclass(frozen=True, slots=True)
class ConnectionBudget:
    client: int
    """Connections of each of the two gRPC listeners for clients."""
    internal: int
    """Connections of each of the three gRPC listeners for peers, the controller and node agents."""
    rest: int
    handshakes: int
    """TLS handshakes in progress on each of the two REST ports and the two payment ports."""


def connection_budget(*, has_payment: bool = False) -> ConnectionBudget:
    files = open_files.limit()
    internal = _clamp(files // 32, limits.INTERNAL_CONNECTIONS_MAX)
    rest = _clamp(files // 8, limits.REST_CONNECTIONS_MAX)
    handshakes = _clamp(files // 32, limits.HANDSHAKES_MAX)
    reserved = min(files // 6, _OWN_FILES_MAX) + 3 * internal + rest + 2 * handshakes
    if has_payment:
        # Other pools must load no payment code.
        from hsm_pool.partition.payment import limits as payment_limits

        reserved += payment_limits.CONNECTIONS_MAX + 2 * handshakes
    client = _clamp((files - reserved) // 2, limits.CLIENT_CONNECTIONS_MAX)
    return ConnectionBudget(client, internal, rest, handshakes)


def _clamp(share: int, limit: int) -> int:
    return min(max(share, _CONNECTIONS_MIN), limit)
