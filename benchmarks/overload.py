"""Goodput, fairness and memory use at ten times the load that a pool can sustain.

First a few closed-loop callers measure the maximum throughput. Then calls are sent at a fixed rate regardless
of their outcome (open loop, no retries), most by a greedy principal and a few by a modest one. A third client
writes keys in both phases. Each call is a batch of RSA-4096 signatures, so generating the load is cheap
compared with serving it; this matters because the clients share the machine.
"""

from __future__ import annotations

import resource
import threading
from collections.abc import Callable
from pathlib import Path
from typing import Any, Self

from benchmarks.bench_pool import BenchmarkPool
from benchmarks.offered_load import ITEMS, KEY, Load, Outcome, offered
from benchmarks.summaries import percentile
from hsm_pool.errors import KeyNotFound, MHSMError
from hsm_pool.limits import PARTITIONS
from hsm_pool.partition.core.access.roles import CRYPTO_USER
from mhsm.keys.v1 import keys_pb2

FACTOR = 10
"""Offered load over the maximum."""
MODEST_SHARE = 0.1
"""The fraction of the maximum that the modest principal offers."""
_CONCURRENCY = (4, 8)
"""The numbers of callers per partition that are tried to find the maximum."""
_SAMPLE_SECONDS = 0.5
_WRITE_PAUSE_SECONDS = 0.5
"""The pause between writes, which only check durability and must not add load."""
_MEBIBYTE = 1024 * 1024


class _BackgroundWriter(threading.Thread):
    """Creates keys one at a time and samples the partitions' memory, until it is stopped."""

    def __init__(self, pool: BenchmarkPool, names: str) -> None:
        super().__init__()
        self._pool, self._names, self._ended = pool, names, threading.Event()
        self._sampler = threading.Thread(target=self._sample)
        self.acknowledged: list[str] = []
        self.not_acknowledged = 0
        self.peak_bytes = 0

    def __enter__(self) -> Self:
        self.start()
        return self

    def __exit__(self, *_: object) -> None:
        self._ended.set()
        self.join()

    def run(self) -> None:
        """Write until the end."""
        self._sampler.start()
        with self._pool.client() as client:
            number = 0
            while not self._ended.wait(_WRITE_PAUSE_SECONDS):
                number += 1
                try:
                    key = client.create_key(
                        f"{self._names}-{number}", key_type=keys_pb2.KEY_TYPE_EC, curve=keys_pb2.CURVE_P256
                    )
                except MHSMError:
                    self.not_acknowledged += 1
                else:
                    self.acknowledged.append(key.name)
        self._sampler.join()

    def _sample(self) -> None:
        while not self._ended.wait(_SAMPLE_SECONDS):
            self.peak_bytes = max(self.peak_bytes, *resident_bytes(self._pool))


def resident_bytes(pool: BenchmarkPool) -> list[int]:
    """Return the resident memory of each partition process."""
    files = (Path(f"/proc/{entry.process_ids['partition']}/statm") for entry in pool.connection.partitions)
    return [int(file.read_text().split()[1]) * resource.getpagesize() for file in files]


def _maximum(pool: BenchmarkPool, seconds: float, say: Callable[[str], None]) -> tuple[float, float]:
    """Return the highest rate of completed calls when each caller waits for its responses.

    Also return the partitions' CPU milliseconds per call at that rate.
    """
    found: list[tuple[float, float]] = []
    for callers in _CONCURRENCY:
        cpu_before = pool.partition_cpu_seconds()
        with _BackgroundWriter(pool, f"maximum-{callers}"):
            (outcome,) = offered(pool.directory, [Load("application", seconds, callers=callers)])
        cpu_seconds = pool.partition_cpu_seconds() - cpu_before
        rate = outcome.done / outcome.seconds
        say(f"{callers} callers a partition: {rate:,.1f} batches a second")
        found.append((rate, cpu_seconds * 1000 / max(1, outcome.done)))
    return max(found)


def _principal(outcome: Outcome) -> dict[str, Any]:
    latencies = outcome.latencies_ms
    return {
        "offered": outcome.offered,
        "not_offered": outcome.not_offered,
        "done": outcome.done,
        "refused": outcome.refused,
        "failed": outcome.failed,
        "late": outcome.late,
        "done_share": round((outcome.done + outcome.late) / max(1, outcome.offered), 4),
        "p50_ms": round(percentile(latencies, 0.5), 1) if latencies else None,
        "p99_ms": round(percentile(latencies, 0.99), 1) if latencies else None,
    }


