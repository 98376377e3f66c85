"""The controller's main loop: poll all partitions, take the next maintenance step and log any changes.

The loop is a single-threaded wrapper around :mod:`fabric_controller.planner`. It reads the requested
maintenance (a restart, patch or replacement) from the journal file, and publishes the pool's state by
atomically replacing ``status.json`` in the data directory.
"""

from __future__ import annotations

import contextlib
import errno
import fcntl
import json
import os
import signal
import sys
import threading
import time
from collections.abc import Iterator
from contextlib import contextmanager
from datetime import UTC, datetime
from pathlib import Path
from typing import Any, Final

from fabric_controller import repair_rule
from fabric_controller.enclave_client import AUTO_HEAL_OFF, EnclaveClient, EnclaveError
from fabric_controller.hardening import harden, in_force
from fabric_controller.issuing import issue
from fabric_controller.journal import Journal, JournalLocked
from fabric_controller.json_log import JsonLog
from fabric_controller.observe import PoolSnapshot, as_document, initial_snapshot, observe
from fabric_controller.own_files import open_own_file
from fabric_controller.planner import Act, Done, Halt, StallClock, Withdraw, new_failures, plan
from fabric_controller.report import work_document
from fabric_controller.settings import FabricSettings
from fabric_controller.work import Issuer, Work, failure_entry, goal_entry

POLL_SECONDS: Final = 1.0

WORK_SECONDS: Final = 0.25

REWRITE_SECONDS: Final = 5.0
"""Age at which an unchanged status file is rewritten, to show that the controller is alive."""

SILENCE_SECONDS: Final = 20.0
"""Age of the status file after which the controller is considered dead.

It must exceed the longest polling round, which takes 13 s.
"""

STATUS_BYTES_MAX: Final = 64 * 1024
"""Maximum bytes read from the status file. A typical file is about 3 KiB."""

_JOURNAL_SECONDS: Final = 2.0
"""How long a round waits for the journal lock. The status file is not updated during the wait."""

STATUS_FILE: Final = "status.json"
LOCK_FILE: Final = "controller.lock"
FORMAT_VERSION: Final = 3
"""Version of the object in status.json and of ``status --json``."""


class AlreadyRunningError(Exception):
    """Another controller has locked the data directory."""


def status_document(pool_id: str, snapshot: PoolSnapshot, work: dict[str, Any]) -> dict[str, Any]:
    """Return the JSON object that is written to status.json and printed by ``status --json``."""
    return {
        "format_version": FORMAT_VERSION,
        "pool_id": pool_id,
        "time": datetime.now(UTC).isoformat(timespec="milliseconds"),
        **as_document(snapshot),
        "work": work,
    }


def read_status_file(data_directory: Path) -> dict[str, Any]:
    """Read the status.json file that the controller writes, and return it as a dict.

    Return {} if the file cannot be read or parsed, or if it contains non-printable text. In addition to the
    pool's status, the file has a ``controller`` field that describes the controller process: its
    ``process_id`` (in its own PID namespace), its ``user_id`` and its active ``hardening`` measures.
    """
    try:
        with os.fdopen(open_own_file(data_directory / STATUS_FILE, os.O_RDONLY), "rb") as file:
            document = json.loads(file.read(STATUS_BYTES_MAX))
            printable = _is_printable(document)
    except (OSError, ValueError, RecursionError):
        return {}
    return document if isinstance(document, dict) and printable else {}


def _is_printable(value: Any) -> bool:
    if isinstance(value, dict):
        return all(_is_printable(name) and _is_printable(each) for name, each in value.items())
    if isinstance(value, list):
        return all(map(_is_printable, value))
    return not isinstance(value, str) or value.isprintable()


def running_controller(data_directory: Path) -> dict[str, Any] | None:
    """Return the details that the controller last wrote to its status file, or None if the file has none.

    The result has the controller's ``user_id`` and ``hardening`` measures. ``alive`` is true if the file was
    updated recently, and ``last_seen`` is the time of the last update (UTC). The process ID is omitted
    because it is valid only in the controller's PID namespace.
    """
    document = read_status_file(data_directory)
    reported = document.get("controller")
    if not isinstance(reported, dict):
        return None
    user_id = reported.get("user_id")
    hardening = reported.get("hardening")
    return {
        "user_id": user_id if isinstance(user_id, int) else None,
        "hardening": [name for name in hardening if isinstance(name, str)]
        if isinstance(hardening, list)
        else [],
        "alive": is_alive(data_directory),
        "last_seen": document.get("time"),
    }


