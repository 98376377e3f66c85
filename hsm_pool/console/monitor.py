"""Polls the pool's process states and metrics for the console's overview page.

The polling runs in one background thread, and only while a browser is showing that page.
"""

from __future__ import annotations

import re
import threading
import time
from collections import deque
from collections.abc import Mapping
from dataclasses import dataclass, field
from pathlib import Path
from typing import Any, Final

from fabric_controller import journal
from hsm_pool.client.connection import Connection, PartitionConnection
from hsm_pool.client.region_pair import Status
from hsm_pool.common.files.regular_files import read_own_file
from hsm_pool.common.health.member_health import MemberHealth
from hsm_pool.common.process.threads import try_start
from hsm_pool.console.clients import ADMINISTRATOR, Clients
from hsm_pool.console.problems import EXPECTED, Problem, problem_of
from hsm_pool.node.readiness import read_metrics
from hsm_pool.status import inspection, redundancy
from hsm_pool.status.findings import Finding
from hsm_pool.status.partitions import process_state
from hsm_pool.status.rows import PartitionStatus

HISTORY_SECONDS: Final = 120
_SAMPLE_SECONDS: Final = 1
_STEADY_SAMPLE_SECONDS: Final = 3
"""The sampling interval after _STEADY_AFTER_SECONDS without an event. It keeps an idle page's load low."""
_STEADY_AFTER_SECONDS: Final = 10.0
_METRICS_SECONDS: Final = 5.5
"""The minimum interval between reads of the Prometheus metrics.

It is longer than the sampling interval, because a read costs a partition several times as much as a status
request.
"""
_FILES_SECONDS: Final = 15.0
_IDLE_SECONDS: Final = 30.0
"""How long sampling continues after the last page view."""
_CALL_SECONDS: Final = 1.5
_FIRST_SAMPLE_SECONDS: Final = 15.0
_FILE_BYTES_MAX: Final = 8 * 1024 * 1024
_COMMANDS_SHOWN: Final = 8
_JOURNAL_LINES_READ: Final = 200
_EVENTS_MAX: Final = 50
_STORE_STATES: Final = {
    MemberHealth.FOREIGN: "in another cluster",
    MemberHealth.HEALTHY: "running",
    MemberHealth.NO_QUORUM: "without a quorum",
    MemberHealth.UNREACHABLE: "unreachable",
}
_METRIC = re.compile(r"^mhsm_service_api_latency_milliseconds_(count|sum)\{.*\} (\S+)$", re.MULTILINE)


@dataclass(frozen=True, slots=True)
class Node:
    status: PartitionStatus
    state: str
    """The partition's state from ``status`` in lower case, or one of two states that the console adds.

    "paused" means that its process is stopped. "no lease" means that it is serving but has no valid lease.
    """
    store_state: str
    is_here: bool
    firmware_version: int = 0
    is_housekeeper: bool = False


@dataclass(frozen=True, slots=True)
class Controller:
    """The state of the fabric controller, from its status file and its journal."""

    state: str
    work: Mapping[str, Any] = field(default_factory=dict)
    commands: tuple[Mapping[str, Any], ...] = ()
    """The latest commands that the controller sent to partitions, with their result codes, newest first."""


@dataclass(frozen=True, slots=True)
class Traffic:
    """The rate and mean latency of client requests to all partitions since the metrics were last read."""

    per_second: float
    mean_ms: float | None


@dataclass(frozen=True, slots=True)
class Sample:
    """The pool at the Unix time ``at``. If it could not be queried, there is a ``problem`` and no nodes."""

    at: float
    nodes: tuple[Node, ...] = ()
    controller: Controller = Controller("unknown")
    traffic: Traffic | None = None
    problem: Problem | None = None
    replication: Status = field(default_factory=Status)
    health: redundancy.Redundancy = field(default_factory=redundancy.Redundancy)
    findings: tuple[Finding, ...] = ()


@dataclass(frozen=True, slots=True)
class Event:
    """An entry on the overview's timeline: a state change in the pool, or an action that the user took."""

    at: float
    text: str
    is_action: bool = False


