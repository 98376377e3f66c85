"""Concurrent calls of one client on a simulated clock, while a key, a vault or the whole pool fails."""

from __future__ import annotations

import heapq
import itertools
import random
from collections import Counter
from functools import partial

import pytest

from hsm_pool import errors
from hsm_pool.client import calls
from hsm_pool.client.errors import CallIndefinite
from hsm_pool.client.transport.hedged_call import Balancer, HealthCheck, HedgedCall, Send

LATENCY = 0.002
NEVER = 1e9
HEALTHY = "vaults/shop/keys/healthy"
FAILURES = {
    "503": lambda: (LATENCY, errors.FaultInjected("why")),
    "429": lambda: (LATENCY, errors.Overloaded("why").retry_after(1)),
    "500": lambda: (LATENCY, errors.InternalError("why")),
    "timeout": lambda: (NEVER, None),
}
CALLS = {"read": calls.get_key, "write": calls.delete_key}


class Simulation:
    """``respond(name, partition)`` returns an attempt's latency, and its error or None."""

    def __init__(self, respond):
        self.respond = respond
        self.balancer = Balancer(3)
        self.now = 0.0
        self.attempts = Counter()
        self.calls = []
        self._events = []
        self._order = itertools.count()

    def after(self, seconds, action):
        heapq.heappush(self._events, (self.now + seconds, next(self._order), action))

    def run(self):
        while self._events:
            self.now, _, action = heapq.heappop(self._events)
            action()
        assert self.balancer.queues.is_idle


class SimulatedCall:
    def __init__(self, simulation, call):
        simulation.calls.append(self)
        self.name = call.request.name
        self.began = simulation.now
        self.seconds = None
        self.error = None
        self._simulation = simulation
        self._wait = 0
        self._hedged = HedgedCall(simulation.balancer, call, self.began + 6, partial(self._wake_after, 0))
        self._hedged.start(self.began)
        self._wake_after(0)

    def _wake_after(self, seconds):
        self._simulation.after(seconds + 1e-9, partial(self._continue, self._wait))

    def _continue(self, wait):
        if wait != self._wait or self.seconds is not None:
            return
        simulation = self._simulation
        try:
            while isinstance(step := self._hedged.next(simulation.now), HealthCheck):
                if simulation.respond(HEALTHY, step.index) == (LATENCY, None):
                    simulation.balancer.record_healthy(step.index)
        except errors.MHSMError as error:
            self._end(error)
            return
        self._wait += 1
        if not isinstance(step, Send):
            self._wake_after(step)
            return
        simulation.attempts[self.name] += 1
        seconds, error = simulation.respond(self.name, step.index)
        if seconds > step.seconds:
            error = CallIndefinite("late")
        simulation.after(min(seconds, step.seconds), partial(self._receive, step.index, error))
        if self._hedged.allows_parallel:
            self._wake_after(0)

    def _receive(self, index, error):
        if self.seconds is not None:
            return
        try:
            if error is None:
                self._hedged.record_response(index, self._simulation.now)
                self._end(None)
            else:
                self._hedged.record_failure(index, error, self._simulation.now)
                self._wake_after(0)
        except errors.MHSMError as final:
            self._end(final)

    def _end(self, error):
        self.error = error
        self.seconds = self._simulation.now - self.began
        self._hedged.close(self._simulation.now)


@pytest.fixture(autouse=True)
def seeded_jitter(monkeypatch):
    monkeypatch.setattr(random, "random", random.Random(1).random)


@pytest.mark.parametrize("kind", CALLS)
@pytest.mark.parametrize("failure", FAILURES)
@pytest.mark.parametrize("pattern", ["vaults/shop/keys/failing", "vaults/other/keys/k{}"])
def test_a_healthy_key_keeps_its_latency_and_its_failover(kind, failure, pattern):
    """A key or a vault fails 100 calls a second. After 8 s, partition 0 pauses too."""

    def respond(name, index):
        if index == 0 and simulation.now >= 8:
            return NEVER, None
        return (LATENCY, None) if name == HEALTHY else FAILURES[failure]()

    simulation = Simulation(respond)
    for number in range(1000):
        for name in (HEALTHY, pattern.format(number)):
            simulation.after(number / 100, partial(SimulatedCall, simulation, CALLS[kind](name)))
    simulation.run()
    healthy = [call for call in simulation.calls if call.name == HEALTHY]
    assert not any(call.error for call in healthy)
    assert max(call.seconds for call in healthy if call.began < 7.9) < 2 * LATENCY
    assert max(call.seconds for call in healthy) < 0.1
    assert max(call.seconds for call in simulation.calls) < 6.1
    # Each new name is tried at every partition, but the retries are limited.
    assert simulation.attempts.total() - simulation.attempts[HEALTHY] < (5000 if "{}" in pattern else 300)


@pytest.mark.parametrize("kind", CALLS)
@pytest.mark.parametrize("keys", [1, 2, 3, 5])
@pytest.mark.parametrize("spacing", [0, 0.01])
@pytest.mark.parametrize("order", ["in turn", "one after another"])
def test_slow_keys_leave_room_for_a_healthy_one(kind, keys, spacing, order):
    simulation = Simulation(lambda name, _: (LATENCY if name == HEALTHY else 1.5, None))
    for number in range(200):
        slow = number % keys if order == "in turn" else number * keys // 200
        call = CALLS[kind](f"vaults/shop/keys/slow{slow}")
        simulation.after(number * spacing, partial(SimulatedCall, simulation, call))
        simulation.after(number / 50, partial(SimulatedCall, simulation, CALLS[kind](HEALTHY)))
    simulation.run()
    healthy = [call for call in simulation.calls if call.name == HEALTHY]
    assert not any(call.error for call in healthy)
    # No call is taken back, so a third slow key can fill the vault until the first one's calls end.
    assert max(call.seconds for call in healthy) < (2 * LATENCY if keys < 3 else 2.2)


@pytest.mark.parametrize("seconds", [0.3, 0.7, 1.05])
@pytest.mark.parametrize("is_warm", [False, True])
@pytest.mark.parametrize("paused", [None, 0, 1, 2])
def test_a_burst_to_a_slow_key_completes_beside_a_paused_partition(paused, is_warm, seconds):
    def respond(name, index):
        if index == paused:
            return NEVER, None
        return LATENCY if name == HEALTHY else seconds, None

    simulation = Simulation(respond)
    for number in range(20 if is_warm else 0):
        simulation.after(number / 10, partial(SimulatedCall, simulation, calls.get_key(HEALTHY)))
    for _ in range(48):
        simulation.after(3, partial(SimulatedCall, simulation, calls.get_key("keys/slow")))
    simulation.run()
    assert not any(call.error for call in simulation.calls)


@pytest.mark.parametrize("kind", CALLS)
@pytest.mark.parametrize("names", [1, 30, 1000])
@pytest.mark.parametrize("error", [errors.NotFresh, errors.Overloaded])
def test_a_burst_completes_soon_after_an_outage(kind, names, error):
    simulation = Simulation(lambda *_: (LATENCY, error("why") if simulation.now < 2 else None))
    for number in range(1000):
        SimulatedCall(simulation, CALLS[kind](f"keys/k{number % names}"))
    simulation.run()
    assert not any(call.error for call in simulation.calls)
    assert max(call.seconds for call in simulation.calls) < (3.5 if error is errors.NotFresh else 5)
    assert simulation.attempts.total() < 4500
