"""The queue: on a simulated clock, and in both clients."""

from __future__ import annotations

import asyncio
import threading
from concurrent.futures import ThreadPoolExecutor

import pytest

from hsm_pool import limits
from hsm_pool.client.aio import AsyncPool
from hsm_pool.client.errors import NoResponse, PoolClosed
from hsm_pool.client.pool import Pool, _Events
from hsm_pool.client.transport import call_queue
from hsm_pool.client.transport.call_queue import IN_FLIGHT_MAX, CallQueue, Ticket
from hsm_pool.client.transport.retry import RetryCounts
from hsm_pool.errors import Overloaded

SIGN = ("keys/k", "RS256", bytes(32))


def arrive(queue, woken, now=0.0, timeout=10.0):
    ticket = Ticket(("target", ""), "", now + timeout, lambda: woken.append(ticket))
    queue.join(ticket, now)
    if ticket.started_at is not None:
        woken.append(ticket)
    return ticket


def test_calls_start_in_order_and_a_cancelled_one_is_skipped():
    queue = CallQueue("operations", 2)
    woken = []
    tickets = [arrive(queue, woken) for _ in range(6)]
    queue.leave(tickets.pop(3), 0.0)
    for number, ticket in enumerate(tickets):
        assert woken == tickets[: number + 2]
        assert ticket.started_at is not None
        queue.leave(ticket, 0.1, "")
    assert not queue.is_in_use


def test_under_sustained_overload_every_call_that_is_sent_finishes_in_time():
    """A call arrives every second, and takes four."""
    queue = CallQueue("operations", 1)
    woken = []
    finished = 0
    for now in range(1001):
        arrive(queue, woken, now, timeout=50)
        (running,) = (ticket for ticket in woken if ticket.started_at is not None)
        if now == running.started_at + 4:
            assert now <= running.deadline
            finished += 1
            woken.clear()
            queue.leave(running, now, "")
    assert finished == 250


def test_a_call_that_was_not_sent_names_the_overload_and_the_previous_failure():
    queue = CallQueue("writes", 1)
    first, second = (arrive(queue, []) for _ in range(2))
    queue.leave(first, 10.0, "PoolUnreachable")
    assert second.is_rejected
    with pytest.raises(Overloaded, match=r"overloaded.*not sent.*PoolUnreachable") as raised:
        raise queue.not_sent_error(second)
    assert raised.value.definite
    assert raised.value.metadata == {"client_queue": "writes"}
    assert arrive(queue, [], 10.0).started_at == 10.0


@pytest.mark.parametrize("seconds", [0.001, 1.0])
def test_a_target_that_is_alone_gets_the_whole_limit_at_any_latency(seconds):
    queue = CallQueue("operations", 24)
    woken = []
    for _ in range(50):
        arrive(queue, woken)
    assert len(woken) == 24
    queue.leave(woken.pop(), seconds, "")
    assert len(woken) == 24


@pytest.mark.timeout(60)
def test_a_wait_ends_although_its_timeout_expires_before_it_starts():
    assert all(_Events().get(nanoseconds * 1e-9) is None for nanoseconds in range(0, 2000, 2))


def test_the_limits_fit_one_partition():
    slots = {name: CallQueue(name, limit)._limits["slots"] for name, limit in IN_FLIGHT_MAX.items()}
    assert slots["operations"] <= limits.OPERATIONS_WAITING_MAX
    assert slots["writes"] <= limits.MUTATIONS_RUNNING_MAX * 3 // 4 + limits.MUTATIONS_WAITING_MAX
    assert slots["slow writes"] <= limits.RSA_KEYS_RUNNING_MAX + limits.RSA_KEYS_WAITING_MAX


@pytest.mark.usefixtures("long_timeouts")
def test_a_burst_of_tasks_is_sent_in_order_with_few_calls_in_flight(servers):
    sent = []
    in_flight = set()

    class Observed(AsyncPool):
        async def _unary(self, call, index, seconds):
            sent.append(call.request.name)
            in_flight.add(call.request.name)
            assert len(in_flight) <= 27
            result = await super()._unary(call, index, seconds)
            in_flight.remove(call.request.name)
            return result

    async def run():
        async with Observed(servers.connection) as pool:
            await pool.get_key("keys/first")  # calls that wait for a handshake continue in any order
            sent.clear()
            await asyncio.gather(*map(pool.get_key, names))
            assert pool.retry_counts == RetryCounts()

    names = [f"keys/k{number}" for number in range(100)]
    asyncio.run(run())
    assert sent == names


@pytest.fixture
def one_slot(monkeypatch, long_timeouts):
    monkeypatch.setattr(call_queue, "IN_FLIGHT_MAX", dict.fromkeys(IN_FLIGHT_MAX, 1))


@pytest.mark.usefixtures("one_slot", "no_attempt_timeouts")
def test_queued_rsa_key_creations_expire_unsent_and_block_no_other_call(servers):
    first = servers.partitions[0]

    def script(method, request, context):
        if method == "CreateKey" and request.key_id == "slow":
            first.hang(method, request, context)

    servers.script(script)
    with Pool(servers.connection, timeout_seconds=0.1) as pool, ThreadPoolExecutor(1) as threads:
        slow = threads.submit(pool.create_key, "slow", key_type="RSA", size_bits=4096)
        assert first.entered.wait(60)
        with pytest.raises(Overloaded, match="not sent"):
            pool.create_key("slow", key_type="RSA", size_bits=4096)
        pool.sign(*SIGN)
        pool.create_key("fast", key_type="oct", size_bits=256)
        first.release.set()
        slow.result()
    assert [request.key_id for request in first.requests("CreateKey")] == ["slow", "fast"]


@pytest.mark.usefixtures("one_slot")
def test_threads_pass_a_slot_on(servers):
    ready = threading.Barrier(20)

    def sign(_):
        ready.wait(60)
        return pool.sign(*SIGN)

    with Pool(servers.connection) as pool, ThreadPoolExecutor(20) as threads:
        assert list(threads.map(sign, range(20))) == [bytes(64)] * 20


@pytest.mark.usefixtures("one_slot")
def test_cancelling_frees_a_slot_and_closing_ends_the_queued_calls(servers):
    async def run():
        async with AsyncPool(servers.connection) as pool:
            tasks = [asyncio.create_task(pool.sign(*SIGN)) for _ in range(4)]
            assert await asyncio.to_thread(servers.partitions[0].entered.wait, 60)
            tasks[0].cancel()
            tasks[1].cancel()
            assert await asyncio.to_thread(servers.partitions[1].entered.wait, 60)
        return await asyncio.gather(*tasks[2:], return_exceptions=True)

    for partition in servers.partitions:
        partition.script = partition.hang
    in_flight, queued = asyncio.run(run())
    assert isinstance(in_flight, NoResponse | PoolClosed)
    assert isinstance(queued, PoolClosed)
    assert servers.count("Sign") == [1, 1, 0]
