"""The costs of a new pool from a source tree, by name: with ``mhsm up --activate``, and in pytest."""

from __future__ import annotations

import ctypes
import os
import resource
import shutil
import subprocess
import time
from collections.abc import Iterator
from contextlib import closing, contextmanager
from pathlib import Path

from benchmarks import footprint, pytest_session
from benchmarks.bench_pool import BenchmarkPool
from hsm_pool.client.waiting import attempts

_PR_SET_CHILD_SUBREAPER = 36
_EXIT_SECONDS = 60.0
_POLL_SECONDS = 0.02


def of_command(directory: Path, tree: Path) -> dict[str, float]:
    """Measure the command and the pool until the command returns. Only root can measure the memory."""
    cpu_before = _reaped_cpu_seconds()
    began = time.monotonic()
    with closing(BenchmarkPool(directory / "start", tree=tree, attended=False)) as pool:
        costs = {"cold start, seconds": time.monotonic() - began}
        processes = footprint.with_descendants(pool.processes())
        command_cpu = _reaped_cpu_seconds() - cpu_before
        costs["cold start, CPU seconds"] = command_cpu + footprint.total_cpu_seconds(processes)
        if memory := footprint.memory(processes)["pss_mib"]:
            costs["memory after the start, MiB"] = memory
    shutil.rmtree(pool.directory)
    return costs


def of_pytest_session(directory: Path, tree: Path) -> dict[str, float]:
    """Measure a whole session with one test, including the pool's shutdown."""
    project = directory / "project"
    project.mkdir()
    cpu_before = _reaped_cpu_seconds()
    with _reaping_orphans():
        began = time.monotonic()
        try:
            pytest_session.run(tree, project)
        except subprocess.SubprocessError as error:
            raise RuntimeError(f"pytest failed with {tree}: {error}") from None
        seconds = time.monotonic() - began
    shutil.rmtree(project)
    return {
        "pytest with one test, seconds": seconds,
        "pytest with one test, CPU seconds": _reaped_cpu_seconds() - cpu_before,
    }


def _reaped_cpu_seconds() -> float:
    usage = resource.getrusage(resource.RUSAGE_CHILDREN)
    return usage.ru_utime + usage.ru_stime


@contextmanager
def _reaping_orphans() -> Iterator[None]:
    """Adopt and reap the block's daemons, so that their CPU time counts. There must be no other children."""
    prctl = ctypes.CDLL(None).prctl
    prctl(_PR_SET_CHILD_SUBREAPER, 1, 0, 0, 0)
    try:
        yield
        for _ in attempts(_EXIT_SECONDS, _POLL_SECONDS):
            try:
                os.waitpid(-1, os.WNOHANG)
            except ChildProcessError:
                return
        raise RuntimeError("a process of the pytest session is still running")
    finally:
        prctl(_PR_SET_CHILD_SUBREAPER, 0, 0, 0, 0)
