"""The latency of the first signature and the first write after an idle period, with and without a fault."""

from __future__ import annotations

import signal
import time
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import AbstractContextManager, contextmanager, nullcontext
from typing import Any

from benchmarks.bench_pool import BenchmarkPool
from benchmarks.summaries import summary
from hsm_pool.client.pool import Pool
from hsm_pool.client.waiting import attempts
from hsm_pool.errors import MHSMError
from hsm_pool.tools.harness.local_pool import wait_for

_IDLE_SECONDS = 15.0
_WARM_UP_CALLS = 50
"""Enough for the client to open its connections and streams."""
_FAULT_SECONDS = 0.1
"""How long before the first request a fault begins: too short for a restart or an election."""
_RETRY_SECONDS = 60.0
_RETRY_PAUSE_SECONDS = 0.01

_Fault = Callable[[BenchmarkPool], AbstractContextManager[None]]


@contextmanager
def _first_node_killed(pool: BenchmarkPool) -> Iterator[None]:
    """Kill the node to which clients send writes first."""
    pool.kill(0, "node_agent", "store_member", "partition")
    yield


@contextmanager
def _leader_paused(pool: BenchmarkPool) -> Iterator[None]:
    process_id = pool.send_signal(pool.wait_for_leader(), "store_member", signal.SIGSTOP)
    if not process_id:
        raise RuntimeError("the etcd leader is not running")
    try:
        yield
    finally:
        pool.signal_process(process_id, signal.SIGCONT)


_FAULTS: dict[str, _Fault] = {
    "all nodes are up": lambda _: nullcontext(),
    "a node is killed": _first_node_killed,
    "the etcd leader is paused": _leader_paused,
}


def measure(pool: BenchmarkPool, runs: int, say: Callable[[str], None]) -> list[dict[str, Any]]:
    """Let the pool fall asleep, inject a fault, and send a signature and a write at the same time.

    Each request has its own client, which connected before the idle period. Failed calls are retried and
    counted, and the latency includes them.
    """
    return [_case(pool, name, runs, say) for name in _FAULTS]


def _case(pool: BenchmarkPool, name: str, runs: int, say: Callable[[str], None]) -> dict[str, Any]:
    signatures, writes = [], []
    for run in range(runs):
        say(f"the first requests after an idle period when {name}, {run + 1} of {runs}")
        with pool.client() as signer, pool.client() as writer, ThreadPoolExecutor(2) as threads:
            for _ in range(_WARM_UP_CALLS):
                _sign(signer)
            _write(writer)
            time.sleep(_IDLE_SECONDS)
            wait_for(pool.is_asleep, "sleeping pool")
            with _FAULTS[name](pool):
                time.sleep(_FAULT_SECONDS)
                signed, written = threads.map(_timed, (_sign, _write), (signer, writer))
        signatures.append(signed)
        writes.append(written)
        pool.wait_until_healthy()
    return {
        "fault": name,
        "sign_ms": summary([milliseconds for milliseconds, _ in signatures]),
        "write_ms": summary([milliseconds for milliseconds, _ in writes]),
        "failed_calls": sum(failures for _, failures in (*signatures, *writes)),
    }


def _sign(client: Pool) -> None:
    client.sign("keys/benchmark-p256", "ES256", bytes(32))


def _write(client: Pool) -> None:
    client.update_key("keys/benchmark-aes-256", tags={"time": str(time.monotonic())})


def _timed(call: Callable[[Pool], None], client: Pool) -> tuple[float, int]:
    """Retry a call until it succeeds; return the milliseconds in total and the number of failures."""
    began, failures = time.monotonic(), 0
    for _ in attempts(_RETRY_SECONDS, _RETRY_PAUSE_SECONDS):
        try:
            call(client)
        except MHSMError:
            failures += 1
        else:
            return 1000 * (time.monotonic() - began), failures
    raise RuntimeError(f"no request succeeded within {_RETRY_SECONDS:.0f} s after an idle period")
