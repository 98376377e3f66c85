"""How long users wait for a pool, and what it occupies, at two sizes that are ten times apart."""

from __future__ import annotations

import hashlib
import itertools
import shutil
import time
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, closing, suppress
from dataclasses import asdict, dataclass
from functools import partial
from pathlib import Path
from statistics import median
from typing import Any

from benchmarks import long_logs
from benchmarks.bench_pool import BenchmarkPool
from benchmarks.faults import heal_seconds
from benchmarks.overload import resident_bytes
from benchmarks.populate import write_all
from hsm_pool.common import timestamps
from hsm_pool.errors import RestoreState


@dataclass(frozen=True, slots=True)
class Size:
    """What a pool contains. ``versions`` is per key, and ``audit_records`` is the sum of the three logs."""

    keys: int
    versions: int
    audit_records: int


SIZES = (Size(500, 1, 20_000), Size(5_000, 1, 200_000))
SIZES_QUICK = (Size(50, 1, 2_000), SIZES[0])
SIZES_FULL = (SIZES[1], Size(5_000, 10, 2_000_000))

_CALLS = 200
_RUNS = 3
_PROBE_SECONDS = 0.02
_DIGEST = hashlib.sha256(b"growth").digest()
_MIB = 1024 * 1024

_Figures = Iterator[tuple[str, float]]


def measure(
    directory: Path, earlier_tree: Path | None, sizes: tuple[Size, ...], say: Callable[[str], None]
) -> list[dict[str, Any]]:
    """Fill a new pool for each size, and measure it. A pool of ``earlier_tree`` takes turns with it."""
    trees = {"now": None, **({"earlier": earlier_tree} if earlier_tree else {})}
    found = []
    for size in sizes:
        say(f"{size.keys} keys with {size.versions} versions each, and {size.audit_records} audit records")
        figures: dict[str, dict[str, float]] = {}
        with ExitStack() as stack:
            pools = {
                name: stack.enter_context(
                    closing(BenchmarkPool(directory / "growth" / name, tree, attended=False))
                )
                for name, tree in trees.items()
            }
            for pool in pools.values():
                _fill(pool, size)
            for step, (name, pool) in itertools.product(_STEPS, pools.items()):
                for each in pools.values():  # a pool that is still loading would slow the other one
                    each.wait_until_healthy()
                for figure, value in step(pool):
                    say(f"{figure} ({name}): {value:.2f}")
                    figures.setdefault(figure, {})[name] = round(value, 2)
        shutil.rmtree(directory / "growth")
        found.append({**asdict(size), "figures": figures})
    return found


def _fill(pool: BenchmarkPool, size: Size) -> None:
    for _ in range(size.versions):
        write_all(
            pool,
            range(size.keys),
            lambda client, number: client.create_key(f"growth-{number}", key_type="EC", curve="P-256"),
        )
    pool.close()
    pool.python(long_logs.__file__, str(pool.directory), str(size.audit_records))
    pool.mhsm("up")


def _listing(pool: BenchmarkPool) -> _Figures:
    """A partition decrypts each key when it is first read, so a later listing there is faster."""
    with pool.client(partition=0) as client:
        client.get_key("growth-0")  # opens the connection
        yield "list all keys after a start, ms", 1000 * _seconds(lambda: list(client.list_keys()))
        yield "list all keys again, ms", 1000 * _median_seconds(lambda: list(client.list_keys()))


def _calls(pool: BenchmarkPool) -> _Figures:
    with pool.client() as client:
        names = [key.name for key in itertools.islice(client.list_keys(), _CALLS)]
        sign = median(_seconds(partial(client.sign, name, "ES256", _DIGEST)) for name in names)
        yield "ES256 signature, ms", 1000 * sign
        update = median(_seconds(partial(client.update_key, name, tags={"grown": "yes"})) for name in names)
        yield "key update, ms", 1000 * update


def _audit(pool: BenchmarkPool) -> _Figures:
    since = timestamps.now()
    with pool.client() as client:
        client.sign("growth-0", "ES256", _DIGEST)
    yield (
        "query the newest audit records, s",
        _median_seconds(partial(pool.run, "audit", "query", "--from", since)),
    )
    yield "audit verify, s", _seconds(partial(pool.run, "audit", "verify"))
    yield "access report, s", _seconds(partial(pool.run, "access", "report"))


def _footprint(pool: BenchmarkPool) -> _Figures:
    yield "memory of a partition, MiB", max(resident_bytes(pool)) / _MIB
    stores = (Path(entry.data_directory) / "store" for entry in pool.connection.partitions)
    yield "disk of an etcd member, MiB", max(map(_bytes, stores)) / _MIB


def _restarts(pool: BenchmarkPool) -> _Figures:
    yield "a killed partition serves again, s", heal_seconds(pool, 1, lambda: pool.kill(1, "partition"))
    pool.close()
    yield (
        "start until all partitions serve, s",
        _seconds(partial(pool.run, "up")) + _seconds(pool.wait_until_healthy),
    )


def _backup(pool: BenchmarkPool) -> _Figures:
    backup = str(pool.directory.with_name(f"{pool.directory.name}-backup"))
    yield "full backup, s", _seconds(partial(pool.run, "backup", "create", "--output", backup))
    with pool.client() as client, ThreadPoolExecutor(1) as thread:
        served = [time.monotonic()]
        restore = thread.submit(_seconds, partial(pool.run, "backup", "restore", "--from", backup, "--yes"))
        while not restore.done():
            with suppress(RestoreState):
                client.sign("growth-0", "ES256", _DIGEST)
                served.append(time.monotonic())
            time.sleep(_PROBE_SECONDS)
        served.append(time.monotonic())
    yield "full restore, s", restore.result()
    yield "longest time without a signature in it, s", max(b - a for a, b in itertools.pairwise(served))


def _patch(pool: BenchmarkPool) -> _Figures:
    pool.run("firmware", "release")
    yield "patch all partitions, s", _seconds(partial(pool.run, "fabric", "patch", "1"))


_STEPS = (_listing, _calls, _audit, _footprint, _restarts, _backup, _patch)


def _seconds(call: Callable[[], object]) -> float:
    began = time.monotonic()
    call()
    return time.monotonic() - began


def _median_seconds(call: Callable[[], object]) -> float:
    return median(_seconds(call) for _ in range(_RUNS))


def _bytes(directory: Path) -> int:
    return sum(path.stat().st_size for path in directory.rglob("*") if path.is_file())
