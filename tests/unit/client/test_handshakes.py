"""A new client connects over a slow link, and does not wait long for a paused partition."""

from __future__ import annotations

import asyncio
import time
from contextlib import ExitStack
from unittest.mock import patch

import grpc
import pytest

from hsm_pool.client import real_clock
from hsm_pool.client.aio import AsyncPool
from hsm_pool.client.errors import PoolUnreachable
from hsm_pool.client.transport import channels, handshakes
from hsm_pool.client.transport.call_queue import CallQueue
from hsm_pool.errors import KeyNotFound
from tests.selection import full_only
from tests.support.slow_link import dropped_packets, paused_server, slow_link
from tests.unit.client.protocol_server import refuse

IDLE, CONNECTING, READY, FAILED, _ = grpc.ChannelConnectivity
OPTIONS = channels.OPTIONS
LIMITS = {name: getattr(handshakes, name) for name in ("_LAG_SECONDS_MAX", "_SLOW_SECONDS")}
CALLS = {
    "read": ({}, ["get_key", "one"]),
    "write": ({}, ["purge_deleted_key", "one"]),
    "one partition": ({}, ["partition_status", 1]),
    "pinned": ({"partition": 1}, ["get_key", "one"]),
}


@pytest.fixture
def product_limits(servers, monkeypatch):
    """Undo the longer limits of the ``servers`` fixture."""
    monkeypatch.setattr(channels, "OPTIONS", OPTIONS)
    for name, seconds in LIMITS.items():
        monkeypatch.setattr(handshakes, name, seconds)


def behind_slow_links(servers, latency, stack):
    entries = servers.connection.partitions
    return servers.at(
        {each.index: stack.enter_context(slow_link(each.endpoint, latency)) for each in entries}
    )


@pytest.mark.slow
@pytest.mark.sampled("latency", "kind")
@pytest.mark.parametrize("latency", [0.6, full_only(1.5)])
@pytest.mark.parametrize("kind", ["read", *map(full_only, list(CALLS)[1:])])
def test_a_new_client_connects_over_a_slow_link(servers, product_limits, open_client, kind, latency):
    options, call = CALLS[kind]
    with ExitStack() as stack:
        open_client(behind_slow_links(servers, latency, stack), timeout_seconds=60, **options)(*call)
    assert any(partition.calls for partition in servers.partitions)


@pytest.mark.slow
def test_the_burst_of_a_new_client_waits_for_a_slow_handshake(servers, product_limits):
    """Calls that failed at every partition would make the others wait for the retry budget."""

    async def burst(connection):
        async with AsyncPool(connection, timeout_seconds=60) as pool:
            calls = asyncio.gather(*(pool.get_key("one") for _ in range(20)))
            with patch.object(CallQueue, "back_off", side_effect=AssertionError("a round has failed")):
                await calls

    with ExitStack() as stack:
        asyncio.run(burst(behind_slow_links(servers, 1.3, stack)))


@pytest.mark.slow
def test_a_paused_partition_does_not_hide_the_result_of_a_write(servers, product_limits, open_client):
    """An attempt that waited inside gRPC would end with an unknown outcome, and so would the call."""
    servers.script(refuse(KeyNotFound))
    with paused_server() as endpoint, pytest.raises(KeyNotFound):
        open_client(servers.at({0: endpoint}), timeout_seconds=60)("purge_deleted_key", "one")


@pytest.mark.slow
def test_a_call_for_a_paused_partition_fails_long_before_its_timeout(servers, product_limits, open_client):
    start = time.monotonic()
    with paused_server() as endpoint, pytest.raises(PoolUnreachable):
        open_client(servers.at({0: endpoint}), timeout_seconds=60)("partition_status", 0)
    assert time.monotonic() - start < 15  # gRPC itself gives up after 20 s


@pytest.mark.slow
def test_dropped_packets_end_a_connection_attempt_early(servers, product_limits, open_client):
    """During a long attempt, TCP's backoff would delay the reconnection after the link has recovered."""
    start = time.monotonic()
    with dropped_packets() as endpoint, pytest.raises(PoolUnreachable):
        open_client(servers.at({0: endpoint}), partition=0, timeout_seconds=60)("get_key", "one")
    assert time.monotonic() - start < 15


def test_a_write_that_never_got_a_connection_fails_definitely(servers, open_client):
    with paused_server() as endpoint, pytest.raises(PoolUnreachable):
        open_client(servers.at({0: endpoint}), partition=0, timeout_seconds=0.1)("purge_deleted_key", "one")


