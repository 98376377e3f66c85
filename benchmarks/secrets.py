"""The cost of reading a vault secret, compared with other servers."""

from __future__ import annotations

import time
from collections.abc import Callable
from contextlib import ExitStack
from pathlib import Path
from typing import Any

from benchmarks import emulator, vault
from benchmarks.bench_pool import BenchmarkPool
from benchmarks.request import Request
from benchmarks.sender import Sender
from benchmarks.summaries import summary
from hsm_pool.client import tokens

_CONNECTIONS = (1, 16)
_VALUE = "a password of usual length"


def measure(
    pool: BenchmarkPool, directory: Path, seconds: float, repeats: int, say: Callable[[str], None]
) -> list[dict[str, Any]]:
    """Read secrets at one partition; ``directory`` is a new one for the baseline server's files."""
    program, emulating = vault.installed(), emulator.installed()
    _store_secret(pool)
    with ExitStack() as stack:
        sender = stack.enter_context(Sender())
        other = stack.enter_context(vault.Vault(program, directory)) if program else None
        emulated = stack.enter_context(emulator.Emulator(emulating)) if emulating else None
        ways = {"pool": _request(pool)}
        for server in (other, emulated):
            if server:
                ways[server.name] = server.secret_request(_VALUE)
        rates: dict[tuple[str, int], list[float]] = {}
        for number in range(repeats):
            say(f"round {number + 1} of {repeats}")
            for name, request in ways.items():
                for connections in _CONNECTIONS:
                    sender.send(request, connections, seconds / 4)
                    began = time.monotonic()
                    done = sender.send(request, connections, seconds)
                    rates.setdefault((name, connections), []).append(done / (time.monotonic() - began))
    return [
        {"server": name, "connections": connections, "secrets_per_second": summary(found)}
        for (name, connections), found in rates.items()
    ]


def _store_secret(pool: BenchmarkPool) -> None:
    caller = tokens.development_token(pool.connection, "benchmark")["oid"]
    with pool.client("administrator") as administrator, pool.client() as client:
        administrator.create_vault("bench0", administrators=["client/application", caller])
        client.set_secret("vaults/bench0/secrets/s0", _VALUE)


def _request(pool: BenchmarkPool) -> Request:
    connection = pool.connection
    endpoint = connection.partitions[0].rest_endpoint or ""
    token = tokens.development_token(connection, "benchmark")["access_token"]
    host = f"Host: bench0.vault.localhost:{endpoint.rpartition(':')[2]}"
    return Request(
        f"https://{endpoint}/secrets/s0/?api-version=2026-04-01",
        (f"Authorization: Bearer {token}", host),
        connection.client_ca_file,
    )
