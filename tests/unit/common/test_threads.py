"""Servers keep working when a thread cannot start, and return their threads after a burst."""

from __future__ import annotations

import threading

import pytest

from hsm_pool.common.process.threads import NO_THREAD, WorkerPool
from hsm_pool.errors import FirmwareUnavailable
from hsm_pool.partition.firmware.bounded_reads import BoundedReads
from tests.support.running_pool import until
from tests.support.thread_limit import no_new_threads

SECONDS = 60


def occupy(pool, count, release):
    """Submit tasks that wait for an event, and then return their thread."""
    return [pool.submit(lambda: release.wait(SECONDS) and threading.current_thread()) for _ in range(count)]


def await_survivors(tasks, count):
    threads = {task.result(SECONDS) for task in tasks}
    until(lambda: sum(thread.is_alive() for thread in threads) == count, SECONDS, f"{count} threads")


@pytest.mark.parametrize("reserved", [1, 2])
def test_tasks_without_a_thread_wait_for_the_reserved_ones(reserved):
    release = threading.Event()
    with WorkerPool(8, "test", reserved) as pool, no_new_threads("test"):
        tasks = occupy(pool, 5, release)
        assert not pool.prepare_thread()
        release.set()
        await_survivors(tasks, reserved)


def test_a_failed_start_frees_half_of_the_threads():
    release = threading.Event()
    with WorkerPool(16, "test") as pool:
        tasks = occupy(pool, 8, release)
        with no_new_threads("test"):
            assert not pool.prepare_thread()
        assert not pool.prepare_thread()
        release.set()
        await_survivors(tasks, 4)


def test_the_pool_grows_again_and_its_idle_threads_exit():
    release = threading.Event()
    with WorkerPool(4, "test", idle_seconds=0.01) as pool:
        tasks = occupy(pool, 1, release)
        with no_new_threads("test"):
            assert not pool.prepare_thread()
        until(pool.prepare_thread, SECONDS, "a new thread")
        tasks += occupy(pool, 5, release)
        release.set()
        assert len({task.result(SECONDS) for task in tasks}) == 4
        await_survivors(tasks, 1)
        with pytest.raises(ZeroDivisionError):
            pool.submit(divmod, 1, 0).result(SECONDS)


def test_shutdown_cancels_waiting_tasks():
    release = threading.Event()
    pool = WorkerPool(1, "test")
    running, waiting = occupy(pool, 2, release)
    until(running.running, SECONDS, "the first task")
    pool.shutdown(wait=False, cancel_futures=True)
    release.set()
    await_survivors([running], 0)
    assert waiting.cancelled()
    with pytest.raises(RuntimeError, match="shut down"):
        pool.submit(int)


def test_a_firmware_read_without_a_thread_does_not_block_later_reads():
    reads = BoundedReads()
    with no_new_threads("firmware repository"), pytest.raises(FirmwareUnavailable, match=NO_THREAD):
        reads.run(int, SECONDS, 0)
    assert reads.run(lambda: "content", SECONDS, 0) == "content"