class Timeline:
    """Three channels that finish their handshakes at given times, on a simulated clock."""

    def __init__(self, monkeypatch, ends, alternatives=range(3)):
        self.now = 0.0
        self.ends = ends
        self.asked = set()
        self.handshakes = handshakes.Handshakes(self.state, alternatives)
        monkeypatch.setattr(real_clock, "monotonic", lambda: self.now)

    def state(self, index):
        seconds, result = self.ends[index]
        if index not in self.asked:
            self.asked.add(index)
            return IDLE
        return result if self.now >= seconds else CONNECTING

    def wait(self):
        """Return whether a call to partition 0 is sent, and when its wait ends."""
        deadline = self.now + 10
        try:
            while pause := self.handshakes.pause(0, deadline):
                self.now += pause
        except PoolUnreachable:
            return False, pytest.approx(self.now, abs=0.1)
        return True, pytest.approx(self.now, abs=0.1)

    def wait_for_any(self):
        """Return when a call can make its first attempt, and the partitions that it should try last."""
        slow = []
        while pause := self.handshakes.pause_for_any(10, slow.append):
            self.now += pause
        return pytest.approx(self.now, abs=0.1), slow


NEVER = (99, READY)


@pytest.mark.parametrize(
    ("ends", "expected"),
    [
        ([(0, FAILED), NEVER, NEVER], (True, 0)),
        ([NEVER, (0, FAILED), (0, READY)], (False, 1)),
        ([(3.5, READY), (3, READY), (3, READY)], (True, 3.5)),
        ([NEVER, (3, READY), (3, READY)], (False, 3.75)),
        ([NEVER, (0, FAILED), NEVER], (False, 10)),
    ],
    ids=["refused", "paused", "slow link", "paused behind a slow link", "no alternative"],
)
def test_a_call_waits_until_the_partition_lags_behind_another(monkeypatch, ends, expected):
    assert Timeline(monkeypatch, ends).wait() == expected


@pytest.mark.parametrize(
    ("ends", "expected"),
    [
        ([(0, FAILED)] * 3, (0, [])),
        ([(0, FAILED), (0, READY), (0.1, READY)], (0, [])),
        ([NEVER, (0, READY), (0, READY)], (0.25, [0])),
        ([(3, READY), (3.3, READY), (3.3, READY)], (3, [1, 2])),
        ([(0, FAILED), NEVER, (3, READY)], (3, [1])),
    ],
    ids=["all refused", "one refused", "paused", "slow link", "faults behind a slow link"],
)
def test_the_first_attempt_waits_for_any_connection(monkeypatch, ends, expected):
    assert Timeline(monkeypatch, ends).wait_for_any() == expected


def test_the_wait_for_any_connection_ends_at_the_deadline(monkeypatch):
    timeline = Timeline(monkeypatch, [NEVER, (0, FAILED), NEVER])
    with pytest.raises(PoolUnreachable):
        timeline.wait_for_any()
    assert timeline.now == pytest.approx(10)


def test_a_lost_connection_does_not_delay_a_call_while_another_is_open(monkeypatch):
    timeline = Timeline(monkeypatch, [(0, READY)] * 3)
    timeline.wait_for_any()
    timeline.asked = {1, 2}
    timeline.ends = [NEVER, (0, READY), (0, READY)]
    before = timeline.now
    timeline.wait_for_any()
    assert timeline.now == before


def test_a_fast_handshake_opens_no_other_connection(monkeypatch):
    timeline = Timeline(monkeypatch, [(0.1, READY)] * 3)
    timeline.wait_for_any()
    timeline.wait()
    assert timeline.asked == {0}


def test_a_pinned_client_waits_for_its_partition(monkeypatch):
    assert Timeline(monkeypatch, [(5, READY), (0, READY), (0, READY)], ()).wait() == (True, 5)


def test_only_the_first_call_waits_for_each_stalled_handshake(monkeypatch):
    timeline = Timeline(monkeypatch, [NEVER, (0, READY), (0, READY)])
    assert timeline.wait() == (False, 1)
    assert timeline.wait() == (False, 1)
    timeline.asked.remove(0)  # the channel is idle again
    assert timeline.wait() == (False, 2)


def test_the_state_is_read_through_an_interceptor():
    """This fails if grpcio renames the private attributes that the client reads."""

    class Interceptor(grpc.UnaryUnaryClientInterceptor):
        def intercept_unary_unary(self, continuation, details, request):
            return continuation(details, request)

    with (
        paused_server() as endpoint,
        grpc.insecure_channel(endpoint, channels.options_for(endpoint)) as plain,
    ):
        waiting = handshakes.for_channels([grpc.intercept_channel(plain, Interceptor())])
        with pytest.raises(PoolUnreachable):
            waiting.wait(0, 0.01)
