"""Finds and signals a pool's processes, and reads their users and namespaces (proc_pid_status(5))."""

from __future__ import annotations

import os
import re
import signal
import stat
import time
from collections.abc import Iterator
from contextlib import suppress
from pathlib import Path
from typing import Any

from hsm_pool.client.connection import (
    SUPERVISOR_LOCK,
    Connection,
    NoConnection,
    PoolElsewhere,
    is_locked,
    load_connection,
)
from hsm_pool.client.waiting import attempts
from hsm_pool.common import effects
from hsm_pool.node.process_control import pidfd
from hsm_pool.node.process_control.processes import HIDDEN, state_of

_KINDS = {
    "supervisor": "supervisor",
    "node_agent": "node agents",
    "partition": "partitions",
    "store_member": "store members",
    "fabric_controller": "fabric controller",
    "token_issuer": "cloud process",
    "gateway": "gateway",
}

_START_SECONDS = 120
"""How long an unresponsive pool is assumed to be starting, allowing for a busy machine."""
_GENERATIONS = 3
"""Depth of the process tree below the supervisor: two processes of bubblewrap, then the controller."""
_EXIT_SECONDS = 0.25
_STOP_SECONDS = 10.0
_LOCK_HOLDER = re.compile(r": FLOCK +ADVISORY +WRITE +(\d+) +\w+:\w+:(\d+) ")
"""Matches the process id and the inode in a line of /proc/locks."""


def supervisor_process_id(directory: Path) -> int | None:
    """Return the id that the pool's supervisor recorded, or None if no supervisor holds the lock file.

    The lock also holds across PID namespaces, so the id may be that of an unrelated process here. To use it,
    call :func:`local_supervisor`.
    """
    lock = directory / SUPERVISOR_LOCK
    if not is_locked(lock):
        return None
    try:
        with lock.open("rb") as file:
            text = file.read(32)
    except OSError:
        return None
    return int(text) if text.isdigit() else None


def local_supervisor(directory: Path) -> int | None:
    """Return the id of the pool's supervisor in this PID namespace, or None if the pool is not running.

    Raises:
        PoolElsewhere: The process with the recorded id does not hold the pool's lock file.
    """
    process_id = supervisor_process_id(directory)
    if process_id is None or _holds_lock(process_id, directory / SUPERVISOR_LOCK):
        return process_id
    time.sleep(_EXIT_SECONDS)  # an exiting process closes its files shortly before their locks are released
    if supervisor_process_id(directory) != process_id:
        return None
    place = "another container or on another machine"
    with suppress(NoConnection):
        if host := load_connection(directory).supervisor_host:
            place += f", with the host name {host}"
    raise PoolElsewhere(f"the pool runs in {place}")


def _holds_lock(process_id: int, lock: Path) -> bool:
    try:
        # /proc must show this process's own PID namespace, and the process must be in no nested one.
        if Path("/proc/self").readlink().name != str(os.getpid()):
            return False
        if innermost_process_id(process_id) not in {process_id, None}:
            return False
        try:
            return any(_is_open_for_writing(link, lock) for link in Path(f"/proc/{process_id}/fd").iterdir())
        except PermissionError:  # another user's process; root in a container may signal it all the same
            holders = _LOCK_HOLDER.findall(Path("/proc/locks").read_text())
            return (str(process_id), str(lock.stat().st_ino)) in holders
    except OSError:
        return False


def _is_open_for_writing(descriptor: Path, file: Path) -> bool:
    """A process that only checks the lock opens it for reading. The link's mode shows which it is."""
    try:
        return bool(descriptor.lstat().st_mode & stat.S_IWUSR) and descriptor.samefile(file)
    except FileNotFoundError:  # it was closed meanwhile
        return False


def startup_message(connection: Connection) -> str:
    """Return a message that the pool is still starting, or "" if it is not or has had enough time."""
    directory = Path(connection.data_directory)
    failed = any(count for entry in connection.partitions for count in entry.failures.values())
    try:
        # The supervisor writes its id there when it starts.
        seconds = int(time.time() - (directory / SUPERVISOR_LOCK).stat().st_mtime)
    except OSError:
        return ""
    if not 0 <= seconds < _START_SECONDS or failed or supervisor_process_id(directory) is None:
        return ""
    return f"the pool is starting ({seconds} s so far): mhsm up waits until it is ready, mhsm down stops it"


def signal_own(process_id: int, number: signal.Signals, directory: Path) -> bool:
    """Send a signal to a process, but only if it is the pool's supervisor or a descendant of it.

    Return whether the signal was sent. Every signal to a recorded id must go through this function, because
    the kernel reuses ids, and each PID namespace has its own.

    Raises:
        PoolElsewhere: The pool's processes are not in this PID namespace.
    """
    return signal_descendant(process_id, number, local_supervisor(directory))


def signal_descendant(process_id: int, number: signal.Signals, supervisor: int | None) -> bool:
    """Like :func:`signal_own`, for a caller that has already identified the supervisor."""
    if supervisor is None:
        return False
    was_sent = pidfd.signal_if(process_id, number, lambda: _descends_from(process_id, supervisor))
    if was_sent:
        effects.record_local_change()
    return was_sent


def stop_pool(directory: Path) -> None:
    """Stop a pool, and any ``mhsm up`` that is still starting it. Kill them if they do not exit in time."""
    for number in (signal.SIGTERM, signal.SIGKILL):
        signaled: set[int] = set()
        for is_last in attempts(_STOP_SECONDS):
            remaining = _pool_starters(directory)
            if not remaining or is_last:
                break
            for process_id in remaining - signaled:
                with suppress(ProcessLookupError):
                    os.kill(process_id, number)
            signaled |= remaining


