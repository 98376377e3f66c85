"""An RSA key whose generation takes longer than its caller waits."""

from __future__ import annotations

import itertools
import threading
from concurrent.futures import ThreadPoolExecutor

import pytest

from hsm_pool.errors import Overloaded, RequestLost
from hsm_pool.partition.core.model import Curve, KeyType
from hsm_pool.partition.crypto import key_generation
from hsm_pool.partition.deadline import Deadline
from tests.support.running_pool import until


class Slow:
    """A generator whose keys are numbered, and are finished only after ``finish`` is set."""

    def __init__(self):
        self.generator = key_generation.KeyGenerator()
        self.started = []
        self.finish = threading.Event()
        self._numbers = itertools.count()

    def generate(self, _type, _curve, size_bits, exponent):
        key = size_bits, exponent, next(self._numbers)
        self.started.append(key)
        assert self.finish.wait(60)
        return key

    def ask(self, size_bits=4096, exponent=0, seconds=60.0):
        return self.generator.generate(
            KeyType.RSA, Curve.NONE, size_bits, deadline=Deadline.after(seconds), public_exponent=exponent
        )

    def time_out(self):
        with pytest.raises(Overloaded):
            self.ask(seconds=0.01)
        return self.started


@pytest.fixture
def slow(monkeypatch):
    slow = Slow()
    monkeypatch.setattr(key_generation, "generate", slow.generate)
    until(slow.time_out, 60, "a generation that outlasts its caller")
    yield slow
    slow.finish.set()
    slow.generator.close()


def test_retries_wait_for_the_first_generation(slow):
    for _ in range(5):
        slow.time_out()
    slow.finish.set()
    assert [slow.ask()] == slow.started == [(4096, 65537, 0)]


def test_the_key_of_a_caller_who_has_left_goes_to_the_next(slow):
    left = Deadline.after(60)._replace(is_caller_waiting=lambda: False)
    with pytest.raises(RequestLost):
        slow.generator.generate(KeyType.RSA, Curve.NONE, 4096, deadline=left)
    slow.finish.set()
    assert [slow.ask()] == slow.started


def test_only_one_caller_gets_an_unclaimed_key(slow):
    with ThreadPoolExecutor(8) as threads:
        asked = [threads.submit(slow.ask) for _ in range(8)]
        slow.finish.set()
        assert sorted(each.result()[2] for each in asked) == list(range(8))


@pytest.mark.parametrize(("size_bits", "exponent"), list(itertools.product((2048, 4096), (3, 65537))))
def test_an_unclaimed_key_serves_only_its_own_size_and_exponent(slow, size_bits, exponent):
    slow.finish.set()
    is_same = (size_bits, exponent) == (4096, 65537)
    assert slow.ask(size_bits, exponent) == (size_bits, exponent, 0 if is_same else 1)
