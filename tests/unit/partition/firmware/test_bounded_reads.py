"""G5: an unresponsive repository blocks no caller."""

from __future__ import annotations

import threading

import pytest

from hsm_pool.errors import FirmwareRefused, FirmwareUnavailable
from hsm_pool.partition.firmware.bounded_reads import BoundedReads
from tests.support.thread_limit import no_new_threads


def test_a_read_gives_its_result_or_its_error() -> None:
    reads = BoundedReads()
    assert reads.run(lambda: 1, 20, 0) == 1
    for error in (FirmwareRefused("refused"), TimeoutError("of the read itself")):

        def fails(error: Exception = error) -> None:
            raise error

        with pytest.raises(type(error), match=str(error)):
            reads.run(fails, 20, 20)
    assert reads.run(lambda: 2, 20, 20) == 2
    reads.close()


def test_hung_read_times_out_and_blocks_new_reads_until_it_ends() -> None:
    reads, put_right, ended = BoundedReads(), threading.Event(), threading.Event()

    def hangs() -> None:
        put_right.wait(60)
        ended.set()

    with pytest.raises(FirmwareUnavailable, match="did not respond"):
        reads.run(hangs, 0.05, 0)
    for wait_seconds in (0.0, 0.05):
        with pytest.raises(FirmwareUnavailable, match="did not respond"):
            reads.run(lambda: 1, 20, wait_seconds)
    assert not ended.is_set(), "nothing waited for it"
    put_right.set()
    assert reads.run(lambda: 2, 20, 20) == 2
    reads.close()


def test_a_read_that_gets_no_thread_does_not_block_later_reads():
    reads = BoundedReads()
    with no_new_threads("firmware repository"), pytest.raises(FirmwareUnavailable):
        reads.run(lambda: 1, 0, 0)
    assert reads.run(lambda: 2, 20, 0) == 2
    reads.close()
