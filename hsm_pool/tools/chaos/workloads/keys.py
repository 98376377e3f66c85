"""Workload that records key life cycle operations and checks them for linearizability (G2).

A *round* is a small set of keys and the history of all calls to them. Once a round has enough calls, the next
one starts. The finished round is checked in a separate process as soon as its last call ends.
"""

from __future__ import annotations

import hashlib
import multiprocessing
import random
import threading
import uuid
from collections import Counter
from collections.abc import Hashable
from concurrent.futures import Future, ProcessPoolExecutor
from pathlib import Path
from typing import Any, Final

from hsm_pool.client import calls
from hsm_pool.client.pool import Pool
from hsm_pool.errors import MHSMError
from hsm_pool.tools.chaos.checkers.history import History
from hsm_pool.tools.chaos.checkers.key_life_cycle import KEY_LIFE_CYCLE, REASONS
from hsm_pool.tools.chaos.checkers.linearizability import Operation, Report, Verdict, check
from hsm_pool.tools.chaos.under_test import PARTITIONS
from hsm_pool.tools.chaos.workloads.workload import Workload, WorkloadContext, is_rejection

_KEYS: Final = 3
_CALLS: Final = 150
"""Calls per round. Rounds are short because unknown outcomes make the search much slower."""
_CALL_SECONDS: Final = (1.5, 8.0)
"""Call deadlines. The short one expires during a pause (unknown outcome); the long one outlasts it."""
_SLOTS: Final = 2
"""Maximum concurrent calls per partition, so that a paused partition blocks only some workers."""
_CHECK_SECONDS: Final = 30.0
_PENDING_CHECKS_MAX: Final = 50
"""Maximum rounds waiting to be checked. Beyond this, the load is paused."""
_DIGEST: Final = hashlib.sha256(b"keys").digest()

_OPERATIONS: Final[list[tuple[Any, ...]]] = [
    ("sign",), ("get",), ("update", True), ("update", False), ("create", True), ("delete",), ("recover",),
    ("purge",), ("list",),
]  # fmt: skip
_WEIGHTS: Final = [30, 12, 10, 8, 14, 8, 10, 4, 5]


class _Round:
    """Some keys, and the calls to them. Guarded by the lock of its workload."""

    def __init__(self, seed: int, number: int, replay_command: str) -> None:
        self.key_ids = [f"chaos-life-{seed}-{number}-{key}" for key in range(_KEYS)]
        self.history = History(seed, replay_command)
        self.calls = 0
        self.in_flight = 0


def _check_history(operations: list[Operation]) -> Report:
    return check(operations, KEY_LIFE_CYCLE, _CHECK_SECONDS)


