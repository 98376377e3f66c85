"""Explains why a process keeps exiting, using its log."""

from __future__ import annotations

import json
import os
import re
from pathlib import Path

from hsm_pool.client.connection import Connection
from hsm_pool.common.files.regular_files import open_own_file
from hsm_pool.common.printable import is_printable
from hsm_pool.node.files import damage, unusable

FAILURES_SHOWN = 2
"""How often in a row a process must exit before the status reports it. One exit may be a deliberate kill."""
_FAILURES_MIN = 5
"""How often in a row a process must exit soon after its start before the pool's start counts as failed.

The first few exits may have a transient cause.
"""
_LOG_BYTES_MAX = 512 * 1024
"""Enough for a fatal error of etcd, which is followed by the stacks of all goroutines."""
_GO_CRASH = re.compile(r"(panic|fatal error|SIG[A-Z]{3,4}): ")
_GO_FRAME = re.compile(r"\t\S{1,300}\.go:\d")
_PLAIN_NOTICE = re.compile(r"[0-9-]{10} [0-9:.]{8,18} [WNID] \| ")
"""A record below the error level from the packages of etcd 3.4 that do not log JSON."""
_USAGE = "Usage:"
"""The start of the help text that etcd prints after an error in its options."""
_TEXT_LENGTH_MAX = 300
_LOGS = 5
_SERIOUS = frozenset({"error", "critical", "fatal", "panic"})
_START_FAILED = "cannot start process"
"""The warning in the parent's log for a process that never ran, and so logged nothing itself."""
_SERVER_STOPS = "server error"
"""The warning with which etcd stops itself. Whatever it logs afterwards is a consequence."""
_DETAILS = ("endpoint", "error", "reason", "cause", "kind", "file")
"""Log fields that add detail to an error."""
PROCESSES = {
    "store_member": ("store member", "store"),
    "partition": ("process", "partition"),
    "node_agent": ("node agent", "node-agent-{index}"),
}
"""The display name and log file name of each of a node's processes. They are in dependency order."""
_CLOUD_PROCESSES = {
    "cloud_process": ("cloud process", "token-issuer/token-issuer.log"),
    "gateway": ("gateway", "gateway/gateway.log"),
}


def failed_nodes(connection: Connection) -> list[int]:
    """Return the indexes of the nodes that have a process that keeps exiting."""
    entries = connection.partitions
    return [entry.index for entry in entries if max(entry.failures.values(), default=0) >= _FAILURES_MIN]


def cloud_failures(connection: Connection, failures_min: int = _FAILURES_MIN) -> dict[str, str]:
    """Return why the cloud process and the gateway keep exiting, if they do, by their field names."""
    directory = Path(connection.data_directory)
    found = {}
    for name, (what, log) in _CLOUD_PROCESSES.items():
        if connection.failures.get(name, 0) >= failures_min:
            reason = _damage(directory, f"{Path(log).parent}/")
            reason = reason or _logged_reason(directory / log, directory / "supervisor.log")
            found[name] = f"the {what} does not stay up, so Azure programs cannot sign in: {reason}"
    return found


def _damage(directory: Path, prefix: str) -> str:
    found = damage.find_in_all_pools(directory)
    found += unusable.find(directory, found)
    return damage.describe([each for each in found if each.path.is_relative_to(directory / prefix)])


def process_failure(connection: Connection) -> str | None:
    """Return why one of the pool's processes keeps exiting, or None if none does."""
    for name, (what, log) in PROCESSES.items():
        for entry in connection.partitions:
            if entry.failures.get(name, 0) >= _FAILURES_MIN:
                file = Path(entry.log_directory) / f"{log.format(index=entry.index)}.log"
                agent_log = file.with_name(f"node-agent-{entry.index}.log")
                supervisor_log = Path(connection.data_directory, "supervisor.log")
                reason = _damage(Path(connection.data_directory), f"nodes/{entry.index}")
                reason = reason or _logged_reason(file, supervisor_log if file == agent_log else agent_log)
                return f"partition {entry.index}: its {what} does not stay up: {reason}"
    return None


def last_errors(connection: Connection) -> dict[tuple[int, str], str]:
    """Return the last error of each process that keeps exiting, by its node and its key in PROCESSES."""
    return {
        (entry.index, name): _last_error_of_any_start(
            Path(entry.log_directory, f"{log.format(index=entry.index)}.log")
        )
        for entry in connection.partitions
        for name, (_, log) in PROCESSES.items()
        if entry.failures.get(name, 0) >= FAILURES_SHOWN
    }


def _logged_reason(log: Path, parent_log: Path) -> str:
    if message := _last_error_of_any_start(log):
        return f"{message} ({log})"
    if message := last_error(parent_log):
        return f"{message} ({parent_log})"
    return f"no reason was logged ({log})"


def _last_error_of_any_start(log: Path) -> str:
    newest_first = [log, *(log.with_name(f"{log.stem}.{number}.log") for number in range(1, _LOGS))]
    return next(filter(None, map(last_error, newest_first)), "")


def last_error(log: Path, begin: int = 0) -> str:
    """Return the last error after byte ``begin`` of a JSON log, which may end with a crash's plain output."""
    try:
        # The log is written by a different Unix user.
        with os.fdopen(open_own_file(log, os.O_RDONLY), "rb") as file:
            size = file.seek(0, 2)
            file.seek(max(begin, size - _LOG_BYTES_MAX))
            lines = file.read(_LOG_BYTES_MAX).decode(errors="replace").splitlines()
    except OSError:
        return ""
    for line in reversed(_up_to_reason(lines)):
        message = _error_message(line)
        if message:
            return "".join(filter(is_printable, message))[:_TEXT_LENGTH_MAX]
    return ""


def _up_to_reason(lines: list[str]) -> list[str]:
    """Remove what etcd prints after the reason for its exit, such as stacks. Python's precede the reason.

    A panic is removed too if it only repeats a JSON record, which has more detail.
    """
    for index, line in enumerate(lines):
        if line == _USAGE:
            return lines[:index]
        if f'"msg":"{_SERVER_STOPS}"' in line:
            return lines[: index + 1]
        if crash := _GO_CRASH.match(line):
            earlier = lines[:index]
            if earlier and _error_message(earlier[-1]).startswith(line[crash.end() :]):
                return earlier
            return [*earlier, line]
    if any(map(_GO_FRAME.match, lines)):  # the reason precedes the part that was read
        return []
    return lines


def _error_message(line: str) -> str:
    try:
        event = json.loads(line)
    except (ValueError, RecursionError):
        return "" if _PLAIN_NOTICE.match(line) else line.strip()
    if not isinstance(event, dict):
        return ""
    name = str(event.get("event") or event.get("msg"))
    if event.get("level") not in _SERIOUS and name not in {_START_FAILED, _SERVER_STOPS}:
        return ""
    return ": ".join([name, *(str(event[field]) for field in _DETAILS if event.get(field))])
