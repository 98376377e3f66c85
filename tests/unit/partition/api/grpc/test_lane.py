"""Short calls share few threads, and no call that waits can hold up the others."""

from __future__ import annotations

import itertools
import queue
import threading
from contextlib import ExitStack, closing

import pytest

from hsm_pool.common.process.threads import WorkerPool
from hsm_pool.partition.api.grpc.lane import THREADS, WAITING_MAX, Lane

SECONDS = 60
NEVER = 3_600


@pytest.fixture
def release():
    return threading.Event()


@pytest.fixture
def new_lane(release):
    with ExitStack() as stack:
        workers = stack.enter_context(WorkerPool(256, "test"))
        stack.callback(release.set)
        yield lambda **limits: stack.enter_context(closing(Lane(workers.execute, **limits)))


def test_calls_that_do_not_wait_share_the_threads_of_the_lane(new_lane, release):
    lane, threads = new_lane(stall_seconds=NEVER), queue.SimpleQueue()
    for _ in range(50):
        lane.add(lambda: threads.put(release.wait(SECONDS) and threading.get_ident()))
    release.set()
    assert len({threads.get(timeout=SECONDS) for _ in range(50)}) <= THREADS


@pytest.mark.parametrize("waiting", [1, THREADS, 50])
@pytest.mark.parametrize("is_announced", [True, False])
def test_calls_that_wait_hold_up_no_other_call(new_lane, release, waiting, is_announced):
    lane = new_lane(stall_seconds=NEVER) if is_announced else new_lane(wait_seconds_max=NEVER)

    def wait():
        if is_announced:
            lane.leave()
        release.wait()

    for _ in range(3):  # the lane still works after calls have left it
        passed = threading.Event()
        for _ in range(waiting):
            lane.add(wait)
        lane.add(passed.set)
        assert passed.wait(SECONDS)


def test_a_call_gets_its_own_thread_if_the_lane_advances_too_slowly(new_lane, release):
    """The clock stands still for the lane's progress, so only the call's age can start it."""
    lane, passed = new_lane(), threading.Event()
    for _ in range(THREADS):
        lane.add(release.wait)
    lane._advanced_at = float("inf")
    lane.add(passed.set)
    assert passed.wait(SECONDS)


def test_the_oldest_call_gets_its_own_thread_if_the_lane_is_full(new_lane, release):
    lane, passed = new_lane(stall_seconds=NEVER), threading.Event()
    for task in (*[release.wait] * THREADS, passed.set, *[int] * WAITING_MAX):
        lane.add(task)
    assert passed.wait(SECONDS)
    assert len(lane.waiting) == WAITING_MAX


def test_every_call_runs_exactly_once(new_lane):
    lane, ran = new_lane(stall_seconds=0.0001, wait_seconds_max=0.001), queue.SimpleQueue()

    def run(number, leaves):
        if leaves and lane.has_current_thread():
            lane.leave()
        ran.put(number)

    for number, leaves in zip(range(3_000), itertools.cycle([False, False, True])):
        lane.add(lambda number=number, leaves=leaves: run(number, leaves))
    assert sorted(ran.get(timeout=SECONDS) for _ in range(3_000)) == list(range(3_000))
    assert ran.empty()


def test_closing_starts_the_waiting_calls(new_lane, release):
    lane, passed = new_lane(stall_seconds=NEVER), threading.Event()
    for task in (*[release.wait] * THREADS, passed.set):
        lane.add(task)
    lane.close()
    assert passed.wait(SECONDS)
