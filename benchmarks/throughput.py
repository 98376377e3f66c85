"""Throughput with separate client processes, and the partitions' CPU time per operation."""

from __future__ import annotations

import multiprocessing
import time
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, contextmanager
from dataclasses import dataclass
from multiprocessing.connection import Connection as Pipe
from multiprocessing.process import BaseProcess
from pathlib import Path
from types import TracebackType
from typing import Any, Self

from benchmarks.bench_pool import BenchmarkPool
from benchmarks.operations import (
    OPERATIONS,
    Mode,
    call_of,
    stock_channel,
    stream_counts,
    stub_call,
)
from benchmarks.summaries import Measurement
from hsm_pool.client.pool import Pool
from hsm_pool.limits import PARTITIONS

_RESPONSE_SECONDS = 60.0


@dataclass(frozen=True, slots=True)
class Task:
    """What a client process does next."""

    operation: str
    mode: Mode
    warm_up_seconds: float
    seconds: float
    callers: int = 1
    """The number of threads, which share one client."""


@dataclass(frozen=True, slots=True)
class Rate:
    """One measurement."""

    operations: int
    seconds: float


class _Work:
    """A task with its channels and threads, which are created before the measurement."""

    def __init__(self, task: Task, pool: Pool, number: int, stack: ExitStack) -> None:
        self._operation = OPERATIONS[task.operation]
        self._mode = task.mode
        self._pool = pool
        self._partition = number % PARTITIONS
        self._callers = task.callers
        self._threads = stack.enter_context(ThreadPoolExecutor(task.callers))
        if task.mode == "stub":
            self._call = stub_call(self._operation, stack.enter_context(stock_channel(pool.connection)))
        else:
            if task.mode == "unary":
                pool = stack.enter_context(Pool(pool.connection, streaming=False))
            self._call = call_of(self._operation, task.mode, pool)

    def run(self, seconds: float) -> int:
        """Run for some seconds and return the number of operations."""
        deadline = time.monotonic() + seconds
        return sum(self._threads.map(lambda _: sum(self._counts(deadline)), range(self._callers)))

    def _counts(self, deadline: float) -> Iterator[int]:
        if self._mode == "stream":
            yield from stream_counts(
                self._operation, self._pool, self._partition, lambda: time.monotonic() < deadline
            )
            return
        while time.monotonic() < deadline:
            yield self._call()


def _client_process(pipe: Pipe, directory: Path, number: int) -> None:
    """Run tasks until None arrives: warm up, report ready, then measure once for each "go"."""
    with Pool.connect(directory) as pool:
        while (task := pipe.recv()) is not None:
            with ExitStack() as stack:
                work = _Work(task, pool, number, stack)
                work.run(task.warm_up_seconds)
                pipe.send("ready")
                while pipe.recv() == "go":
                    began = time.monotonic()
                    operations = work.run(task.seconds)
                    pipe.send(Rate(operations, time.monotonic() - began))


class ClientProcesses:
    """A fixed number of client processes. Use as a context manager."""

    def __init__(self, pool: BenchmarkPool, count: int) -> None:
        context = multiprocessing.get_context("spawn")
        self._pool = pool
        self._pipes: list[Pipe] = []
        self._processes: list[BaseProcess] = []
        for number in range(count):
            own, other = context.Pipe()
            process = context.Process(
                target=_client_process, args=(other, pool.directory, number), daemon=True
            )
            process.start()
            other.close()
            self._pipes.append(own)
            self._processes.append(process)

    def __enter__(self) -> Self:
        return self

    def __exit__(
        self, kind: type[BaseException] | None, error: BaseException | None, trace: TracebackType | None
    ) -> None:
        for process, pipe in zip(self._processes, self._pipes, strict=True):
            if error is None and process.is_alive():
                pipe.send(None)
            else:
                process.terminate()
        for process in self._processes:
            process.join()

    def measure(self, task: Task) -> tuple[float, float]:
        """Run a task in all processes; return operations per second, and the partitions' CPU µs for each."""
        with self.warmed_up(task) as measure:
            return measure()

    @contextmanager
    def warmed_up(self, task: Task) -> Iterator[Measurement]:
        """Provide a measurement that can be repeated on the same connections."""
        for pipe in self._pipes:
            pipe.send(task)
        for pipe in self._pipes:
            self._receive(pipe)
        yield self._measure_once
        for pipe in self._pipes:
            pipe.send("done")

    def _measure_once(self) -> tuple[float, float]:
        pipes = self._pipes
        cpu_before = self._pool.partition_cpu_seconds()
        for pipe in pipes:
            pipe.send("go")
        rates: list[Rate] = [self._receive(pipe) for pipe in pipes]
        cpu = self._pool.partition_cpu_seconds() - cpu_before
        operations = sum(rate.operations for rate in rates)
        per_second = sum(rate.operations / rate.seconds for rate in rates)
        return per_second, cpu * 1e6 / max(1, operations)

    def _receive(self, pipe: Pipe) -> Any:
        if not pipe.poll(_RESPONSE_SECONDS):
            raise RuntimeError(f"a client process did not respond within {_RESPONSE_SECONDS:.0f} s")
        return pipe.recv()
