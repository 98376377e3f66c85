"""Write latency: EC key creation, alternating with plain puts to the pool's etcd as the baseline."""

from __future__ import annotations

import os
import threading
import time
from collections.abc import Callable, Mapping
from contextlib import ExitStack, closing
from dataclasses import dataclass
from typing import Any

import grpc

from benchmarks.bench_pool import PARTITIONS, BenchmarkPool
from benchmarks.summaries import percentile, summary
from benchmarks.vault import Server
from hsm_pool.tools.chaos.under_test import store_credentials
from mhsm.etcd.v3 import rpc_pb2, rpc_pb2_grpc
from mhsm.keys.v1 import keys_pb2

PUT_BYTES = 2048
"""The size of a new key in the store: its three records, and its share of the log entry."""
_CALL_SECONDS = 10.0
_WARM_UP = -1
"""The number of the write that opens a connection and is not measured."""

_Write = Callable[[int, int], None]
"""Takes the number of the writer, and that of the write."""


@dataclass(frozen=True, slots=True)
class _Round:
    """The measurements of one round of concurrent writers."""

    latencies_ms: list[float]
    seconds: float
    cpu_seconds: float
    """CPU time of the servers. For a pool, these are the partitions, store members and node agents."""

    @property
    def rate(self) -> float:
        return len(self.latencies_ms) / self.seconds

    @property
    def cpu_ms(self) -> float:
        return 1000 * self.cpu_seconds / len(self.latencies_ms)


def measure(
    pool: BenchmarkPool, writers: int, writes: int, repeats: int, vaults: Mapping[str, Server] | None = None
) -> dict[str, Any]:
    """Alternate rounds of key creation with rounds of etcd puts by the same number of clients.

    The rounds write through each partition in turn, because the rate depends on whether that partition's etcd
    member is the leader.

    Args:
        pool: An active pool.
        writers: The number of concurrent writers; each waits for one write before the next.
        writes: The writes per writer and round.
        repeats: The number of rounds of each kind, preferably a multiple of three.
        vaults: Servers that also create keys in each round, by their name in the result.
    """
    turns: list[tuple[_Round, _Round]] = []
    others: dict[str, list[_Round]] = {}
    for number in range(repeats):
        with ExitStack() as stack:
            create, put = _creates(pool, number % PARTITIONS, writers, stack), _puts(pool, writers, stack)
            created = _round(pool.cpu_seconds, create, writers, writes)
            turns.append((created, _round(pool.cpu_seconds, put, writers, writes)))
            for name, server in (vaults or {}).items():
                create = _vault_creates(server, writers, stack)
                others.setdefault(name, []).append(_round(server.cpu_seconds, create, writers, writes))
    return {
        "writers": writers,
        "writes_per_repeat": writers * writes,
        "create_ec_key": _summary([created for created, _ in turns]),
        "etcd_put": {"bytes": PUT_BYTES, **_summary([put for _, put in turns])},
        "ratio_to_put": summary([created.rate / put.rate for created, put in turns], 3),
        "cpu_ratio_to_put": summary([created.cpu_ms / max(put.cpu_ms, 1e-3) for created, put in turns], 1),
        **{name: _summary(rounds) for name, rounds in others.items()},
    }


def _summary(rounds: list[_Round]) -> dict[str, Any]:
    return {
        "p50_ms": summary([percentile(one.latencies_ms, 0.5) for one in rounds], 2),
        "p99_ms": summary([percentile(one.latencies_ms, 0.99) for one in rounds], 2),
        "writes_per_second": summary([one.rate for one in rounds]),
        "cpu_ms_per_write": summary([one.cpu_ms for one in rounds], 2),
    }


def _round(cpu_seconds: Callable[[], float], write: _Write, writers: int, writes: int) -> _Round:
    """Run one round of concurrent writers."""
    latencies: list[float] = []
    errors: list[Exception] = []

    def run(writer: int) -> None:
        try:
            for number in range(writes):
                began = time.monotonic()
                write(writer, number)
                latencies.append((time.monotonic() - began) * 1000)
        except Exception as error:  # noqa: BLE001 - raised again below, in the main thread
            errors.append(error)

    threads = [threading.Thread(target=run, args=(writer,)) for writer in range(writers)]
    cpu_before, began = cpu_seconds(), time.monotonic()
    for thread in threads:
        thread.start()
    for thread in threads:
        thread.join()
    if errors:
        raise errors[0]
    return _Round(latencies, time.monotonic() - began, cpu_seconds() - cpu_before)


def _creates(pool: BenchmarkPool, partition: int, writers: int, stack: ExitStack) -> _Write:
    """Return a function that creates a P-256 key and waits for the acknowledgement."""
    label = os.urandom(4).hex()
    clients = [stack.enter_context(pool.client(partition=partition)) for _ in range(writers)]

    def create(writer: int, number: int) -> None:
        clients[writer].create_key(
            f"commit-{label}-{writer}-{number}", key_type=keys_pb2.KEY_TYPE_EC, curve=keys_pb2.CURVE_P256
        )

    for writer in range(writers):
        create(writer, _WARM_UP)
    return create


def _vault_creates(server: Server, writers: int, stack: ExitStack) -> _Write:
    """Return a function that creates a P-256 key in Vault's transit engine."""
    label = os.urandom(4).hex()
    connections = [stack.enter_context(closing(server.connect())) for _ in range(writers)]

    def create(writer: int, number: int) -> None:
        server.create_key(connections[writer], f"commit-{label}-{writer}-{number}")

    for writer in range(writers):
        create(writer, _WARM_UP)
    return create


def _puts(pool: BenchmarkPool, writers: int, stack: ExitStack) -> _Write:
    """Return a function that puts a value into the pool's etcd, outside its prefix, over the same TLS."""
    credentials = store_credentials(pool.connection)
    stubs: list[rpc_pb2_grpc.KVStub] = []
    for writer in range(writers):
        endpoint = pool.connection.partitions[writer % PARTITIONS].store_endpoint
        options = (("grpc.use_local_subchannel_pool", 1),)
        channel = stack.enter_context(grpc.secure_channel(endpoint, credentials, options=options))
        stubs.append(rpc_pb2_grpc.KVStub(channel))

    def put(writer: int, number: int) -> None:
        key = f"/benchmark/{writer}/{number % 16}".encode()
        stubs[writer].Put(rpc_pb2.PutRequest(key=key, value=os.urandom(PUT_BYTES)), timeout=_CALL_SECONDS)

    for writer in range(writers):
        put(writer, 0)
    return put
