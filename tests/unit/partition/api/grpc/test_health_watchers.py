"""Health watchers are bounded, and one that does not read delays no other principal (G8)."""

from __future__ import annotations

import queue
import threading

import pytest

from hsm_pool import limits
from hsm_pool.errors import Overloaded
from hsm_pool.partition.api.grpc.health_watchers import HealthWatchers, Watcher

SECONDS = 30


class Stream:
    """A call whose client reads, or blocks each send until the call is cancelled."""

    def __init__(self, watchers, principal, *, reads=True):
        self.received, self.cancelled, self._reads = queue.Queue(), threading.Event(), reads
        watchers.add(Watcher(principal, self, self._send, self.cancelled.set))

    def _send(self, healthy):
        if self._reads:
            self.received.put(healthy)
        else:
            self.cancelled.wait(2 * SECONDS)

    def add_callback(self, callback):
        self.leave = callback
        return True

    def cancel(self):
        self.cancelled.set()


@pytest.fixture
def make():
    created = []
    yield lambda *arguments: created.append(HealthWatchers(*arguments)) or created[-1]
    for watchers in created:
        watchers.close()


def test_watchers_are_bounded_in_total_and_for_each_principal(make):
    watchers = make(lambda: True, 3, 2)
    first = Stream(watchers, "a")
    Stream(watchers, "a")
    with pytest.raises(Overloaded):
        Stream(watchers, "a")
    Stream(watchers, "b")
    with pytest.raises(Overloaded):
        Stream(watchers, "c")
    first.leave()
    assert Stream(watchers, "c").received.get(timeout=SECONDS) is True


def test_a_principal_that_does_not_read_delays_no_other(make, monkeypatch):
    monkeypatch.setattr(limits, "HEALTH_SEND_SECONDS_MAX", 4 * SECONDS)
    healthy = threading.Event()
    watchers = make(healthy.is_set)
    for _ in range(100):
        Stream(watchers, "stuck", reads=False)
    other = Stream(watchers, "other")
    assert other.received.get(timeout=SECONDS) is False
    healthy.set()
    assert other.received.get(timeout=SECONDS) is True
    assert other.received.empty()


def test_a_watcher_that_does_not_read_is_cancelled(make, monkeypatch):
    monkeypatch.setattr(limits, "HEALTH_SEND_SECONDS_MAX", 0.02)
    assert Stream(make(lambda: True), "stuck", reads=False).cancelled.wait(SECONDS)
