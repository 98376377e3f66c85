"""Many calls at once through one client, compared with a loop that sends 16 at a time."""

from __future__ import annotations

import argparse
import asyncio
import itertools
import json
import signal
import sys
import threading
import time
import uuid
from collections import Counter
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing, contextmanager
from dataclasses import asdict, dataclass, field
from typing import Any

from benchmarks.bench_pool import BenchmarkPool
from hsm_pool.client.aio import AsyncPool
from hsm_pool.errors import MHSMError
from hsm_pool.tools.harness.temporary_data import temporary_data_directory

CLIENTS = ("asyncio", "threads")
OPERATIONS = ("RS256", "A256GCM", "secret")
CASES = ("all", "half", "kill", "pause")
_SIZES = range(100, 100_001)
_LOOP_WIDTH = 16
_LOOP_SECONDS = 3.0
_ROUNDS = 3
_REPEATED_WRITES_MAX = 1_000
"""A larger burst of writes runs once, because the pool retains every version."""
_THREADS = 500
_WARM_UP_CALLS = 24
_SECRETS = 200
_RATIO_MIN = 0.8
_HALF_SHARE_MIN = 0.4
_NEXT_CALL_SECONDS_MAX = 0.25
_FAULT_SECONDS = 10.0
"""Added to the timeout of a burst with a fault: writes wait until the lost partition's lease has expired."""


@dataclass
class Run:
    """The calls of one new client, and their results."""

    operation: str
    size: int
    timeout_seconds: float
    is_loop: bool = False
    fault: Callable[[], None] = lambda: None
    """Called when a quarter of the calls has ended."""
    outcomes: list[str] = field(default_factory=list)
    began: float = 0.0
    seconds: float = 0.0
    next_call_seconds: float | None = None
    """The duration of one call after the others; None if it failed."""
    retries: dict[str, int] = field(default_factory=dict)
    _prefix: str = field(default_factory=lambda: uuid.uuid4().hex)
    _started: Iterator[int] = field(default_factory=itertools.count)
    _ended: Iterator[int] = field(default_factory=itertools.count)

    @property
    def rate(self) -> float:
        return self.outcomes.count("ok") / self.seconds

    def secret(self, number: int | None) -> str:
        suffix = "other" if number is None else number % _SECRETS
        return f"vaults/burst/secrets/{self._prefix}-{suffix}"

    def call(self, client: Any, number: int | None = None) -> Any:
        if self.operation == "RS256":
            return client.sign("keys/rsa", "RS256", bytes(32))
        if self.operation == "A256GCM":
            return client.encrypt("keys/aes", "A256GCM", bytes(256))
        return client.set_secret(self.secret(number), "value")

    def start(self) -> None:
        self.began = time.monotonic()

    def numbers(self) -> Iterator[int]:
        """Yield one worker's share of the calls."""
        for number in self._started:
            if number >= self.size or (self.is_loop and time.monotonic() > self.began + _LOOP_SECONDS):
                return
            yield number

    @contextmanager
    def record_call(self) -> Iterator[None]:
        try:
            yield
            self.outcomes.append("ok")
        except MHSMError as error:
            self.outcomes.append("not sent" if "client_queue" in error.metadata else type(error).__name__)
        self.seconds = time.monotonic() - self.began
        if next(self._ended) == self.size // 4:
            self.fault()

    @contextmanager
    def time_single_call(self) -> Iterator[None]:
        began = time.monotonic()
        try:
            yield
            self.next_call_seconds = round(time.monotonic() - began, 4)
        except MHSMError:
            self.next_call_seconds = None


async def _send_from_tasks(pool: BenchmarkPool, run: Run) -> None:
    async def send(number: int) -> None:
        with run.record_call():
            await run.call(client, number)

    async def work() -> None:
        for number in run.numbers():
            await send(number)

    async with AsyncPool(pool.connection, timeout_seconds=run.timeout_seconds) as client:
        for _ in range(_WARM_UP_CALLS):
            with run.time_single_call():
                await run.call(client)
        run.start()
        if run.is_loop:
            await asyncio.gather(*(work() for _ in range(_LOOP_WIDTH)))
        else:
            await asyncio.gather(*map(send, range(run.size)))
        with run.time_single_call():
            await run.call(client)
        run.retries = asdict(client.retry_counts)


def _send_from_threads(pool: BenchmarkPool, run: Run) -> None:
    width = _LOOP_WIDTH if run.is_loop else _THREADS
    ready = threading.Barrier(width, run.start, timeout=60)

    def work(_: int) -> None:
        ready.wait()
        for number in run.numbers():
            with run.record_call():
                run.call(client, number)

    with pool.client(timeout_seconds=run.timeout_seconds) as client, ThreadPoolExecutor(width) as threads:
        for _ in range(_WARM_UP_CALLS):
            with run.time_single_call():
                run.call(client)
        list(threads.map(work, range(width)))
        with run.time_single_call():
            run.call(client)
        run.retries = asdict(client.retry_counts)


def _send(pool: BenchmarkPool, client: str, run: Run) -> Run:
    if client == "asyncio":
        asyncio.run(_send_from_tasks(pool, run))
    else:
        _send_from_threads(pool, run)
    return run


