"""Runs many concurrent writes to populate a pool for a benchmark."""

from __future__ import annotations

from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor

from benchmarks.bench_pool import BenchmarkPool
from hsm_pool.client.pool import Pool
from hsm_pool.client.transport.retry import retriable
from hsm_pool.errors import MHSMError

_WRITERS = 12


def write_all(pool: BenchmarkPool, numbers: range, write: Callable[[Pool, int], object]) -> None:
    """Run one write per number. A write that times out on a busy machine is skipped.

    Raises:
        MHSMError: The pool rejects a write.
    """

    def work(some: range) -> None:
        with pool.client() as client:
            for number in some:
                try:
                    write(client, number)
                except MHSMError as error:
                    if not retriable(error):
                        raise

    with ThreadPoolExecutor(_WRITERS) as threads:
        list(threads.map(work, [numbers[writer::_WRITERS] for writer in range(_WRITERS)]))
