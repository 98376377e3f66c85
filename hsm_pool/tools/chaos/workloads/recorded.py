"""The base class for workloads that record their calls and check them for linearizability (guarantee G2).

A *round* is a small set of objects and the history of all calls to them. Once a round has enough calls, the
next one starts. The finished round is checked in a separate process as soon as its last call ends.
"""

from __future__ import annotations

import multiprocessing
import random
import threading
from collections import Counter
from collections.abc import Callable, Hashable, Mapping, Sequence
from concurrent.futures import Future, ProcessPoolExecutor
from dataclasses import dataclass, field
from typing import Any, Final

from hsm_pool.client.pool import Pool
from hsm_pool.errors import MHSMError
from hsm_pool.tools.chaos.checkers.history import History
from hsm_pool.tools.chaos.checkers.linearizability import Operation, Report, Verdict, check
from hsm_pool.tools.chaos.checkers.models import SPECIFICATIONS
from hsm_pool.tools.chaos.observations import Kind
from hsm_pool.tools.chaos.workloads.workload import Workload, WorkloadContext, is_rejection
from hsm_pool.tools.harness.local_pool import PARTITIONS

Response = tuple[Hashable, ...]

_CALLS: Final = 150
"""Calls per round. Rounds are short because unknown outcomes make the search much slower."""
_CALL_SECONDS: Final = (1.5, 8.0)
"""The two call timeouts, of which each call uses one at random.

The short one can expire while a partition is paused, which gives an unknown outcome. The long one outlasts
the pause.
"""
_SLOTS: Final = 2
"""Maximum concurrent calls per partition, so that a paused partition blocks only some workers."""
_CHECK_SECONDS: Final = 30.0
_PENDING_CHECKS_MAX: Final = 50
"""Maximum rounds waiting to be checked. Beyond this, the load is paused."""


@dataclass(slots=True, eq=False)
class Round:
    """A set of objects and the history of calls to them, which is checked for linearizability as a unit.

    Hold the workload's lock when accessing the call counters of this object.
    """

    names: list[str]
    history: History
    calls: int = 0
    in_flight: int = 0
    learned: dict[str, list[tuple[str, Any]]] = field(default_factory=dict)
    """For each object, values from earlier responses that later calls can use, such as its version names."""


def _check_history(operations: list[Operation], model: str) -> Report:
    return check(operations, SPECIFICATIONS[model].model, _CHECK_SECONDS)


