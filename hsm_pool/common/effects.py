"""Tracks whether this process has changed a pool or a file. A command's failure is then not ``definite``.

A command does not need to report its changes. They are recorded where every change passes: in the clients of
the pool and the cloud, in ``atomic_write``, and where a signal is sent. Only code that bypasses these must
call :func:`record_change`. ``tests/integration/cli/rejected_commands`` finds a command that fails to do so.
"""

from __future__ import annotations

import threading
from collections.abc import Iterator
from contextlib import contextmanager

_has_changed = False  # without a lock, which a fork could inherit in the locked state
_are_files_disposable = False


def record_change() -> None:
    global _has_changed
    _has_changed = True


def record_local_change() -> None:
    """Record a change of a file or process, unless it is the work of a server in a background thread."""
    if threading.current_thread() is threading.main_thread() and not _are_files_disposable:
        record_change()


@contextmanager
def disposable_files() -> Iterator[None]:
    """Ignore the local changes of a block that writes only temporary files or caches.

    Changes of a pool are still recorded.
    """
    global _are_files_disposable
    previous = _are_files_disposable
    _are_files_disposable = True
    try:
        yield
    finally:
        _are_files_disposable = previous


def has_changed() -> bool:
    return _has_changed


def reset(*, has_changed: bool = False) -> None:
    """Start a command, or return to an earlier value after the later changes have been undone."""
    global _has_changed
    _has_changed = has_changed
