"""Runs generated mutants in forked processes, without a copy of the tree."""

from __future__ import annotations

import os
import pickle
import resource
import select
import signal
import sys
import tempfile
from collections.abc import Callable, Iterator, Mapping
from contextlib import suppress
from importlib.machinery import SourceFileLoader
from types import CodeType
from typing import NamedTuple

from hsm_pool.node.process_control import pidfd


class Limits(NamedTuple):
    cpu_seconds: int
    wall_seconds: int
    memory_bytes: int


def replace_modules(modules: Mapping[str, CodeType]) -> None:
    """Make later imports of these modules use the given code."""
    get_code = SourceFileLoader.get_code
    SourceFileLoader.get_code = lambda loader, name: modules.get(name) or get_code(loader, name)


def in_child(job: Callable[[], Iterator[object]], limits: Limits) -> list[object]:
    """Return what a job yields in a forked process until it ends, fails or exceeds a limit."""
    with tempfile.TemporaryFile() as output:
        process_id = os.fork()
        if process_id == 0:
            try:
                os.setpgid(0, 0)
                os.dup2(os.open(os.devnull, os.O_WRONLY), sys.stdout.fileno())
                resource.setrlimit(resource.RLIMIT_CPU, (limits.cpu_seconds, limits.cpu_seconds))
                resource.setrlimit(resource.RLIMIT_DATA, (limits.memory_bytes, limits.memory_bytes))
                for result in job():
                    pickle.dump(result, output)
                    output.flush()
            finally:
                os._exit(0)
        _await_exit(process_id, limits.wall_seconds)
        output.seek(0)
        results = []
        with suppress(EOFError):
            while True:
                results.append(pickle.load(output))  # noqa: S301 - from our own child
        return results


def _await_exit(process_id: int, seconds: int) -> None:
    """Wait for a child, and then kill its process group, which includes what the job has left running."""
    descriptor = pidfd.open_process(process_id)
    try:
        select.select([descriptor], [], [], seconds)
    finally:
        os.close(descriptor)
        with suppress(ProcessLookupError):
            os.killpg(process_id, signal.SIGKILL)
        os.waitpid(process_id, 0)
