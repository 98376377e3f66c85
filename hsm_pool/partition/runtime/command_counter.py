"""Replay protection: each command from the fabric controller runs at most once, even across crashes.

Each command carries a counter and an expiry time. The partition writes the counter to disk and syncs it
*before* it runs the command. It rejects any command whose counter is not higher than the stored one, even
after a restart. This supports guarantee G5, which limits what an untrusted controller can do.

A partition with a new data directory has no stored counter, so it accepts a replayed command that has not
expired yet. To keep that window short, a command's expiry time may be at most a minute in the future.
"""

from __future__ import annotations

import threading
from contextlib import suppress
from pathlib import Path

from hsm_pool import limits
from hsm_pool.common.files.atomic_write import write_atomically
from hsm_pool.errors import CommandStale

_FILE = "fabric-command-counter"


class CommandCounter:
    """Persists the counter of the last command accepted from the fabric controller. Thread-safe.

    The controller is the only sender of these commands, so one counter is enough.
    """

    def __init__(self, data_directory: Path) -> None:
        self._path = data_directory / _FILE
        self._lock = threading.Lock()
        self._last = int(self._path.read_text()) if self._path.exists() else 0

    def accept(self, counter: int, expires_ms: int, now_ms: int) -> None:
        """Validate a command's counter and expiry, and return once the counter is on disk.

        Raises:
            CommandStale: The command is a replay, is out of order, or has an invalid expiry time.
            OSError: The counter cannot be written, so the command must not run.
        """
        latest_ms = now_ms + limits.COMMAND_SECONDS_MAX * 1000
        if not now_ms < expires_ms <= latest_ms:
            raise CommandStale("the command has expired, or its expiry time is too far in the future")
        # Counters cannot run ahead of the clock, so nobody can exhaust them.
        if counter > expires_ms:
            raise CommandStale(
                "the command's counter is too high: it must not be greater than the command's expiry time, "
                "expressed in Unix milliseconds"
            )
        with self._lock:
            # Ignore a counter stored while the clock was ahead: it would block all commands until then.
            if counter <= self._last <= latest_ms:
                raise CommandStale(
                    "the command is a replay or is out of order: "
                    "a command with this counter or a higher one was already accepted"
                )
            # If the directory was deleted, the next process has no counter anyway. This one must still
            # accept a drain, or it could not be replaced.
            with suppress(FileNotFoundError):
                write_atomically(self._path, str(counter).encode())
            self._last = counter