def is_alive(data_directory: Path) -> bool:
    """Return whether the controller updated its status file recently. If not, it is stopped or hung."""
    try:
        written_at = (data_directory / STATUS_FILE).stat().st_mtime
    except OSError:
        return False
    return abs(time.time() - written_at) < SILENCE_SECONDS


def write_atomically(path: Path, document: dict[str, Any]) -> None:
    """Atomically replace a file with a JSON document, with mode 0600.

    The file is not synced to disk, because it is soon rewritten.

    Raises:
        OSError: The write failed. The old file is unchanged, and no partial new file is left.
    """
    temporary = path.with_name(path.name + ".new")
    # Remove any file left by a writer that was killed, since its mode may be wrong.
    temporary.unlink(missing_ok=True)
    descriptor = os.open(temporary, os.O_WRONLY | os.O_CREAT | os.O_EXCL | os.O_CLOEXEC, 0o600)
    try:
        with os.fdopen(descriptor, "w", encoding="utf-8") as file:
            json.dump(document, file)
            file.write("\n")
        temporary.replace(path)
    except OSError:
        temporary.unlink(missing_ok=True)
        raise


@contextmanager
def lock_data_directory(data_directory: Path) -> Iterator[None]:
    """Lock the data directory, or raise AlreadyRunningError if another controller holds the lock."""
    descriptor = os.open(data_directory / LOCK_FILE, os.O_RDWR | os.O_CREAT | os.O_CLOEXEC, 0o600)
    try:
        try:
            fcntl.flock(descriptor, fcntl.LOCK_EX | fcntl.LOCK_NB)
        except BlockingIOError:
            raise AlreadyRunningError(str(data_directory)) from None
        yield
    finally:
        os.close(descriptor)


