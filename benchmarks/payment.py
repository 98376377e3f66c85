"""The partition's cost of a PIN translation, compared with an ES256 signature over REST. Both are audited.

Run it with ``python -m benchmarks.payment``. It starts its own pool, and the measurements alternate.
"""

from __future__ import annotations

import argparse
import json
import tempfile
import time
from contextlib import ExitStack
from pathlib import Path
from statistics import median
from typing import Any

from benchmarks import operations, rest
from benchmarks.bench_pool import BenchmarkPool
from benchmarks.request import Sender
from hsm_pool.client.payment import PaymentHost
from hsm_pool.tools import development_payment

LOADS = ((1, 1), (16, 1), (1, 32))
"""Connections, and requests in flight on each."""
DEVICE_PER_SECOND = 2_500
"""The top tier of Azure's Payment HSM."""
_ACCOUNT = b"411111111111"
_WARM_UP_SECONDS = 0.3


def translation_request(pool: BenchmarkPool) -> bytes:
    """Return a CA command that translates a format 0 block between two Triple DES keys."""
    with PaymentHost(pool.connection) as host:
        source, target = (host.command(b"A00FFFS#P0T2B00E00")[4:-6] for _ in range(2))
        pin = host.command(b"JA" + _ACCOUNT)[4:]
        block = host.command(b"JG" + source + b"01" + _ACCOUNT + pin)[4:]
    return b"CA" + source + target + b"12" + block + b"0101" + _ACCOUNT


def measure_translations(
    pool: BenchmarkPool, request: bytes, connections: int, depth: int, seconds: float
) -> tuple[float, float]:
    """Return translations per second at one partition, and the CPU microseconds of each."""
    with ExitStack() as stack:
        hosts = [stack.enter_context(PaymentHost(pool.connection, partition=0)) for _ in range(connections)]
        idle = rest.idle_share(pool.partition_cpu_seconds, seconds / 4)
        _load(hosts, [request] * depth, _WARM_UP_SECONDS)
        before, began = pool.partition_cpu_seconds(), time.monotonic()
        done = _load(hosts, [request] * depth, seconds)
        took = time.monotonic() - began
        return done / took, (pool.partition_cpu_seconds() - before - idle * took) * 1e6 / done


def _load(hosts: list[PaymentHost], requests: list[bytes], seconds: float) -> int:
    """Keep the requests in flight on each connection, and return how many got a response."""
    until, done = time.monotonic() + seconds, 0
    for host in hosts:
        host.send(*requests)
    while True:
        is_last = time.monotonic() > until
        for host in hosts:
            if any(host.receive()[:4] != b"CB00" for _ in requests):
                raise RuntimeError("a translation failed")
            done += len(requests)
            if not is_last:
                host.send(*requests)
        if is_last:
            return done


def measure(pool: BenchmarkPool, seconds: float, rounds: int) -> list[dict[str, Any]]:
    """Return the medians for each load. REST gets one connection for each request in flight."""
    request, results = translation_request(pool), []
    with Sender() as sender:
        for connections, depth in LOADS:
            turns = [
                (
                    *measure_translations(pool, request, connections, depth, seconds),
                    rest.measure_signatures(pool, sender, connections * depth, _WARM_UP_SECONDS, seconds)[1],
                )
                for _ in range(rounds)
            ]
            rate, cpu, signature_cpu = map(median, zip(*turns, strict=True))
            results.append(
                {
                    "connections": connections,
                    "in_flight_on_each": depth,
                    "translations_per_second": round(rate),
                    "ratio_to_device": round(rate / DEVICE_PER_SECOND, 2),
                    "translation_cpu_us": round(cpu),
                    "signature_cpu_us": round(signature_cpu),
                    "cpu_ratio_to_signature": round(median(turn[1] / turn[2] for turn in turns), 2),
                }
            )
    return results


def main() -> None:
    """Print one JSON line for each load."""
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--seconds", type=float, default=3.0, help="duration of one measurement")
    parser.add_argument("--rounds", type=int, default=5)
    arguments = parser.parse_args()
    with tempfile.TemporaryDirectory() as directory:
        pool = BenchmarkPool(Path(directory, "pool"), options=("--payment",))
        try:
            pool.activate()
            development_payment.prepare(pool.directory)
            with pool.client() as client:
                operations.create_keys(client)
            for result in measure(pool, arguments.seconds, arguments.rounds):
                print(json.dumps(result))
        finally:
            pool.close()


if __name__ == "__main__":
    main()
