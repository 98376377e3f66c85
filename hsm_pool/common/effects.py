"""Tracks whether this process has changed a pool or a file. A command's failure is then not ``definite``.

A command does not need to report its changes. They are recorded where every change passes: in the clients of
the pool and the cloud, in ``atomic_write``, and where a signal is sent. Only code that bypasses these must
call :func:`record_change`. ``tests/integration/cli/rejected_commands`` finds a command that fails to do so.
"""

from __future__ import annotations

import threading

_has_changed = False  # without a lock, which a fork could inherit in the locked state


def record_change() -> None:
    global _has_changed
    _has_changed = True


def record_local_change() -> None:
    """Record a change of a file or process, unless it is the work of a server in a background thread."""
    if threading.current_thread() is threading.main_thread():
        record_change()


def has_changed() -> bool:
    return _has_changed


def reset(*, has_changed: bool = False) -> None:
    """Start a command, or return to an earlier value after the later changes have been undone."""
    global _has_changed
    _has_changed = has_changed