class Monitor:
    """Polls the pool, and keeps its status samples and events of the last two minutes. Thread-safe."""

    def __init__(self, clients: Clients) -> None:
        self._clients = clients
        self._changed = threading.Condition()
        self._samples: deque[Sample] = deque(maxlen=int(HISTORY_SECONDS / _SAMPLE_SECONDS) + 1)
        self._events: deque[Event] = deque(maxlen=_EVENTS_MAX)
        self._wanted_until = 0.0
        self._steady_from = 0.0
        self._thread: threading.Thread | None = None
        self._is_current = False
        """Whether the newest sample comes from the running thread."""

    @property
    def interval_seconds(self) -> int:
        return _SAMPLE_SECONDS if time.monotonic() < self._steady_from else _STEADY_SAMPLE_SECONDS

    def watch(self) -> tuple[list[Sample], list[Event]]:
        """Return the recent samples of the pool's state and the recent events, oldest first.

        Each call starts the sampling thread if necessary, and keeps it running for another ``_IDLE_SECONDS``.
        """
        with self._changed:
            self._wanted_until = time.monotonic() + _IDLE_SECONDS
            if self._thread is None:
                self._thread = threading.Thread(target=self._run, name="monitor", daemon=True)
                if not try_start(self._thread):
                    self._thread = None
            if not self._changed.wait_for(lambda: self._is_current, _FIRST_SAMPLE_SECONDS):
                problem = Problem("unreachable", 503, "The pool is unreachable", "it has not responded yet")
                return [Sample(time.time(), problem=problem)], []
            return list(self._samples), list(self._events)

    def note_action(self, text: str, at: float) -> None:
        with self._changed:
            self._add_events([Event(at, text, is_action=True)])
            self._changed.notify_all()

    def close(self) -> None:
        with self._changed:
            self._wanted_until, thread = 0.0, self._thread
            self._changed.notify_all()
        if thread:
            thread.join(_FIRST_SAMPLE_SECONDS)

    def _add_events(self, events: list[Event]) -> None:
        """Record events and switch to the short sampling interval. The caller must hold the lock."""
        if events:
            self._events.extend(events)
            self._steady_from = time.monotonic() + _STEADY_AFTER_SECONDS

    def _run(self) -> None:
        meter = _Meter()
        files = inspection.RecentFiles(_FILES_SECONDS)
        previous = None
        try:
            while time.monotonic() < self._wanted_until:
                began = time.monotonic()
                sample = self._sample(meter, files)
                with self._changed:
                    self._add_events(changes(previous, sample) if previous else [])
                    self._samples.append(sample)
                    self._is_current, previous = True, sample
                    self._changed.notify_all()
                    # An action shortens the interval during the wait.
                    while (
                        self._wanted_until and (left := began + self.interval_seconds - time.monotonic()) > 0
                    ):
                        self._changed.wait(left)
        finally:
            with self._changed:
                self._thread, self._is_current = None, False

    def _sample(self, meter: _Meter, files: inspection.RecentFiles) -> Sample:
        try:
            connection = self._clients.connection()
            pool = self._clients.pool(ADMINISTRATOR, _CALL_SECONDS)
            report = inspection.inspect(pool, connection, files.read(connection))
        except EXPECTED as error:
            return Sample(time.time(), problem=problem_of(error))
        controller, reported = _controller(connection)
        observed = report.observed
        nodes = tuple(
            _node(entry, row, observed.health, reported.get(entry.index, {}))
            for entry, row in zip(connection.partitions, observed.rows, strict=True)
        )
        return Sample(
            time.time(),
            nodes,
            controller,
            meter.read(connection, nodes),
            replication=observed.regions,
            health=observed.health,
            findings=tuple(report.findings),
        )


def changes(before: Sample, after: Sample) -> list[Event]:
    if bool(before.nodes) != bool(after.nodes):
        return [Event(after.at, after.problem.title if after.problem else "The pool has started")]
    texts = []
    for index, (old, new) in enumerate(zip(before.nodes, after.nodes, strict=True)):
        starts = old.status.incarnation, new.status.incarnation
        if None not in starts and starts[0] != starts[1]:
            texts.append(f"Partition {index} restarted")
        if old.state != new.state:
            state = "without a lease" if new.state == "no lease" else new.state
            texts.append(f"Partition {index} is {state}")
        if old.store_state != new.store_state:
            texts.append(f"etcd member {index} is {new.store_state}")
        if new.is_housekeeper and not old.is_housekeeper:
            texts.append(f"Partition {index} runs the scheduled tasks")
    if before.controller.state != after.controller.state:
        texts.append(f"The controller is {after.controller.state}")
    return [Event(after.at, text) for text in texts]


