"""The partition's cost per REST request, compared with the same operation by other means.

The baselines are a loop in the cryptography library, gRPC, and Vault or OpenBao if one is installed. The
measurements alternate.
"""

from __future__ import annotations

import base64
import json
import os
import time
from collections.abc import Callable
from contextlib import ExitStack
from dataclasses import dataclass
from pathlib import Path
from typing import Any

from benchmarks import vault
from benchmarks.bench_pool import PARTITIONS, BenchmarkPool
from benchmarks.operations import ES256, OPERATIONS, PLAINTEXT_BYTES, Operation
from benchmarks.request import Request, Sender
from benchmarks.summaries import summary
from benchmarks.throughput import ClientProcesses, Task
from hsm_pool.client import tokens

CONNECTIONS = {"ES256": (1, 16, 64), "PS256": (1, 16), "A256GCM": (1, 16, 64)}
"""More than 35 RSA signatures of one caller at once are refused (docs/reference/limits.md)."""
_READERS = (1, 16, 64)
_CONNECTIONS_ELSEWHERE = 16
_CALLER = "development"
_BYTES = {"A256GCM": PLAINTEXT_BYTES}
_DIGEST_BYTES = 32


@dataclass(frozen=True, slots=True)
class _Way:
    """A server that does an operation."""

    name: str
    connections: int
    request: Request
    cpu_seconds: Callable[[], float]


def measure(
    pool: BenchmarkPool,
    directory: Path,
    warm_up_seconds: float,
    seconds: float,
    repeats: int,
    say: Callable[[str], None],
) -> list[dict[str, Any]]:
    """Measure signing and encryption at one partition; ``directory`` is a new one for Vault's files."""
    results = []
    token = tokens.development_token(pool.connection, _CALLER)["access_token"]
    with ExitStack() as stack:
        others = stack.enter_context(ClientProcesses(pool, 1))
        sender = stack.enter_context(Sender())
        program = vault.installed()
        other = stack.enter_context(vault.Vault(program, directory)) if program else None
        if other:
            other.create_keys()
        for operation in OPERATIONS.values():
            say(f"REST, {operation.name}")
            algorithm = operation.algorithm
            data = os.urandom(_BYTES.get(algorithm, _DIGEST_BYTES))
            request = _operation_request(pool, _partition_url(pool), token, operation, data)
            ways = [
                _Way(f"REST, {connections}", connections, request, pool.partition_cpu_seconds)
                for connections in CONNECTIONS[algorithm]
            ]
            if other:
                prepared = other.request(operation, base64.b64encode(data).decode())
                name = f"{other.name}, {_CONNECTIONS_ELSEWHERE}"
                ways.append(_Way(name, _CONNECTIONS_ELSEWHERE, prepared, other.cpu_seconds))
            turns = [_turn(sender, others, operation, ways, warm_up_seconds, seconds) for _ in range(repeats)]
            results.append({"operation": operation.name, "ways": _compared(turns)})
        say("REST, get key")
        read = _request(pool, _partition_url(pool), token, "benchmark-p256")
        readers = [_Way(f"REST, {count}", count, read, pool.partition_cpu_seconds) for count in _READERS]
        reads = [
            {way.name: _sent(sender, way, warm_up_seconds, seconds) for way in readers}
            | {"gRPC": _read_by_grpc(pool, seconds)}
            for _ in range(repeats)
        ]
        results.append({"operation": "get key", "ways": _compared(reads)})
    return results


def measure_signatures(
    pool: BenchmarkPool, sender: Sender, connections: int, warm_up_seconds: float, seconds: float
) -> tuple[float, float]:
    """Return ES256 signatures per second at one partition, and the CPU microseconds of each."""
    request = sign_request(pool, _partition_url(pool))
    return _sent(
        sender, _Way("REST", connections, request, pool.partition_cpu_seconds), warm_up_seconds, seconds
    )


def sign_request(pool: BenchmarkPool, url: str) -> Request:
    """Return the request for an ES256 signature, given the URL of the pool or of one partition."""
    token = tokens.development_token(pool.connection, _CALLER)["access_token"]
    return _operation_request(pool, url, token, ES256, os.urandom(_DIGEST_BYTES))


def _read_by_grpc(pool: BenchmarkPool, seconds: float) -> tuple[float, float]:
    """Return (reads per second, CPU microseconds per read) for one sequential gRPC client."""
    with pool.client() as client:
        for _ in range(PARTITIONS):  # the warm-up: a connection to each partition
            client.get_key("keys/benchmark-p256")
        before, began, done = pool.partition_cpu_seconds(), time.monotonic(), 0
        while time.monotonic() < began + seconds:
            client.get_key("keys/benchmark-p256")
            done += 1
        took = time.monotonic() - began
        cpu = pool.partition_cpu_seconds() - before
    return done / took, cpu * 1e6 / done


def _turn(
    sender: Sender,
    others: ClientProcesses,
    operation: Operation,
    ways: list[_Way],
    warm_up_seconds: float,
    seconds: float,
) -> dict[str, tuple[float, float]]:
    """Return (operations per second, CPU microseconds per operation) for each access path."""
    found = {
        "library": others.measure(Task(operation.name, "library", warm_up_seconds, seconds / 2)),
        "gRPC": others.measure(Task(operation.name, "unary", warm_up_seconds, seconds)),
    }
    return found | {way.name: _sent(sender, way, warm_up_seconds, seconds) for way in ways}


def _sent(sender: Sender, way: _Way, warm_up_seconds: float, seconds: float) -> tuple[float, float]:
    idle = idle_share(way.cpu_seconds, seconds / 4)
    rate, cpu_us = sender.measure(way.request, way.connections, way.cpu_seconds, warm_up_seconds, seconds)
    return rate, max(0.0, cpu_us - idle * 1e6 / rate)


def idle_share(cpu_seconds: Callable[[], float], seconds: float) -> float:
    """Return a server's idle CPU usage, in cores."""
    before = cpu_seconds()
    time.sleep(seconds)
    return (cpu_seconds() - before) / seconds


def _compared(turns: list[dict[str, tuple[float, float]]]) -> list[dict[str, Any]]:
    return [
        {
            "way": way,
            "operations_per_second": summary([turn[way][0] for turn in turns]),
            "cpu_us_per_operation": summary([turn[way][1] for turn in turns], 2),
            **_ratio([turn[way][1] / turn["library"][1] for turn in turns if "library" in turn]),
        }
        for way in turns[0]
    ]


def _ratio(to_library: list[float]) -> dict[str, Any]:
    return {"cpu_ratio_to_library": summary(to_library, 2)} if to_library else {}


def _partition_url(pool: BenchmarkPool) -> str:
    return f"https://{pool.connection.partitions[0].rest_endpoint}"


def _operation_request(
    pool: BenchmarkPool, url: str, token: str, operation: Operation, data: bytes
) -> Request:
    done = "encrypt" if operation.algorithm.endswith("GCM") else "sign"
    text = base64.urlsafe_b64encode(data).rstrip(b"=").decode()
    body = json.dumps({"alg": operation.algorithm, "value": text}).encode()
    return _request(pool, url, token, f"{operation.key_id}/{done}", body)


def _request(pool: BenchmarkPool, url: str, token: str, path: str, body: bytes | None = None) -> Request:
    return Request(
        f"{url}/keys/{path}?api-version=2026-04-01",
        (f"Authorization: Bearer {token}", "Content-Type: application/json"),
        pool.connection.client_ca_file,
        body,
    )