class Keys(Workload):
    """Records key operations to check linearizability. Each call goes to one partition, with no retry."""

    name = "keys"
    description = (
        "key life cycle operations; the pool must respond as a single server would (linearizability)"
    )
    workers = 6

    def __init__(self, context: WorkloadContext) -> None:
        super().__init__(context)
        self._lock = threading.Lock()
        self._rounds = 0
        self._round = self._next_round()
        self._slots = [threading.Semaphore(_SLOTS) for _ in PARTITIONS]
        self._pinned: list[list[Pool]] = []
        self._cleanup_client: Pool | None = None
        self._waiting = threading.Semaphore(_PENDING_CHECKS_MAX)
        # Use spawn, because a child forked from a process with gRPC threads may hang.
        self._checker = ProcessPoolExecutor(1, multiprocessing.get_context("spawn"))
        self._verdicts: list[tuple[_Round, Future[Report]]] = []
        self.judged: Counter[Verdict] = Counter()
        self.invalid: list[History] = []
        """The histories that are not linearizable."""

    def _next_round(self) -> _Round:
        self._rounds += 1
        return _Round(self.context.seed, self._rounds, self.context.replay_command)

    def prepare(self) -> None:
        """Connect to each partition, once for each deadline."""
        pool = self.context.pool
        self._pinned = [
            [pool.client(partition=index, timeout_seconds=seconds) for seconds in _CALL_SECONDS]
            for index in PARTITIONS
        ]
        self._cleanup_client = pool.client()

    def step(self, worker: int, rng: random.Random) -> None:
        """Make one call to one key, or list all."""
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
            self._call(worker, rng.choice(self._pinned[index]), current, rng)
        finally:
            self._slots[index].release()
            with self._lock:
                current.in_flight -= 1
                ended = not current.in_flight and self._round is not current
            if ended:
                self._end(current)

    def _call(self, worker: int, client: Pool, current: _Round, rng: random.Random) -> None:
        key_id = rng.choice(current.key_ids)
        operation = rng.choices(_OPERATIONS, _WEIGHTS)[0]
        asked = rng.choice([key_id, key_id, key_id.upper()])  # key names are case-insensitive
        request_id = str(uuid.UUID(int=rng.getrandbits(128), version=4))
        affected = current.key_ids if operation == ("list",) else [key_id]
        tokens = {name: current.history.invoke(worker, name, operation) for name in affected}
        kinds = {"sign": "cryptography", "get": "read", "list": "read"}
        try:
            results = self.context.observations.observe(
                kinds.get(operation[0], "write"),  # type: ignore[arg-type]
                lambda: _perform(client, asked, operation, request_id, current.key_ids),
            )
        except MHSMError as error:
            self._failed(current.history, tokens, operation, error)
            return
        for name, token in tokens.items():
            current.history.complete(token, results[name] if len(tokens) > 1 else results[asked])

    def _failed(
        self, history: History, tokens: dict[str, int], operation: tuple[Any, ...], error: MHSMError
    ) -> None:
        for token in tokens.values():
            if error.reason in REASONS and operation != ("list",):
                history.complete(token, ("error", error.reason))
            elif error.definite or operation[0] in {"sign", "get", "list"}:
                history.discard(token)  # no state was changed or observed
            else:
                history.unknown(token)
        if is_rejection(error) and error.reason not in REASONS:
            self.context.findings.add("unexpected refusal", f"{operation}: {error!r}")

    def _end(self, ended: _Round) -> None:
        """Submit a round for checking, and delete its keys to keep listings short."""
        self._waiting.acquire()
        verdict = self._checker.submit(_check_history, ended.history.operations())
        verdict.add_done_callback(lambda _: self._waiting.release())
        self._verdicts.append((ended, verdict))
        self._take_verdicts(wait=False)
        assert self._cleanup_client
        for key_id in ended.key_ids:
            for remove in (self._cleanup_client.delete_key, self._cleanup_client.purge_deleted_key):
                try:
                    remove(f"keys/{key_id}")
                except MHSMError:
                    continue  # already deleted, or left behind

    def _take_verdicts(self, *, wait: bool) -> None:
        with self._lock:
            done = [pair for pair in self._verdicts if wait or pair[1].done()]
            self._verdicts = [pair for pair in self._verdicts if pair not in done]
        for judged, verdict in done:
            report = verdict.result()
            self.judged[report.verdict] += 1
            if report.verdict is Verdict.INVALID:
                self.invalid.append(judged.history)
                self.context.findings.add("stale operation", explained(report))

    def finish(self) -> None:
        """Submit the last round for checking, and wait for all verdicts."""
        self._end(self._round)
        self._take_verdicts(wait=True)

    def close(self) -> None:
        """Close the clients and stop the checker process."""
        self._checker.shutdown(cancel_futures=True)
        for client in (self._cleanup_client, *(client for pinned in self._pinned for client in pinned)):
            if client:
                client.close()

    def report(self) -> dict[str, object]:
        """Return how many rounds got which verdict."""
        return {"histories": {verdict.value: self.judged[verdict] for verdict in Verdict}}

    def write_histories(self, directory: Path) -> list[str]:
        """Write the histories that are invalid to files; ``mhsm chaos --judge`` reads them."""
        names = [f"history-{number}.jsonl" for number in range(1, len(self.invalid) + 1)]
        for name, history in zip(names, self.invalid, strict=True):
            history.dump(directory / name)
        return names


def _perform(
    client: Pool, key_id: str, operation: tuple[Any, ...], request_id: str, key_ids: list[str]
) -> dict[str, tuple[Hashable, ...]]:
    """Perform an operation and return its result for each affected key."""
    name = f"keys/{key_id}"
    result: tuple[Hashable, ...] = ("ok",)
    match operation:
        case ("list",):
            listed = {key.name.split("/")[1].lower(): key for key in client.list_keys()}
            return {
                other_id: ("present", listed[other_id].name, listed[other_id].attributes.enabled)
                if other_id in listed
                else ("absent",)
                for other_id in key_ids
            }
        case ("sign",):
            result = ("ok", client.sign(name, "ES256", _DIGEST).key_name)
        case ("create", must_not_exist):
            created = client.create_key(
                key_id, key_type="EC", curve="P-256", must_not_exist=must_not_exist, request_id=request_id
            )
            result = ("ok", created.name)
        case ("update", enabled):
            attributes = calls.attributes(enabled=enabled)
            result = ("ok", client.update_key(name, key_attributes=attributes, request_id=request_id).name)
        case ("get",):
            key = client.get_key(name)
            result = ("ok", key.name, key.attributes.enabled)
        case ("delete",):
            client.delete_key(name, request_id)
        case ("recover",):
            client.recover_deleted_key(name, request_id)
        case ("purge",):
            client.purge_deleted_key(name, request_id)
    return {key_id: result}


def explained(report: Report) -> str:
    """Explain why a history is not linearizable."""
    witness = report.witness
    assert witness is not None
    lines = [f"the responses for {witness.key} are not linearizable; the longest valid order ends with:"]
    for title, operations in (("order", witness.linearised[-6:]), ("stuck", witness.stuck)):
        lines += [
            f"  {title}: client {call.process} {call.operation} -> {call.result}" for call in operations
        ]
    return "\n".join([*lines, f"  state: {witness.state}"])