class StatusFile:
    """Writes the pool's status to status.json whenever that status changes. Not thread-safe.

    If the status does not change, the file is still rewritten every REWRITE_SECONDS, so that readers can tell
    that the controller is alive.
    """

    def __init__(self, settings: FabricSettings, logger: JsonLog) -> None:
        self._path = Path(settings.data_directory) / STATUS_FILE
        self._pool_id = settings.pool_id
        self._logger = logger
        self._written: tuple[PoolSnapshot, dict[str, Any]] | None = None
        """The content of the last successful write."""
        self._rewrite_at = 0.0
        """When even unchanged content is written again, to show that the controller is alive."""
        self._failure: str | None = None
        """The error code of the last write if it failed, so that each cause is logged once."""

    def update(self, snapshot: PoolSnapshot, work: Work, now: float) -> None:
        """Write the result of a polling round to status.json.

        If the write fails, the error is logged once and the write is retried in the next round. ``now`` is
        the time on the monotonic clock.
        """
        content = snapshot, work_document(snapshot, work, time.time_ns() // 1_000_000)
        if content == self._written and now < self._rewrite_at and not self._failure:
            return
        failure = None
        try:
            document = status_document(self._pool_id, *content)
            controller = {"process_id": os.getpid(), "user_id": os.geteuid(), "hardening": in_force()}
            write_atomically(self._path, {**document, "controller": controller})
            self._written = content
            self._rewrite_at = now + REWRITE_SECONDS
        except OSError as error:
            failure = errno.errorcode.get(error.errno or 0, "UNKNOWN")
        if failure != self._failure:
            self._logger.warning("status_file", failure=failure)
            self._failure = failure


def take_step(
    journal: Journal,
    client: EnclaveClient,
    snapshot: PoolSnapshot,
    counter: int,
    logger: JsonLog,
    *,
    auto_heal: bool = False,
    stall_clock: StallClock | None = None,
) -> bool:
    """Take the next step of the current restart, patch or replacement; return whether one was taken.

    The journal stays locked from choosing the step until its result is recorded, so an operator cannot send a
    command in between. ``counter`` is the sequence number of the last command that was sent before the pool's
    state was captured in ``snapshot``. If the journal has a newer command, the snapshot is out of date and no
    step is taken. With ``auto_heal``, the step can be to begin a repair.
    """
    with journal.exclusive(_JOURNAL_SECONDS) as work:
        if work.counter != counter:
            return False
        for image in new_failures(snapshot, work):
            journal.append(failure_entry(image))
        if auto_heal and (repair := repair_rule.assess(snapshot, work).start):
            journal.append(goal_entry(repair))
            logger.warning("automatic repair", partition=repair.partition, cause=repair.cause)
            return True
        timed_work = stall_clock.applied_to(work) if stall_clock else work
        decision = plan(snapshot, timed_work, time.time_ns() // 1_000_000)
        match decision:
            case Act(verb, partition, argument):
                code = "OK"
                try:
                    issue(journal, client, verb, partition, Issuer.CONTROLLER, argument)
                except EnclaveError as error:
                    code = error.code
                logger.info("command", verb=verb.value, partition=partition, code=code)
            case Halt(reason):
                journal.append({"kind": "halt", "by": Issuer.CONTROLLER.value, "reason": reason})
                logger.warning("halted", reason=reason)
            case Done():
                journal.append({"kind": "done"})
                logger.info("done")
            case Withdraw(reason):
                journal.append({"kind": "abandon", "by": Issuer.CONTROLLER.value, "reason": reason})
                logger.info("withdrawn", reason=reason)
            case _:
                return False
    return True


def run(
    settings: FabricSettings,
    client: EnclaveClient,
    journal: Journal,
    stop: threading.Event,
    logger: JsonLog,
) -> None:
    """Poll the partitions and carry out the requested maintenance until ``stop`` is set.

    The current polling round finishes first, which takes at most one RPC timeout.

    Raises:
        JournalDamaged: The journal was corrupted or edited.
        OSError: The journal cannot be written. No command is sent without a journal entry.
    """
    status_file = StatusFile(settings, logger)
    snapshot = initial_snapshot(settings.indexes)
    auto_heal_state: str | None = None
    stall_clock = StallClock()
    while not stop.is_set():
        work = journal.refresh()
        counter = work.counter
        goal_halted = auto_heal_state == repair_rule.Healing.OTHER_WORK and work.halted is not None
        snapshot, changes = observe(
            snapshot, client.get_status_of_all(auto_heal_state, goal_halted=goal_halted)
        )
        for change in changes:
            logger.info(
                "changed",
                partition=change.partition,
                what=change.what,
                before=change.before,
                after=change.after,
            )
        work = journal.refresh()
        stall_clock = stall_clock.after_round(snapshot, work, time.time_ns() // 1_000_000)
        status_file.update(snapshot, stall_clock.applied_to(work), time.monotonic())
        verdict = repair_rule.assess(snapshot, work) if settings.auto_heals() else None
        reported, auto_heal_state = auto_heal_state, verdict.state if verdict else AUTO_HEAL_OFF
        starts_repair = verdict is not None and verdict.start is not None
        if work.goal is not None or starts_repair or new_failures(snapshot, work):
            try:
                has_stepped = take_step(
                    journal,
                    client,
                    snapshot,
                    counter,
                    logger,
                    auto_heal=starts_repair,
                    stall_clock=stall_clock,
                )
                if has_stepped:  # the planner spaces out the repetitions of a command
                    continue
            except JournalLocked:  # an operator's command, possibly hung, has the lock: retry next round
                logger.warning("the journal is held")
        has_news = auto_heal_state != reported  # the partitions learn the state from the next poll
        stop.wait(WORK_SECONDS if work.running or starts_repair or has_news else POLL_SECONDS)


def serve(settings: FabricSettings) -> None:
    """Run the controller until SIGTERM or SIGINT. Call it from the main thread.

    Raises:
        AlreadyRunningError: Another controller holds the data directory.
        JournalDamaged: The journal was corrupted or edited.
        OSError: The data directory or the identity cannot be used.
    """
    stop = threading.Event()

    def end(_number: int, _frame: object) -> None:
        # Not stop.set() here: the handler interrupts stop.wait(), which may hold the lock that set() takes.
        threading.Thread(target=stop.set, daemon=True).start()

    logger = JsonLog(sys.stderr)
    data_directory = Path(settings.data_directory)
    data_directory.mkdir(mode=0o700, parents=True, exist_ok=True)
    harden(settings)
    with (
        lock_data_directory(data_directory),
        contextlib.closing(Journal(data_directory, settings.indexes)) as journal,
        EnclaveClient(settings) as client,
    ):
        journal.rotate_if_large()
        signal.signal(signal.SIGTERM, end)
        signal.signal(signal.SIGINT, end)
        logger.info(
            "started", pool_id=settings.pool_id, partitions=len(settings.partitions), hardening=in_force()
        )
        run(settings, client, journal, stop, logger)
        logger.info("ended", pool_id=settings.pool_id)
