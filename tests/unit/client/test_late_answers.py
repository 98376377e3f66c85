"""Hedging in both clients when a partition is slow to respond: paused, cut off, or just slow.

No time is measured. An attempt may last longer here than the whole call, so a call that stays with one
unresponsive partition fails. Only a method's first response can count as late; later ones have a minute.
"""

from __future__ import annotations

import random
import threading
import time
from collections.abc import Callable
from typing import Any

import grpc
import pytest

from hsm_pool import errors
from hsm_pool.client import calls
from hsm_pool.client.errors import CallIndefinite
from hsm_pool.client.transport import hedging
from hsm_pool.client.transport.hedged_call import Balancer, HealthCheck, HedgedCall, Send
from hsm_pool.client.transport.hedging import (
    DELAY_SECONDS_MIN,
    HEDGED_FRACTION,
    INITIAL_DELAY_SECONDS,
    HedgingPolicy,
)
from hsm_pool.client.transport.retry import UNHEALTHY_SECONDS
from tests.unit.client.protocol_server import (
    Partition,
    Script,
    Servers,
    create_error,
    fail_with,
    refuse,
    respond,
)

pytestmark = pytest.mark.slow

SIGN = ("k", "ES256", bytes(32))
AES = {"key_type": "oct", "size_bits": 256}
CALL_SECONDS = 60.0
Open = Callable[..., Callable[..., Any]]


@pytest.fixture(autouse=True)
def long_attempt_timeouts(request: pytest.FixtureRequest, monkeypatch: pytest.MonkeyPatch) -> None:
    for kind in ("read", "crypto", "mutation"):
        monkeypatch.setitem(calls.ATTEMPT_SECONDS, kind, 600.0)
    if "servers" in request.fixturenames:
        monkeypatch.setattr(hedging, "DELAY_SECONDS_MIN", 60.0)


def after(others: threading.Event, then: Script) -> Script:
    """Return a script that blocks a call until an event is set."""

    def script(method: str, request: Any, context: grpc.ServicerContext) -> Any:
        if method != "Check":
            assert others.wait(CALL_SECONDS)
        return then(method, request, context)

    return script


def noting(event: threading.Event, then: Script) -> Script:
    """Return a script that sets an event when a call arrives."""

    def script(method: str, request: Any, context: grpc.ServicerContext) -> Any:
        if method != "Check":
            event.set()
        return then(method, request, context)

    return script


def silent(partition: Partition) -> Script:
    """Return a script that responds only to status requests, and fails the health check."""

    def script(method: str, request: Any, context: grpc.ServicerContext) -> None:
        if method == "Check":
            context.abort(grpc.StatusCode.UNAVAILABLE, "not well")
        if method != "GetPartitionStatus":
            partition.hang(method, request, context)

    return script


@pytest.fixture
def open_connected(open_client: Open) -> Open:
    """Open already connected clients; otherwise a call may be cancelled before it is sent."""

    def open_(**options: Any) -> Callable[..., Any]:
        call = open_client(**options)
        for index in range(3):
            call("partition_status", index)
        return call

    return open_


