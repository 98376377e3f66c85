"""How latency, memory, disk use, healing and backup scale with the number of keys and versions."""

from __future__ import annotations

import hashlib
import shutil
import time
from collections import Counter
from collections.abc import Callable
from pathlib import Path
from typing import Any

from benchmarks.bench_pool import BenchmarkPool
from benchmarks.faults import heal_seconds
from benchmarks.overload import resident_bytes
from benchmarks.populate import write_all
from benchmarks.summaries import percentile

SIZES = ((100, 1), (1_000, 1), (5_000, 1))
SIZES_FULL = (*SIZES, (5_000, 10), (100, 100))
"""(Keys, versions per key). A pool holds 5,000 keys, as Azure's does; the last size reuses earlier keys."""

_CALLS = 200
_DIGEST = hashlib.sha256(b"growth").digest()
_MIB = 1024 * 1024


def measure(
    pool: BenchmarkPool, sizes: tuple[tuple[int, int], ...], say: Callable[[str], None]
) -> list[dict[str, Any]]:
    """Grow a pool, and measure it at each size."""
    found, created = [], Counter[int]()
    for keys, versions in sizes:
        say(f"{keys} keys with {versions} versions each")
        missing = [key for version in range(versions) for key in range(keys) if created[key] <= version]
        write_all(
            pool,
            range(len(missing)),
            lambda client, number, missing=missing: client.create_key(  # type: ignore[misc]
                f"growth-{missing[number]}", key_type="EC", curve="P-256"
            ),
        )
        created.update(missing)
        found.append({"keys": keys, "versions_per_key": versions, **_measured(pool, keys)})
    return found


def _measured(pool: BenchmarkPool, keys: int) -> dict[str, Any]:
    pool.wait_until_healthy()
    with pool.client() as client:
        names = [f"keys/growth-{number % keys}" for number in range(_CALLS)]
        sign = _latencies(lambda name: client.sign(name, "ES256", _DIGEST), names)
        write = _latencies(lambda name: client.update_key(name, tags={"grown": "yes"}), names)
        began = time.monotonic()
        listed = sum(1 for _ in client.list_keys())
        listing = time.monotonic() - began
    assert listed >= keys, "keys are missing"
    entries = pool.connection.partitions
    backup_directory = pool.directory.with_name("growth-backup")
    began = time.monotonic()
    pool.mhsm("backup", "create", "--output", str(backup_directory))
    backup, size = time.monotonic() - began, _bytes(backup_directory)
    shutil.rmtree(backup_directory)
    return {
        "sign_ms": {"p50": round(percentile(sign, 0.5), 1), "p99": round(percentile(sign, 0.99), 1)},
        "write_ms": {"p50": round(percentile(write, 0.5), 1), "p99": round(percentile(write, 0.99), 1)},
        "list_all_ms": round(1000 * listing),
        "partition_memory_mib": max(resident_bytes(pool)) // _MIB,
        "store_mib": round(max(_bytes(Path(entry.data_directory) / "store") for entry in entries) / _MIB),
        "killed_partition_serves_again_ms": round(
            1000 * heal_seconds(pool, 1, lambda: pool.kill(1, "partition"))
        ),
        "backup_ms": round(1000 * backup),
        "backup_mib": round(size / _MIB, 1),
        "up_of_stored_pool_ms": round(1000 * _up_seconds(pool)),
    }


def _up_seconds(pool: BenchmarkPool) -> float:
    """Stop the pool and time its restart; afterwards it is unlocked and healthy again."""
    pool.close()
    began = time.monotonic()
    pool.mhsm("up")
    took = time.monotonic() - began
    pool.unlock(pool.domain)
    return took


def _latencies(call: Callable[[str], object], names: list[str]) -> list[float]:
    found = []
    for name in names:
        began = time.monotonic()
        call(name)
        found.append(1000 * (time.monotonic() - began))
    return found


def _bytes(directory: Path) -> int:
    return sum(path.stat().st_size for path in directory.rglob("*") if path.is_file())
