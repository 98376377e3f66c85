"""Forks the ceremony children of in-process pools, because imports are most of a child's CPU time.

The child still runs the product's ``main`` in its own sandboxed process. Real pools start it from scratch.
"""

from __future__ import annotations

import multiprocessing
import os
import sys

from hsm_pool.partition.ceremony import ceremony_start
from hsm_pool.partition.ceremony.parent import CeremonyChild
from tests.support import forked_cli

_pools: set[object] = set()


def start_forking(pool: object) -> None:
    """Fork ceremony children until every pool has called :func:`stop_forking`."""
    if "coverage" not in sys.modules:  # the sandbox would make the child fail to save coverage data
        _pools.add(pool)
        ceremony_start.CeremonyChild = _ForkedChild


def stop_forking(pool: object) -> None:
    _pools.discard(pool)
    if not _pools:
        ceremony_start.CeremonyChild = CeremonyChild


class _ForkedChild(CeremonyChild):
    def __init__(self) -> None:
        self._process = _ForkedProcess()
        self.responded = False


class _ForkedProcess:
    """The part of ``subprocess.Popen`` that ``CeremonyChild`` uses."""

    def __init__(self) -> None:
        child_input, requests = multiprocessing.Pipe(duplex=False)
        responses, child_output = multiprocessing.Pipe(duplex=False)
        with child_input, requests, responses, child_output:
            self._process = forked_cli.start_ceremony_child(child_input, child_output)
            self.stdin = os.fdopen(os.dup(requests.fileno()), "wb")
            self.stdout = os.fdopen(os.dup(responses.fileno()), "rb")

    def poll(self) -> int | None:
        return self._process.exitcode

    def kill(self) -> None:
        if self.poll() is None:  # the fork server reaps the child, so its ID may be in use again
            self._process.kill()

    def wait(self) -> None:
        self._process.join()
