"""Detects a finished program's requests, such as a slow RSA key creation, which could outlast a reset."""

from __future__ import annotations

from collections.abc import Sequence
from typing import Final

from hsm_pool.client.connection import Connection
from hsm_pool.client.waiting import wait_until
from hsm_pool.node.readiness import read_metrics

_TIMEOUT_SECONDS: Final = 10.0
_NO_WRITES: Final = {
    f'mhsm_calls_{state}{{kind="{kind}"}} 0.0'
    for state in ("running", "waiting")
    for kind in ("mutation", "rsa_key")
}


def is_writing(connection: Connection) -> bool:
    endpoints = filter(None, (partition.metrics_endpoint for partition in connection.partitions))
    return not all(_NO_WRITES.issubset(read_metrics(endpoint).splitlines()) for endpoint in endpoints)


def await_writes(connections: Sequence[Connection]) -> bool:
    """Wait until none of these pools serves a write. Return False after a timeout."""
    return wait_until(lambda: not any(map(is_writing, connections)), _TIMEOUT_SECONDS)
