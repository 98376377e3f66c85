"""Detects a finished program's requests, such as a slow RSA key creation, which could outlast a reset."""

from __future__ import annotations

import time
from collections.abc import Sequence
from typing import Final

from hsm_pool.client import real_clock
from hsm_pool.client.connection import Connection
from hsm_pool.node.readiness import read_metrics

_TIMEOUT_SECONDS: Final = 10.0
_POLL_SECONDS: Final = 0.05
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
    deadline = real_clock.monotonic() + _TIMEOUT_SECONDS
    while any(map(is_writing, connections)):
        if real_clock.monotonic() > deadline:
            return False
        time.sleep(_POLL_SECONDS)
    return True
