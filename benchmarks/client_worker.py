"""Measures the client on PYTHONPATH. Reads one command from each line, and prints one number for it."""

from __future__ import annotations

import asyncio
import os
import signal
import sys
import time
import uuid
from collections.abc import Callable
from typing import Any

from hsm_pool.client.aio import AsyncPool
from hsm_pool.client.pool import Pool

_RATE_SECONDS = 0.15
_FAILOVER_CALLS = 100
"""Enough signatures to reach every partition."""


def _sign(client: Pool | AsyncPool) -> Any:
    return client.sign("keys/signer", "ES256", bytes(32))


def _write(client: Pool | AsyncPool, name: str = "") -> Any:
    return client.create_key(name or uuid.uuid4().hex, key_type="EC", curve="P-256")


async def _rate(client: Pool | AsyncPool, call: Callable[[Pool | AsyncPool], Any]) -> float:
    began = time.monotonic()
    count = 0
    while time.monotonic() < began + _RATE_SECONDS:
        result = call(client)
        if isinstance(client, AsyncPool):
            await result
        count += 1
    return count / (time.monotonic() - began)


def _failover_ms(directory: str, process_id: int, fault: signal.Signals) -> float:
    """Return the duration of the slowest signature after a partition gets a signal."""
    with Pool.connect(directory) as client:
        for _ in range(_FAILOVER_CALLS):
            _sign(client)
        os.kill(process_id, fault)
        try:
            longest = 0.0
            for _ in range(_FAILOVER_CALLS):
                began = time.monotonic()
                _sign(client)
                longest = max(longest, time.monotonic() - began)
            return 1000 * longest
        finally:
            if fault is signal.SIGSTOP:
                os.kill(process_id, signal.SIGCONT)


async def _serve(directory: str) -> None:
    with Pool.connect(directory) as client:
        _write(client, "signer")
        async with AsyncPool.connect(directory) as async_client:
            clients: dict[str, Pool | AsyncPool] = {"Pool": client, "AsyncPool": async_client}
            calls: dict[str, Callable[[Pool | AsyncPool], Any]] = {"signatures": _sign, "writes": _write}
            for line in sys.stdin:
                command, argument = line.split()
                if command in clients:
                    result = await _rate(clients[command], calls[argument])
                else:
                    result = _failover_ms(directory, int(argument), signal.Signals[command])
                print(result, flush=True)


if __name__ == "__main__":
    asyncio.run(_serve(sys.argv[1]))
