"""A healthy key's latency while another key of the same client fails with a retriable error."""

from __future__ import annotations

import argparse
import asyncio
import itertools
import json
import signal
import sys
import time
from collections.abc import Awaitable, Callable
from concurrent.futures import ThreadPoolExecutor
from contextlib import AsyncExitStack, closing, suppress
from functools import partial
from statistics import median
from typing import Any

from benchmarks.bench_pool import BenchmarkPool
from hsm_pool.client.aio import AsyncPool
from hsm_pool.errors import MHSMError
from hsm_pool.tools.harness.temporary_data import temporary_data_directory

CLIENTS = ("asyncio", "threads")
OPERATIONS = ("read", "write")
_HEALTHY_RATE = 20
_FAILING_RATE = 200
_TIMEOUT_SECONDS = 10
_PHASE_SECONDS = 4
_RATIO_MAX = 2.0

_Send = Callable[[str], Awaitable[object]]


async def _offer(send: _Send, name: str, rate: int, seconds: int) -> list[float | None]:
    """Start calls at a fixed rate. Return the latency of each, or None if it failed."""

    async def timed(due: float) -> float | None:
        with suppress(MHSMError):
            await send(name)
            return time.monotonic() - due
        return None

    began = time.monotonic()
    tasks = []
    async with asyncio.TaskGroup() as group:
        for number in range(rate * seconds):
            await asyncio.sleep(began + number / rate - time.monotonic())
            tasks.append(group.create_task(timed(time.monotonic())))
    return [task.result() for task in tasks]


async def _connect(stack: AsyncExitStack, pool: BenchmarkPool, client: str, operation: str) -> _Send:
    def call(connected: Any, name: str) -> Any:
        if operation == "read":
            return connected.get_key(name)
        return connected.update_key(name, tags={"time": str(time.time())})

    if client == "asyncio":
        async_pool = AsyncPool(pool.connection, timeout_seconds=_TIMEOUT_SECONDS)
        return partial(call, await stack.enter_async_context(async_pool))
    threads = stack.enter_context(ThreadPoolExecutor(2 * _FAILING_RATE * _TIMEOUT_SECONDS))
    sync_pool = stack.enter_context(pool.client(timeout_seconds=_TIMEOUT_SECONDS))
    return partial(asyncio.get_running_loop().run_in_executor, threads, call, sync_pool)


def _median_ms(latencies: list[float | None]) -> float:
    return round(1000 * median(seconds or _TIMEOUT_SECONDS for seconds in latencies), 2)


async def measure(pool: BenchmarkPool, client: str, operation: str) -> dict[str, Any]:
    process_id = pool.connection.partitions[0].process_ids["partition"]
    assert process_id
    async with AsyncExitStack() as stack:
        send = await _connect(stack, pool, client, operation)
        offer_healthy = partial(_offer, send, "healthy", _HEALTHY_RATE)
        usual = await offer_healthy(_PHASE_SECONDS)
        failing = asyncio.create_task(_offer(send, "failing", _FAILING_RATE, 3600))
        # The failing calls accumulate until the first ones time out.
        accumulating = await offer_healthy(_TIMEOUT_SECONDS)
        steady = await offer_healthy(_PHASE_SECONDS)
        pool.signal_process(process_id, signal.SIGKILL)
        after_kill = await offer_healthy(_PHASE_SECONDS)
        failing.cancel()
        with suppress(asyncio.CancelledError):
            await failing
    usual_ms = _median_ms(usual)
    ratio = max(_median_ms(accumulating), _median_ms(steady)) / usual_ms
    failures = (usual + accumulating + steady + after_kill).count(None)
    return {
        "client": client,
        "operation": operation,
        "usual_ms": usual_ms,
        "ratio": round(ratio, 2),
        "failures": failures,
        "within_target": ratio <= _RATIO_MAX and not failures,
    }


def _describe(row: dict[str, Any]) -> str:
    return (
        f"{'met' if row['within_target'] else 'MISSED':6} {row['client']:7} {row['operation']:5}: "
        f"{row['ratio']:.2f} of {row['usual_ms']} ms; {row['failures']} calls to the healthy key failed"
    )


def main(argv: list[str]) -> int:
    """Print one line for each client and operation, and return 1 if any misses its target."""
    parser = argparse.ArgumentParser(prog="benchmark failing-key", description=__doc__)
    parser.add_argument("--clients", nargs="+", choices=CLIENTS, default=CLIENTS)
    parser.add_argument("--operations", nargs="+", choices=OPERATIONS, default=OPERATIONS)
    parser.add_argument("--json", action="store_true", help="print one JSON object")
    arguments = parser.parse_args(argv)
    rows = []
    with (
        temporary_data_directory("mhsm-benchmark-") as directory,
        closing(BenchmarkPool(directory, options=("--testing",), attended=False)) as pool,
    ):
        for name in ("healthy", "failing"):
            pool.mhsm("key", "create", name, "--type", "EC", "--curve", "P-256")
        pool.mhsm("fault", "add", "--status", "503", "--name", "failing")
        for client, operation in itertools.product(arguments.clients, arguments.operations):
            pool.wait_until_healthy()
            rows.append(asyncio.run(measure(pool, client, operation)))
            print(_describe(rows[-1]), file=sys.stderr if arguments.json else sys.stdout, flush=True)
    is_met = all(row["within_target"] for row in rows)
    if arguments.json:
        print(json.dumps({"runs": rows, "within_target": is_met}))
    return int(not is_met)