class RecordedWorkload(Workload):
    """A workload that records its calls and checks them for linearizability.

    Each call goes to one partition and is not retried. The class attribute ``name`` selects the reference
    model. At most six workers are supported.
    """

    def __init__(self, context: WorkloadContext) -> None:
        super().__init__(context)
        self._specification = SPECIFICATIONS[self.name]
        self._lock = threading.Lock()
        self._rounds = 0
        self._round = self._next_round()
        self._slots = [threading.Semaphore(_SLOTS) for _ in PARTITIONS]
        self.pools = [context.pool]
        """The regions among which the workers are divided."""
        self._pinned: dict[tuple[int, int], list[Pool]] = {}
        self._client: Pool | None = None
        self._waiting = threading.Semaphore(_PENDING_CHECKS_MAX)
        # Use spawn, because a child forked from a process with gRPC threads may hang.
        self._checker = ProcessPoolExecutor(1, multiprocessing.get_context("spawn"))
        self._verdicts: list[tuple[Round, Future[Report]]] = []
        self.verdicts: Counter[Verdict] = Counter()
        self.invalid: list[History] = []

    def object_names(self, round_number: int) -> list[str]:
        """Return the names of the objects to test in a :class:`Round`. They must not exist yet."""
        raise NotImplementedError

    def call(self, worker: int, client: Pool, current: Round, rng: random.Random) -> None:
        """Send one request to the pool, and add it to the history with :meth:`record`."""
        raise NotImplementedError

    def cleanup_calls(self, name: str) -> Sequence[Callable[[], object]]:
        raise NotImplementedError

    @property
    def client(self) -> Pool:
        """A client that fails over and retries, for calls that are not part of the checked history."""
        assert self._client, "the workload has been prepared"
        return self._client

    def _next_round(self) -> Round:
        self._rounds += 1
        history = History(self.context.seed, self.context.replay_command, self.name)
        names = self.object_names(self._rounds)
        return Round(names, history, learned={name: [] for name in names})

    def prepare(self) -> None:
        """Create a client for each combination of partition and call timeout, and one that fails over."""
        self._pinned = {
            (side, index): [
                self.connect(pool=pool, partition=index, timeout_seconds=seconds) for seconds in _CALL_SECONDS
            ]
            for side, pool in enumerate(self.pools)
            for index in PARTITIONS
        }
        self._client = self.connect()

    def step(self, worker: int, rng: random.Random) -> None:
        index = rng.choice(PARTITIONS)
        while not self._slots[index].acquire(blocking=False):
            index = (index + 1) % len(PARTITIONS)
        with self._lock:
            current = self._round
            current.calls += 1
            current.in_flight += 1
            if current.calls >= _CALLS:
                self._round = self._next_round()
        try:
            self.call(worker, rng.choice(self._pinned[worker % len(self.pools), index]), current, rng)
        finally:
            self._slots[index].release()
            with self._lock:
                current.in_flight -= 1
                ended = not current.in_flight and self._round is not current
            if ended:
                self._end(current)

    def record(
        self,
        worker: int,
        history: History,
        names: Sequence[str],
        operation: tuple[Any, ...],
        perform: Callable[[], Mapping[str, Response]],
    ) -> None:
        """Perform an operation, and record it in ``history`` once for each object in ``names``.

        ``operation`` is in the reference model's tuple format. ``perform`` returns the result for each
        object.
        """
        verb = operation[0]
        is_read = verb in self._specification.reads
        kind: Kind = "cryptography" if verb == "sign" else "read" if is_read else "write"
        tokens = {name: history.invoke(worker, name, operation) for name in names}
        try:
            results = self.context.observations.observe(kind, perform)
        except MHSMError as error:
            is_result = error.reason in self._specification.reasons
            for token in tokens.values():
                if is_result and verb != "list":
                    history.complete(token, ("error", error.reason))
                elif error.definite or is_read:
                    history.discard(token)  # no state was changed or observed
                else:
                    history.unknown(token)
            if not is_result and not self.is_expected(error):
                self.context.findings.add("unexpected refusal", f"{operation}: {error!r}")
            return
        for name, token in tokens.items():
            history.complete(token, results[name])

    def is_expected(self, error: MHSMError) -> bool:
        """Return whether an error that the reference model does not cover is still acceptable.

        For example, a correct pool may be unavailable during a fault.
        """
        return not is_rejection(error)

    def _end(self, ended: Round) -> None:
        """Submit a round to the checker, and delete its objects to keep later list responses short."""
        self._waiting.acquire()
        verdict = self._checker.submit(_check_history, ended.history.operations(), self.name)
        verdict.add_done_callback(lambda _: self._waiting.release())
        with self._lock:
            self._verdicts.append((ended, verdict))
        self._take_verdicts(wait=False)
        for name in ended.names:
            for remove in self.cleanup_calls(name):
                try:
                    remove()
                except MHSMError:
                    continue  # already deleted, or left behind

    def _take_verdicts(self, *, wait: bool) -> None:
        with self._lock:
            done = [pair for pair in self._verdicts if wait or pair[1].done()]
            self._verdicts = [pair for pair in self._verdicts if pair not in done]
        for checked, verdict in done:
            report = verdict.result()
            self.verdicts[report.verdict] += 1
            if report.verdict is Verdict.INVALID:
                self.invalid.append(checked.history)
                self.context.findings.add("stale operation", explain(report))

    def finish(self) -> None:
        """Submit the last history to the linearizability checker, and wait for all verdicts."""
        self._end(self._round)
        self._take_verdicts(wait=True)

    def close(self) -> None:
        self._checker.shutdown(cancel_futures=True)
        super().close()

    def report(self) -> dict[str, object]:
        return {"histories": {verdict.value: self.verdicts[verdict] for verdict in Verdict}}


def explain(report: Report) -> str:
    """Describe the counterexample in ``report``, which shows why the recorded calls are not linearizable."""
    witness = report.witness
    assert witness is not None
    lines = [f"the responses for {witness.key} are not linearizable; the longest valid order ends with:"]
    for title, operations in (("order", witness.linearised[-6:]), ("stuck", witness.stuck)):
        lines += [
            f"  {title}: client {call.process} {call.operation} -> {call.result}" for call in operations
        ]
    return "\n".join([*lines, f"  state: {witness.state}"])