def test_read_only_calls_fail_over_from_an_unresponsive_partition(
    servers: Servers, open_connected: Open, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Attempts are counted in the client, because one that times out may never reach the server's handler."""
    next_step, attempts = HedgedCall.next, list[int]()

    def record_attempt(hedged_call: HedgedCall, now: float) -> Send | HealthCheck | float:
        step = next_step(hedged_call, now)
        if isinstance(step, Send):
            attempts.append(step.index)
        return step

    monkeypatch.setattr(HedgedCall, "next", record_attempt)
    monkeypatch.setattr(hedging, "INITIAL_DELAY_SECONDS", 0.1)
    for partition in servers.partitions[:2]:
        partition.script = silent(partition)
    for method, arguments in (("sign", SIGN), ("get_key", ("keys/k",))):
        call = open_connected(timeout_seconds=CALL_SECONDS)
        attempts.clear()
        for _ in range(6):
            call(method, *arguments)
        assert attempts == [0, 1] + [2] * 6, "unresponsive partitions are tried last"
    assert servers.count("Sign")[2] == servers.count("GetKey")[2] == 6


def test_a_hedged_mutation_uses_the_same_request_id(servers: Servers, open_connected: Open) -> None:
    """G1: both partitions may execute it, so both must recognize it as one mutation."""
    call = open_connected(timeout_seconds=CALL_SECONDS)
    servers.partitions[0].script = silent(servers.partitions[0])
    servers.partitions[1].script = after(servers.partitions[0].entered, respond)
    for number in range(3):
        call("create_key", f"k{number}", **AES)
    assert servers.count("CreateKey") == [1, 3, 0]
    requests = [partition.requests("CreateKey")[0] for partition in servers.partitions[:2]]
    assert requests[0] == requests[1]


def test_a_rejection_is_indefinite_while_another_attempt_is_in_flight(
    servers: Servers, open_client: Open, monkeypatch: pytest.MonkeyPatch
) -> None:
    """G8: the unresponsive partition may still execute what the other one rejected."""
    monkeypatch.setitem(calls.ATTEMPT_SECONDS, "mutation", 2.0)
    servers.script(refuse(errors.KeyExists))
    servers.partitions[0].script = servers.partitions[0].hang
    with pytest.raises(CallIndefinite) as raised:
        open_client(timeout_seconds=CALL_SECONDS)("create_key", "k", **AES)
    (sent,) = {request.request_id for one in servers.partitions for request in one.requests("CreateKey")}
    assert raised.value.metadata["request_id"] == sent


@pytest.mark.parametrize("first", ["refuses", "does it"])
def test_the_slow_first_attempt_decides_a_hedged_mutation(
    servers: Servers, open_client: Open, first: str
) -> None:
    refused = threading.Event()
    reject = refuse(errors.KeyExists)
    servers.partitions[1].script = noting(refused, reject)
    servers.partitions[0].script = after(refused, reject if first == "refuses" else lambda *_: None)
    call = open_client(timeout_seconds=CALL_SECONDS)
    if first == "refuses":
        with pytest.raises(errors.KeyExists):
            call("create_key", "k", **AES)
    else:
        assert call("create_key", "k", **AES).name.startswith("keys/k/")
    assert servers.count("CreateKey") == [1, 1, 0]


@pytest.mark.usefixtures("long_timeouts")
def test_an_unimplemented_method_is_retried_on_the_next_partition(
    servers: Servers, open_client: Open
) -> None:
    """During a rolling upgrade, one partition may have a method that another lacks."""
    servers.partitions[0].script = fail_with(grpc.StatusCode.UNIMPLEMENTED)
    open_client()("sign", *SIGN)
    assert servers.count("Sign") == [1, 1, 0]


def test_a_pinned_client_does_not_hedge(
    servers: Servers, open_client: Open, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(hedging, "INITIAL_DELAY_SECONDS", 0.02)
    servers.script(lambda *_: time.sleep(0.2))
    pinned = open_client(partition=1, timeout_seconds=CALL_SECONDS)
    pinned("sign", *SIGN)
    pinned("create_key", "k", **AES)
    assert (servers.count("Sign"), servers.count("CreateKey")) == ([0, 1, 0], [0, 1, 0])


class Simulated:
    """Sequential calls of one client, on a simulated clock."""

    def __init__(self, partitions: int = 3) -> None:
        self.balancer = Balancer(partitions)
        self.now = 0.0
        self.attempts = 0

    def call(self, call: calls.Call[Any], respond: Callable[[int], float | errors.MHSMError]) -> None:
        """Make a call; ``respond`` returns a partition's latency or its immediate error."""
        hedged_call = HedgedCall(self.balancer, call, self.now + 20, lambda: None)
        try:
            hedged_call.start(self.now)
            self._fail_over(hedged_call, respond)
        finally:
            hedged_call.close(self.now)

    def _fail_over(self, hedged_call: HedgedCall, respond: Callable[[int], float | errors.MHSMError]) -> None:
        in_flight: dict[int, float] = {}
        while True:
            step = hedged_call.next(self.now)
            if isinstance(step, HealthCheck):
                continue
            if isinstance(step, Send):
                self.attempts += 1
                outcome = respond(step.index)
                if isinstance(outcome, errors.MHSMError):
                    hedged_call.record_failure(step.index, outcome, self.now)
                elif hedged_call.allows_parallel:
                    in_flight[step.index] = self.now + outcome
                elif outcome > step.seconds:
                    self.now += step.seconds
                    hedged_call.record_failure(step.index, CallIndefinite("late"), self.now)
                else:
                    self.now += outcome
                    hedged_call.record_response(step.index, self.now)
                    return
                continue
            ended = [index for index, at in in_flight.items() if at <= self.now + step]
            if ended:
                index = min(ended, key=in_flight.__getitem__)
                self.now = max(self.now, in_flight[index])
                hedged_call.record_response(index, self.now)
                return
            self.now += step


def sign() -> calls.Call[Any]:
    return calls.sign_batch("k", "ES256", [bytes(32)])


def create() -> calls.Call[Any]:
    return calls.create_key("k", **AES)


@pytest.mark.parametrize("make_call", [sign, create])
@pytest.mark.parametrize("seed", range(5))
def test_a_healthy_pool_gets_few_hedged_calls(make_call: Callable[[], calls.Call[Any]], seed: int) -> None:
    """Most responses take 5 ms and one in ten much longer; later all take ten times as long."""
    chosen = random.Random(seed)
    client = Simulated()
    count = 2000
    for number in range(count):
        slower = 10 if number > count / 2 else 1
        client.call(make_call(), lambda _, by=slower: by * chosen.choice([0.005] * 9 + [0.3]))
    assert client.attempts - count == client.balancer.counts.late
    assert client.attempts - count <= HEDGED_FRACTION * count + 10


def test_an_overloaded_pool_gets_no_hedged_calls() -> None:
    """OVERLOADED is a timely response, so it does not trigger hedging."""
    client = Simulated()
    client.balancer.hedging.record_response("CreateKey", 0.01)
    for _ in range(20):
        with pytest.raises(errors.Overloaded):
            client.call(create(), lambda _: errors.Overloaded("too many").retry_after(1.0))
    assert client.balancer.counts.late == 0


def test_the_hedging_delay_follows_observed_latency() -> None:
    hedging = HedgingPolicy()
    assert hedging.seconds("Sign") == INITIAL_DELAY_SECONDS
    for _ in range(50):
        hedging.record_response("Sign", 0.002)
    assert hedging.seconds("Sign") == DELAY_SECONDS_MIN
    hedging.record_response("Sign", 3.0)
    assert hedging.seconds("Sign") < 10 * DELAY_SECONDS_MIN, "one outlier says little"
    for _ in range(50):
        hedging.record_response("Sign", 0.4)
    assert 0.4 < hedging.seconds("Sign") < 4
    assert hedging.seconds("CreateKey") == INITIAL_DELAY_SECONDS


def test_an_unavailable_partition_is_skipped_until_it_is_healthy() -> None:
    client = Simulated()
    sick = create_error(errors.NotFresh)
    called: list[int] = []

    def respond(index: int) -> float | errors.MHSMError:
        called.append(index)
        return sick if index == 0 else 0.01

    while client.now < 5 * UNHEALTHY_SECONDS:
        client.call(sign(), respond)
    assert called.count(0) == 1
    client.balancer.record_healthy(0)
    client.call(sign(), respond)
    client.call(sign(), respond)
    client.call(sign(), respond)
    assert called.count(0) == 2
