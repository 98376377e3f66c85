"""Client impact of killed and paused processes: how long calls wait, and how long healing takes."""

from __future__ import annotations

import hashlib
import os
import signal
import threading
import time
from collections.abc import Callable
from types import TracebackType
from typing import Any, Self

from benchmarks.bench_pool import BenchmarkPool
from benchmarks.summaries import tail
from hsm_pool.client.pool import Pool
from hsm_pool.errors import MHSMError
from hsm_pool.limits import PARTITIONS
from hsm_pool.tools.harness.local_pool import wait_for

LOAD_SECONDS = 0.5
"""How long there is load before a fault, and after it."""

_SIGNERS = 2
_PAUSE_SECONDS = 6.0
"""How long a process is paused: longer than a lease, an election and every timeout of the pool."""


class Waits:
    """How long each caller waited, and the longest time between two successes, since :meth:`mark`.

    Thread-safe.
    """

    def __init__(self) -> None:
        self._lock = threading.Lock()
        self._last = time.monotonic()
        self._longest = 0.0
        self._waits_ms: list[float] = []

    def mark(self) -> None:
        """Reset the measurement."""
        with self._lock:
            self._longest, self._last = 0.0, time.monotonic()
            self._waits_ms = []

    def success(self, began: float) -> None:
        """Record a successful call that started at ``began``."""
        with self._lock:
            now = time.monotonic()
            self._longest = max(self._longest, now - self._last)
            self._last = now
            self._waits_ms.append((now - began) * 1000)

    def waits_ms(self) -> list[float]:
        """Return how long each caller waited."""
        with self._lock:
            return list(self._waits_ms)

    def longest_ms(self) -> float:
        """Return the longest gap between successes, including the current one."""
        with self._lock:
            return max(self._longest, time.monotonic() - self._last) * 1000


class Load:
    """Two signers and one writer that call the pool continuously and retry failed calls."""

    def __init__(self, pool: BenchmarkPool) -> None:
        self.signatures, self.writes = Waits(), Waits()
        self._stop = threading.Event()
        self._digest = hashlib.sha256(b"to be signed").digest()
        self._pool = pool
        self._threads = [
            threading.Thread(target=self._run, args=(self._sign, self.signatures)) for _ in range(_SIGNERS)
        ]
        self._threads.append(threading.Thread(target=self._run, args=(self._write, self.writes)))

    def __enter__(self) -> Self:
        for thread in self._threads:
            thread.start()
        return self

    def __exit__(
        self, kind: type[BaseException] | None, error: BaseException | None, trace: TracebackType | None
    ) -> None:
        self._stop.set()
        for thread in self._threads:
            thread.join()

    def wait(self, seconds: float) -> None:
        """Keep the load running for some seconds."""
        self._stop.wait(seconds)

    def _run(self, attempt: Callable[[Pool, int], None], waits: Waits) -> None:
        with self._pool.client() as client:
            number = 0
            while not self._stop.is_set():
                number += 1
                began = time.monotonic()
                while not self._stop.is_set():
                    try:
                        attempt(client, number)
                    except MHSMError:
                        continue
                    waits.success(began)
                    break

    def _sign(self, client: Pool, _number: int) -> None:
        client.sign("keys/benchmark-p256", "ES256", self._digest)

    def _write(self, client: Pool, number: int) -> None:
        client.update_key("keys/benchmark-aes-256", tags={"number": str(number)})


def heal_seconds(pool: BenchmarkPool, index: int, kill: Callable[[], None]) -> float:
    """Kill and return the seconds until the partition is back: a new incarnation that holds a lease."""
    status = pool.status(index)
    incarnation = status.incarnation if status else 0
    began = time.monotonic()
    kill()

    def healed() -> bool:
        now = pool.status(index)
        return bool(now and now.incarnation > incarnation and now.fresh)

    wait_for(healed, f"healed partition {index}")
    return time.monotonic() - began


def pauses(pool: BenchmarkPool, repeats: int, say: Callable[[str], None]) -> list[dict[str, Any]]:
    """Pause processes (SIGSTOP) under load; return the latencies of the calls during the pause."""
    return [
        _pause(pool, repeats, "partition", "a partition", say),
        _pause(pool, repeats, "store_member", "the store member that leads", say),
    ]


def _pause(
    pool: BenchmarkPool, repeats: int, part: str, named: str, say: Callable[[str], None]
) -> dict[str, Any]:
    writes: list[float] = []
    signatures: list[float] = []
    for repeat in range(repeats):
        say(f"a pause of {named}, {repeat + 1} of {repeats}")
        victim = pool.wait_for_leader() if part == "store_member" else repeat % PARTITIONS
        process_id = pool.connection.partitions[victim].process_ids[part]
        if not process_id:
            raise RuntimeError(f"{named} does not run")
        with Load(pool) as load:
            load.wait(LOAD_SECONDS)
            load.writes.mark()
            load.signatures.mark()
            os.kill(process_id, signal.SIGSTOP)
            try:
                load.wait(_PAUSE_SECONDS)
            finally:
                os.kill(process_id, signal.SIGCONT)
            load.wait(LOAD_SECONDS)
            writes += load.writes.waits_ms()
            signatures += load.signatures.waits_ms()
        pool.wait_until_healthy()
    return {
        "fault": f"a pause of {_PAUSE_SECONDS:.0f} s of {named}",
        "write_ms": tail(writes),
        "crypto_ms": tail(signatures),
    }
