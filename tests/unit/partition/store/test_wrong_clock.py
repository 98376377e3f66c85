"""G2: one wrong clock changes no response, whatever else happens to the partitions."""

from __future__ import annotations

import itertools
import math
import threading
from contextlib import suppress
from types import SimpleNamespace

import pytest

from hsm_pool import limits
from hsm_pool.errors import NotFresh
from hsm_pool.partition.deadline import Deadline, WouldBlock
from tests.support.renewing_replicas import Store, frozen_boot_clock

ALL = (0, 1, 2)
SKEWS = (-7200, -10, 10, 7200)
TOLERANCE_MS = 1000 * (limits.CLOCK_SKEW_SECONDS_MAX + limits.RENEWAL_SECONDS)


class Clocks(Store):
    def __init__(self, monkeypatch):
        self.now = frozen_boot_clock(monkeypatch)
        monkeypatch.setattr("hsm_pool.partition.store.clock._CONFIRMATION_SECONDS", 0)
        super().__init__()
        self.renew_all()

    def run(self, order, rounds=8):
        """Let these partitions renew. After each renewal, each must know the right time, or fail."""
        for _ in range(rounds):
            self.now[0] += limits.RENEWAL_SECONDS
            for index in order:
                self.commit(self.renewal(index, self.skews[index]), to=order)
                for observer in order:
                    with suppress(NotFresh):
                        self.assert_right(observer)

    def reboot(self, index):
        """Restart a partition whose boot clock has another offset than before."""
        self.now[0] -= 60
        self.wall_seconds += 60
        self.partitions[index] = self.started(index)
        self.now[0] += 60
        self.wall_seconds -= 60

    def assert_right(self, index):
        clock = self.partitions[index].clock
        assert clock.object_time_ms() == pytest.approx(self.time_ms(), abs=TOLERANCE_MS)
        assert clock.timestamp_ms() == pytest.approx(self.time_ms(), abs=TOLERANCE_MS)

    def serving(self):
        return [index for index in ALL if self.partitions[index].lease.remaining()]


@pytest.fixture
def pool(monkeypatch):
    return Clocks(monkeypatch)


@pytest.mark.parametrize("skew", SKEWS)
@pytest.mark.parametrize("restarted", [(), (0,), (2,), ALL])
def test_a_wrong_clock_is_not_adopted_after_a_gap(monkeypatch, skew, restarted):
    orders = [order for size in (1, 2, 3) for order in itertools.permutations(ALL, size)]
    for order, rounds_before_gap in itertools.product(orders, (0, 2)):
        pool = Clocks(monkeypatch)
        pool.skews[2] = skew
        pool.run(ALL, rounds_before_gap)
        pool.now[0] += 60
        for index in restarted:
            pool.partitions[index] = pool.started(index)
        pool.run(order)
        pool.skews[2] = 0
        pool.run(ALL, 2)
        assert pool.serving() == [0, 1, 2]
        for index in ALL:
            pool.assert_right(index)


@pytest.mark.parametrize("skew", SKEWS)
def test_of_two_partitions_the_one_whose_clock_did_not_jump_serves(pool, skew):
    pool.skews[2] = skew
    pool.run((0, 2))
    assert pool.serving() == [0]
    pool.assert_right(0)
    assert pool.partitions[0].clock.agreed_time_ms() == pytest.approx(pool.time_ms(), abs=TOLERANCE_MS)
    pool.partitions[0].clock.check_undisputed()
    with pytest.raises(NotFresh):
        pool.partitions[2].clock.check_undisputed()


@pytest.mark.parametrize("restarts", [1, 3])
def test_a_confirmation_outlasts_a_restart_of_the_process(pool, restarts):
    for _ in range(restarts):
        pool.now[0] += 60
        pool.partitions[0] = pool.started(0)
        pool.run((0,), 1)
        pool.assert_right(0)


def test_after_a_reboot_a_partition_judges_no_date_until_a_peer_agrees(pool):
    pool.skews[2] = 7200
    pool.reboot(0)
    clock = pool.partitions[0].clock
    pool.run((0,))
    assert pool.serving() == [0]
    assert clock.timestamp_ms() == pool.time_ms()
    with pytest.raises(NotFresh):
        clock.object_time_ms()
    pool.run((0, 2))
    with pytest.raises(NotFresh):
        clock.timestamp_ms()
    pool.run(ALL, 1)
    pool.assert_right(0)


def test_a_call_waits_for_the_first_confirmation_on_a_worker_thread(pool, monkeypatch):
    monkeypatch.setattr("hsm_pool.partition.store.clock._CONFIRMATION_SECONDS", 120)
    pool.reboot(0)
    clock = pool.partitions[0].clock
    with pytest.raises(WouldBlock):
        clock.object_time_ms(Deadline(math.inf, inline=True))
    peer = threading.Thread(target=pool.renew_all)
    slot = SimpleNamespace(pause=peer.start, resume=peer.join)
    assert clock.object_time_ms(Deadline(math.inf, slot)) == pool.time_ms()


def test_a_delayed_renewal_does_not_confirm_a_slow_clock(pool):
    delayed = pool.renewal(0)
    pool.now[0] += 10
    pool.skews[2] = -10
    pool.commit(delayed)
    pool.run((2,))
    pool.assert_right(2)


@pytest.mark.parametrize("drift", [-10, -1.5, 1.5, 10])
def test_a_clock_that_drifted_with_the_boot_clock_is_no_longer_trusted(pool, drift):
    pool.wall_seconds -= drift
    pool.skews[2] = drift
    for _ in range(6):
        pool.now[0] += limits.RENEWAL_SECONDS
        pool.renew_all(1, clocks=(0, 0, drift))
    pool.now[0] += 60
    pool.commit(pool.renewal(2, drift), to=(2,))
    with pytest.raises(NotFresh):
        pool.partitions[2].clock.object_time_ms()


@pytest.mark.parametrize("seconds_between_deliveries", [0, 0.05, 0.1, 1.5])
@pytest.mark.parametrize("seconds_alone", [0.5, 2, 60])
@pytest.mark.parametrize("rounds_missed", [1, 4, 40])
def test_a_pause_cancels_no_confirmation(pool, rounds_missed, seconds_alone, seconds_between_deliveries):
    """Partition 2 is paused, then the others. It resumes, and receives the renewals that it has missed."""
    missed = []
    for _ in range(rounds_missed):
        pool.now[0] += limits.RENEWAL_SECONDS
        missed += [pool.renewal(0), pool.renewal(1)]
    pool.now[0] += seconds_alone
    for renewal in missed:
        pool.now[0] += seconds_between_deliveries
        pool.commit(renewal, to=(2,))
        pool.commit(pool.renewal(2), to=(2,))
    pool.run((2,))
    pool.assert_right(2)
    assert pool.partitions[2].lease.remaining()


@pytest.mark.parametrize("step", SKEWS)
def test_the_pool_follows_when_all_clocks_are_set(pool, step):
    before = pool.time_ms()
    pool.wall_seconds += step
    for _ in range(8):
        pool.now[0] += limits.RENEWAL_SECONDS
        pool.renew_all(1)
    assert pool.serving() == [0, 1, 2]
    for partition in pool.partitions:
        assert partition.clock.object_time_ms() == pytest.approx(
            max(before, pool.time_ms()), abs=TOLERANCE_MS
        )