def _node(
    entry: PartitionConnection,
    row: PartitionStatus,
    health: redundancy.Redundancy,
    reported: Mapping[str, Any],
) -> Node:
    state = row.state.lower()
    if state == "serving" and not row.fresh:
        state = "no lease"
    elif state == "unreachable" and process_state(entry.process_ids.get("partition")) == "paused":
        state = "paused"
    store_state = "unknown"
    if entry.is_here:
        store_state = process_state(entry.process_ids.get("store_member"))
    for member in health.store_members:
        if member.index == entry.index and store_state in {"running", "unknown"}:
            store_state = _STORE_STATES.get(member.health, store_state)
    version = reported.get("firmware_version")
    housekeeper = state == "serving" and reported.get("housekeeper") is True
    return Node(
        row, state, store_state, entry.is_here, version if isinstance(version, int) else 0, housekeeper
    )


def _controller(connection: Connection) -> tuple[Controller, dict[int, Mapping[str, Any]]]:
    """Return the fabric controller's state, and the status that it last saw for each partition.

    The controller's files are untrusted input, so malformed content is ignored.
    """
    if "data_directory" not in connection.fabric_controller:
        return Controller("on another machine"), {}
    from fabric_controller import controller  # it cannot be imported on Windows

    directory = Path(connection.fabric_controller["data_directory"])
    state: str = process_state(connection.fabric_controller["process_id"])
    if state == "running" and not controller.is_alive(directory):
        state = "not responding"
    document = controller.read_status_file(directory)
    try:
        partitions = {view["index"]: dict(view) for view in document["partitions"]}
        return Controller(state, dict(document["work"]), _commands(directory)), dict(partitions)
    except (LookupError, TypeError, ValueError, OverflowError, OSError):
        return Controller(state), {}


def _commands(directory: Path) -> tuple[Mapping[str, Any], ...]:
    try:
        lines = read_own_file(directory / journal.JOURNAL_FILE, _FILE_BYTES_MAX).splitlines(keepends=True)
        entries, _ = journal.read_entries(b"".join(lines[-_JOURNAL_LINES_READ:]))
    except (OSError, journal.JournalDamaged):
        return ()
    codes = {entry["counter"]: entry["code"] for entry in entries if entry["kind"] == "result"}
    sent = [entry for entry in reversed(entries) if entry["kind"] == "command"]
    return tuple(
        {
            "time": time.strftime("%H:%M:%S", time.gmtime(entry["time_ms"] / 1000)),
            "verb": str(entry["verb"]),
            "partition": entry["partition"],
            "argument": entry.get("argument"),
            "code": str(codes.get(entry["counter"], "pending")),
        }
        for entry in sent[:_COMMANDS_SHOWN]
    )


class _Meter:
    """Derives the request rate and mean latency from the partitions' Prometheus counters."""

    def __init__(self) -> None:
        self._totals: dict[int, tuple[int, float, float]] = {}
        """Each partition's incarnation, request count and summed milliseconds."""
        self._read_at = 0.0
        self._traffic: Traffic | None = None

    def read(self, connection: Connection, nodes: tuple[Node, ...]) -> Traffic | None:
        now = time.monotonic()
        if self._traffic and now - self._read_at < _METRICS_SECONDS:
            return self._traffic
        requests = milliseconds = 0.0
        compared = False
        for entry, node in zip(connection.partitions, nodes, strict=True):
            incarnation = node.status.incarnation
            totals = _scrape(entry.metrics_endpoint) if entry.metrics_endpoint and incarnation else None
            if totals is None or incarnation is None:
                continue
            if before := self._totals.get(entry.index):
                compared = True
                count, total = before[1:] if before[0] == incarnation else (0.0, 0.0)
                requests += max(0.0, totals[0] - count)
                milliseconds += max(0.0, totals[1] - total)
            self._totals[entry.index] = (incarnation, *totals)
        mean = milliseconds / requests if requests else None
        self._traffic = Traffic(requests / (now - self._read_at), mean) if compared else None
        self._read_at = now
        return self._traffic


def _scrape(endpoint: str) -> tuple[float, float] | None:
    """Read a partition's request count and total latency (ms); return None if it does not respond."""
    try:
        samples = _METRIC.findall(read_metrics(endpoint, _CALL_SECONDS))
        count, total = (sum(float(v) for name, v in samples if name == part) for part in ("count", "sum"))
    except (OSError, ValueError):
        return None
    return count, total