def _pool_starters(directory: Path) -> set[int]:
    """Return the ids of a pool's ``mhsm up`` commands and supervisors, including one that has no lock yet."""
    found = set()
    options = [b"\0--data-dir%b%b\0" % (separator, bytes(directory)) for separator in (b"\0", b"=")]
    for process_id, command in process_files("cmdline").items():
        starts_pool = b"\0up\0" in command or b"\0hsm_pool.node.supervisor\0" in command
        if starts_pool and any(option in command for option in options) and _is_own(process_id):
            found.add(process_id)
    with suppress(PoolElsewhere):
        if supervisor := local_supervisor(directory):
            found.add(supervisor)
    return found


def suspended_process_id(directory: Path) -> int | None:
    """Return the id of a suspended process of a pool. It is found by its parent, which nobody can fake."""
    try:
        supervisor = local_supervisor(directory)
    except PoolElsewhere:
        return None
    if supervisor is None:
        return None
    for process_id, status in process_files("status").items():
        if b"\nState:\tT" in status and _descends_from(process_id, supervisor):
            return process_id
    return None


def process_files(name: str) -> dict[int, bytes]:
    """Return the content of /proc/PID/NAME for each process that this user may inspect."""
    found = {}
    for entry in Path("/proc").iterdir():
        if entry.name.isdigit():
            with suppress(OSError):
                found[int(entry.name)] = (entry / name).read_bytes()
    return found


def _is_own(process_id: int) -> bool:
    return _status_field(process_id, "Uid:", 1) == os.getuid()


def _descends_from(process_id: int, supervisor: int) -> bool:
    ancestors = list(_ancestors(process_id))
    if supervisor in ancestors:
        return True
    # The parent of a hidden process is unknown, but a pool's processes inherit the supervisor's group.
    oldest = ancestors[-1]
    return state_of(oldest) == HIDDEN and pidfd.group_of(oldest) == pidfd.group_of(supervisor)


def _ancestors(process_id: int) -> Iterator[int]:
    """Yield the ids of a process and of its nearest ancestors."""
    yield process_id
    parent: int | None = process_id
    for _ in range(_GENERATIONS):
        parent = _status_field(parent, "PPid:", 1)
        if not parent:
            return
        yield parent


def inspect_users(connection: Connection) -> dict[str, Any]:
    """Report which Unix users the pool's processes run as.

    In the result, ``user_ids`` maps each kind of process to a list of user ids. ``separated`` is true if no
    two kinds of process share a user. If it is false, ``reason`` holds the supervisor's explanation.
    """
    try:
        local_supervisor(Path(connection.data_directory))
    except PoolElsewhere:
        reason = "not known, because the pool runs in another container or on another machine"
        return {"separated": False, "reason": reason, "user_ids": {}}
    found: dict[str, set[int]] = {}
    for kind, process_id in _processes(connection):
        user_id = _status_field(process_id, "Uid:", 2)
        if user_id is not None:
            found.setdefault(kind, set()).add(user_id)
    users = [user_id for user_ids in found.values() for user_id in user_ids]
    separated = len(users) == len(set(users)) and len(found) > 1
    return {
        "separated": separated,
        "reason": "" if separated else str(connection.users.get("reason", "")),
        "user_ids": {kind: sorted(user_ids) for kind, user_ids in found.items()},
    }


def format_users(users: dict[str, Any]) -> str:
    """Format the result of :func:`inspect_users` as a line for ``mhsm status``."""
    if not users["separated"]:
        return f"users: not separated: {users['reason'] or 'the reason is not known'}"
    parts = [f"{_KINDS[kind]} {', '.join(map(str, found))}" for kind, found in users["user_ids"].items()]
    return f"users: {'; '.join(parts)}"


def has_separate_namespaces(process_id: int | None, other: int | None) -> bool:
    """Return whether two processes are in different PID namespaces and different mount namespaces."""
    try:
        return all(
            Path(f"/proc/{process_id}/ns/{kind}").readlink() != Path(f"/proc/{other}/ns/{kind}").readlink()
            for kind in ("pid", "mnt")
        )
    except OSError:
        return False


def innermost_process_id(process_id: int) -> int | None:
    """Return a process's id inside its own PID namespace."""
    return _status_field(process_id, "NSpid:", -1)


def _processes(connection: Connection) -> Iterator[tuple[str, int | None]]:
    yield "supervisor", connection.supervisor_process_id
    for entry in connection.partitions:
        yield from entry.process_ids.items()
    yield "fabric_controller", connection.fabric_controller["process_id"]
    if connection.token_issuer and "process_id" in connection.token_issuer:
        yield "token_issuer", connection.token_issuer["process_id"]
    if connection.gateway:
        yield "gateway", connection.gateway.process_id


def _status_field(process_id: int | None, name: str, position: int) -> int | None:
    try:
        lines = Path(f"/proc/{process_id}/status").read_text().splitlines()
    except OSError:
        return None
    return next((int(line.split()[position]) for line in lines if line.startswith(name)), None)


def shared_process_ids(connection: Connection) -> dict[str, int | None]:
    """Return the recorded ids of the processes that all nodes of this machine share."""
    return {
        "supervisor": connection.supervisor_process_id,
        "fabric_controller": connection.fabric_controller.get("process_id"),
        "token_issuer": (connection.token_issuer or {}).get("process_id"),
    }
