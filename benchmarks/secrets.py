"""The cost of reading a vault secret, compared with another server and as the number of secrets grows."""

from __future__ import annotations

import time
from collections.abc import Callable
from contextlib import ExitStack
from pathlib import Path
from typing import Any

from benchmarks import emulator, vault
from benchmarks.bench_pool import BenchmarkPool
from benchmarks.faults import heal_seconds
from benchmarks.overload import resident_bytes
from benchmarks.populate import write_all
from benchmarks.request import Request
from benchmarks.sender import Sender
from benchmarks.summaries import percentile, summary
from hsm_pool.client import tokens

SIZES = ((1, 10), (100, 100))
"""Vaults, and secrets of each."""
_CONNECTIONS = (1, 16)
_VALUE = "a password of usual length"
_CALLS = 200
_MIB = 1024 * 1024


def measure(
    pool: BenchmarkPool, directory: Path, seconds: float, repeats: int, say: Callable[[str], None]
) -> dict[str, Any]:
    """Read secrets at one partition; ``directory`` is a new one for the baseline server's files."""
    program, emulating = vault.installed(), emulator.installed()
    sizes = []
    with ExitStack() as stack:
        sender = stack.enter_context(Sender())
        other = stack.enter_context(vault.Vault(program, directory)) if program else None
        emulated = stack.enter_context(emulator.Emulator(emulating)) if emulating else None
        existing = 0
        for vaults, secrets in SIZES:
            say(f"{vaults} vaults with {secrets} secrets each")
            _fill(pool, existing, vaults, secrets)
            existing = vaults
            sizes.append({"vaults": vaults, "secrets": vaults * secrets, **_measured(pool, vaults, secrets)})
        ways = {"pool": _request(pool)}
        for server in (other, emulated):
            if server:
                ways[server.name] = server.secret_request(_VALUE)
        rates: dict[tuple[str, int], list[float]] = {}
        for _ in range(repeats):
            for name, request in ways.items():
                for connections in _CONNECTIONS:
                    sender.send(request, connections, seconds / 4)
                    began = time.monotonic()
                    done = sender.send(request, connections, seconds)
                    rates.setdefault((name, connections), []).append(done / (time.monotonic() - began))
    compared = [
        {"server": name, "connections": connections, "secrets_per_second": summary(found)}
        for (name, connections), found in rates.items()
    ]
    return {"sizes": sizes, "reads": compared}


def _fill(pool: BenchmarkPool, existing: int, vaults: int, secrets: int) -> None:
    with pool.client("administrator") as administrator:
        for number in range(existing, vaults):
            administrator.create_vault(f"bench{number}", administrators=["client/application", _caller(pool)])
    write_all(
        pool,
        range(vaults * secrets),
        lambda client, number: client.set_secret(
            f"vaults/bench{number % vaults}/secrets/s{number // vaults}", _VALUE
        ),
    )


def _caller(pool: BenchmarkPool) -> str:
    principal: str = tokens.development_token(pool.connection, "benchmark")["oid"]
    return principal


def _measured(pool: BenchmarkPool, vaults: int, secrets: int) -> dict[str, Any]:
    pool.wait_until_healthy()
    found = []
    with pool.client() as client:
        for number in range(_CALLS):
            name = f"vaults/bench{number % vaults}/secrets/s{number * 7 % secrets}"
            began = time.monotonic()
            client.get_secret(name)
            found.append(1000 * (time.monotonic() - began))
    return {
        "get_ms": {"p50": round(percentile(found, 0.5), 2), "p99": round(percentile(found, 0.99), 2)},
        "partition_memory_mib": max(resident_bytes(pool)) // _MIB,
        "killed_partition_serves_again_ms": round(
            1000 * heal_seconds(pool, 1, lambda: pool.kill(1, "partition"))
        ),
    }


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