def _send_with_fault(pool: BenchmarkPool, client: str, run: Run, number: signal.Signals) -> None:
    """Signal partition 0, which gets all writes. A pause lasts until the end of the burst."""
    process_id = pool.connection.partitions[0].process_ids["partition"]
    assert process_id

    def fault() -> None:
        pool.signal_process(process_id, number)

    run.fault = fault
    run.timeout_seconds += _FAULT_SECONDS
    try:
        _send(pool, client, run)
    finally:
        if number is signal.SIGSTOP:
            pool.signal_process(process_id, signal.SIGCONT)
    pool.wait_until_healthy()


def _stored_versions(pool: BenchmarkPool, run: Run) -> int:
    with pool.client() as client:
        names = map(run.secret, range(min(run.size, _SECRETS)))
        return sum(len(list(client.list_secret_versions(name))) for name in names)


def measure(pool: BenchmarkPool, client: str, operation: str, size: int, case: str) -> dict[str, Any]:
    """Run a loop and then a burst, and return their figures and the verdict."""
    loop = _send(pool, client, Run(operation, size, 60.0, is_loop=True))
    burst = Run(operation, size, (0.5 if case == "half" else 3.0) * size / loop.rate)
    if case in {"kill", "pause"}:
        _send_with_fault(pool, client, burst, signal.SIGKILL if case == "kill" else signal.SIGSTOP)
    else:
        _send(pool, client, burst)
    outcomes = Counter(burst.outcomes)
    row: dict[str, Any] = {
        "case": case,
        "client": client,
        "operation": operation,
        "size": size,
        "timeout_seconds": round(burst.timeout_seconds, 2),
        "loop_per_second": round(loop.rate),
        "ratio": round(burst.rate / loop.rate, 2),
        "outcomes": dict(outcomes),
        "next_call_seconds": burst.next_call_seconds,
        "retries": burst.retries,
    }
    is_met = outcomes["ok"] == size
    if case == "all":
        is_met = is_met and burst.rate >= _RATIO_MIN * loop.rate
    elif case == "half":
        is_served = burst.next_call_seconds is not None and burst.next_call_seconds <= _NEXT_CALL_SECONDS_MAX
        is_met = is_served and outcomes["ok"] >= _HALF_SHARE_MIN * size
    elif is_met and operation == "secret":
        row["stored_versions"] = _stored_versions(pool, burst)
        is_met = row["stored_versions"] == size
    return row | {"within_target": is_met}


def measure_rounds(pool: BenchmarkPool, client: str, operation: str, size: int, case: str) -> dict[str, Any]:
    """Return the median round, or the first one in which a call failed that should have succeeded.

    Only the cases "all" and "half" depend on a rate, and a single short burst can be off by a factor of two.
    """
    rows = []
    for _ in range(_ROUNDS):
        row = measure(pool, client, operation, size, case)
        if case != "half" and (case != "all" or row["outcomes"].get("ok") != size):
            return row
        rows.append(row)
        if operation == "secret" and size > _REPEATED_WRITES_MAX:
            break
    rows.sort(key=lambda row: (row["outcomes"].get("ok", 0), row["ratio"]))
    return rows[len(rows) // 2]


def _prepare(pool: BenchmarkPool) -> None:
    with pool.client("administrator") as administrator:
        administrator.create_vault("burst", administrators=["client/application"])
    with pool.client() as client:
        client.create_key("rsa", key_type="RSA", size_bits=2048)
        client.create_key("aes", key_type="oct", size_bits=256)


def _describe(row: dict[str, Any]) -> str:
    outcomes = ", ".join(f"{count} {outcome}" for outcome, count in row["outcomes"].items())
    return (
        f"{'met' if row['within_target'] else 'MISSED':6} {row['case']:5} {row['client']:7} "
        f"{row['operation']:7} {row['size']:6}: {row['ratio']:.2f} of {row['loop_per_second']}/s; {outcomes}"
    )


def main(argv: list[str]) -> int:
    """Print one line for each burst, and return 1 if any misses its target."""
    parser = argparse.ArgumentParser(prog="benchmark burst", description=__doc__)
    parser.add_argument("--sizes", nargs="+", type=int, default=[1_000, 10_000], help="calls in a burst")
    parser.add_argument("--cases", nargs="+", choices=CASES, default=CASES)
    parser.add_argument("--clients", nargs="+", choices=CLIENTS, default=CLIENTS)
    parser.add_argument("--operations", nargs="+", choices=OPERATIONS, default=OPERATIONS)
    parser.add_argument("--json", action="store_true", help="print one JSON object")
    arguments = parser.parse_args(argv)
    if not all(size in _SIZES for size in arguments.sizes):
        parser.error(f"each size must be from {_SIZES[0]} to {_SIZES[-1]}")
    rows = []
    for case in arguments.cases:
        # A new pool for each case limits the number of stored secrets.
        with (
            temporary_data_directory("mhsm-benchmark-") as directory,
            closing(BenchmarkPool(directory, attended=False)) as pool,
        ):
            _prepare(pool)
            for operation, client, size in itertools.product(
                arguments.operations, arguments.clients, arguments.sizes
            ):
                rows.append(measure_rounds(pool, client, operation, size, case))
                print(_describe(rows[-1]), file=sys.stderr if arguments.json else sys.stdout, flush=True)
    missed = sum(not row["within_target"] for row in rows)
    if arguments.json:
        print(json.dumps({"bursts": rows, "within_target": not missed}))
    else:
        print(f"{len(rows) - missed} of {len(rows)} bursts met their target")
    return int(missed > 0)
