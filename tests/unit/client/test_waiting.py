"""Polling until a deadline, on a fake clock."""

import pytest

from hsm_pool.client import waiting


class Clock:
    now = 0.0

    def monotonic(self):
        return self.now

    def sleep(self, seconds):
        assert seconds >= 0
        self.now += seconds


@pytest.fixture
def clock(monkeypatch):
    clock = Clock()
    monkeypatch.setattr(waiting, "real_clock", clock)
    monkeypatch.setattr(waiting, "time", clock)
    return clock


def test_the_last_interval_ends_at_the_deadline(clock):
    observed = [(clock.now, is_last) for is_last in waiting.attempts(5, 2)]
    assert observed == [(0, False), (2, False), (4, False), (5, True)]


@pytest.mark.parametrize("seconds", [0, -1])
def test_an_expired_deadline_allows_one_attempt(clock, seconds):
    assert list(waiting.attempts(seconds)) == [True]
    assert clock.now == 0


def test_an_attempt_that_outlasts_the_deadline_is_followed_by_one_more(clock):
    attempts = waiting.attempts(5)
    assert next(attempts) is False
    clock.sleep(60)
    assert list(attempts) == [True]
    assert clock.now == 60


def test_wait_until_returns_the_first_true_result(clock):
    results = iter([None, "first", "second"])
    assert waiting.wait_until(lambda: next(results), 5, 2) == "first"
    assert clock.now == 2


def test_wait_until_returns_the_last_result_after_a_timeout(clock):
    assert waiting.wait_until(list, 5, 2) == []
    assert clock.now == 5
