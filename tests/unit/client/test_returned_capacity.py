"""However the calls of a client end, they return their slots and hedging credits.

The transport is replaced: each attempt takes the next outcome from its call's script.
"""

from __future__ import annotations

import asyncio
import threading
from concurrent.futures import Future, ThreadPoolExecutor

import pytest
from hypothesis import HealthCheck, given, settings
from hypothesis import strategies as st

from hsm_pool import errors
from hsm_pool.client import calls
from hsm_pool.client.aio import AsyncPool
from hsm_pool.client.errors import NoResponse, PoolClosed, PoolUnreachable
from hsm_pool.client.pool import Pool
from hsm_pool.client.transport import call_queue, hedging, retry

RETRIABLE = [errors.FaultInjected, errors.NotFresh, errors.InternalError, PoolUnreachable]
FAILURES = st.lists(st.sampled_from(RETRIABLE), max_size=7)
SCRIPTS = st.one_of(
    st.tuples(FAILURES, st.sampled_from(["succeed", "close", errors.KeyNotFound])),
    # A late attempt costs a credit only if the call is then processed.
    st.tuples(
        FAILURES | st.lists(st.just(NoResponse), max_size=4),
        st.sampled_from(["interrupt", ZeroDivisionError, errors.FaultInjected]),
    ),
)
PLANS = st.lists(
    st.tuples(
        st.sampled_from([calls.get_key, calls.delete_key]),
        st.sampled_from(["keys/a", "keys/b", "vaults/shop/keys/a"]),
        SCRIPTS,
        st.none() | st.integers(0, 12),
    ),
    min_size=1,
    max_size=12,
)
"""For each call: its method, name and script, and the turn of the event loop in which it is cancelled."""
TIMEOUT_SECONDS = 0.02


class Scripts:
    def __init__(self, plan):
        self.calls = [method(name) for method, name, _, _ in plan]
        self._scripts = {
            id(call.request): (iter(failures), last)
            for call, (_, _, (failures, last), _) in zip(self.calls, plan, strict=True)
        }

    def next_outcome(self, call, interrupt):
        """Raise or return the outcome of the call's next attempt. The last one repeats."""
        outcome = next(*self._scripts[id(call.request)])
        if outcome == "interrupt":
            raise interrupt
        if isinstance(outcome, type):
            raise outcome("why")
        return outcome


def run_threads(connection, plan):
    scripts = Scripts(plan)
    ready = threading.Barrier(len(plan))

    class Scripted(Pool):
        def _unary(self, call, *_):
            if scripts.next_outcome(call, KeyboardInterrupt) == "close":
                self.close()
                raise PoolClosed

        def _begin(self, _, step, end):
            attempt = Future()
            attempt.set_result(None)
            end(step.index)
            return attempt

        def _receive(self, call, _):
            return self._unary(call)

    def run(call):
        ready.wait(60)
        pool._run(call)

    with (
        Scripted(connection, timeout_seconds=TIMEOUT_SECONDS) as pool,
        ThreadPoolExecutor(len(plan)) as threads,
    ):
        results = [threads.submit(run, call) for call in scripts.calls]
        return pool, [result.exception(60) for result in results]


def run_tasks(connection, plan):
    scripts = Scripts(plan)

    class Scripted(AsyncPool):
        async def _unary(self, call, *_):
            await asyncio.sleep(0)
            if scripts.next_outcome(call, asyncio.CancelledError) == "close":
                await self.close()
                raise PoolClosed

    async def run():
        async with Scripted(connection, timeout_seconds=TIMEOUT_SECONDS) as pool, asyncio.timeout(60):
            tasks = [asyncio.create_task(pool._run(call)) for call in scripts.calls]
            for turn in range(13):
                await asyncio.sleep(0)
                for task, (*_, cancelled_in) in zip(tasks, plan, strict=True):
                    if cancelled_in == turn:
                        task.cancel()
            return pool, await asyncio.gather(*tasks, return_exceptions=True)

    return asyncio.run(run())


@pytest.fixture
def few_slots_and_short_waits(monkeypatch):
    monkeypatch.setattr(call_queue, "IN_FLIGHT_MAX", dict.fromkeys(call_queue.IN_FLIGHT_MAX, 2))
    monkeypatch.setattr(retry, "_LAST_BACKOFF_SECONDS", 0.002)
    monkeypatch.setattr(hedging, "HEDGED_FRACTION", 0)
    # Every read may hedge, and no write is hedged by a slow machine.
    monkeypatch.setattr(
        hedging.HedgingPolicy, "seconds", lambda _, method: 0.001 if method == "GetKey" else 60
    )


@pytest.mark.usefixtures("few_slots_and_short_waits")
@pytest.mark.parametrize("run", [run_threads, run_tasks])
@settings(max_examples=60, derandomize=True, deadline=None, suppress_health_check=list(HealthCheck))
@given(plan=PLANS)
def test_all_slots_and_credits_are_returned(servers, run, plan):
    pool, results = run(servers.connection, plan)
    expected = errors.MHSMError | ZeroDivisionError | KeyboardInterrupt | asyncio.CancelledError | None
    assert all(isinstance(result, expected) for result in results), results
    assert pool._balancer.hedging._credit == 10
    assert pool._balancer.queues.is_idle


def test_closing_ends_a_call_in_its_backoff(servers, monkeypatch):
    backing_off = threading.Event()
    monkeypatch.setattr(retry, "backoff_seconds", lambda _: backing_off.set() or 90)

    class Unreachable(Pool):
        def _unary(self, *_):
            raise PoolUnreachable("why")

    with ThreadPoolExecutor(1) as threads:
        with Unreachable(servers.connection, timeout_seconds=600) as pool:
            call = threads.submit(pool.get_key, "a")
            assert backing_off.wait(60)
        assert isinstance(call.exception(60), PoolClosed)