def overload(pool: BenchmarkPool, seconds: float, say: Callable[[str], None]) -> dict[str, Any]:
    """Measure the maximum, then offer ten times as much for some seconds."""
    with pool.client() as client:
        client.create_key(KEY, key_type=keys_pb2.KEY_TYPE_RSA, size_bits=4096)
    with pool.client("administrator") as client:
        # The light principal is not the application, but has the same role.
        client.create_role_assignment("client/administrator", CRYPTO_USER.role_definition_id)
    maximum, cpu_ms_at_maximum = _maximum(pool, max(3.0, seconds / 6), say)
    before = resident_bytes(pool)
    incarnations = [pool.connection.partitions[index].process_ids for index in range(PARTITIONS)]
    say(f"{FACTOR} times {maximum:,.1f} batches a second for {seconds:.0f} s")
    greedy = Load("application", seconds, calls_per_second=(FACTOR - MODEST_SHARE) * maximum)
    modest = Load("administrator", seconds, calls_per_second=MODEST_SHARE * maximum)
    cpu_before = pool.partition_cpu_seconds()
    with _BackgroundWriter(pool, "overload") as writer:
        outcomes = offered(pool.directory, [greedy, modest])
    cpu_seconds = pool.partition_cpu_seconds() - cpu_before
    done = sum(outcome.done + outcome.late for outcome in outcomes)
    cpu_ms_overloaded = cpu_seconds * 1000 / max(1, done)
    goodput = sum(outcome.done / outcome.seconds for outcome in outcomes)
    pool.wait_until_healthy()
    lost = _lost(pool, writer.acknowledged)
    retry = [value for outcome in outcomes for value in outcome.retry_ms]
    return {
        "seconds": seconds,
        "items_per_call": ITEMS,
        "maximum_calls_per_second": round(maximum, 1),
        "offered_calls_per_second": round(sum(outcome.offered / outcome.seconds for outcome in outcomes), 1),
        "goodput_calls_per_second": round(goodput, 1),
        "goodput_ratio": round(goodput / maximum, 3),
        # Isolates the pool's own efficiency: its clients share the machine, and use more of it under
        # overload.
        "goodput_ratio_for_the_same_processor_time": round(cpu_ms_at_maximum / cpu_ms_overloaded, 3),
        "cpu_ms_per_done_call": {
            "at_maximum": round(cpu_ms_at_maximum, 1),
            "overloaded": round(cpu_ms_overloaded, 1),
        },
        "clients_cpu_us_per_offered_call": round(
            sum(outcome.cpu_seconds for outcome in outcomes)
            * 1e6
            / max(1, sum(outcome.offered for outcome in outcomes))
        ),
        "greedy": _principal(outcomes[0]),
        "modest": _principal(outcomes[1]),
        "retry_delay_ms": {"p50": round(percentile(retry, 0.5)), "maximum": round(max(retry))}
        if retry
        else None,
        "writes": {
            "acknowledged": len(writer.acknowledged),
            "not_acknowledged": writer.not_acknowledged,
            "lost": lost,
        },
        "resident_mebibytes": {
            "before": round(max(before) / _MEBIBYTE, 1),
            "peak": round(writer.peak_bytes / _MEBIBYTE, 1),
            "after": round(max(resident_bytes(pool)) / _MEBIBYTE, 1),
        },
        "processes_replaced": sum(
            pool.connection.partitions[index].process_ids != incarnations[index]
            for index in range(PARTITIONS)
        ),
    }


def _lost(pool: BenchmarkPool, names: list[str]) -> int:
    """Return how many acknowledged keys some partition does not have."""
    if not names:
        raise RuntimeError("lost writes were not checked: the pool acknowledged no write")
    lost: set[str] = set()
    for index in range(PARTITIONS):
        with pool.client(partition=index, timeout_seconds=30.0) as client:
            for name in names:
                try:
                    client.get_key(name)
                except KeyNotFound:
                    lost.add(name)
    return len(lost)
