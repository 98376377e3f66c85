"""The controller's write-ahead journal of goals (restart, patch, replace) and the commands sent for them.

The journal is an append-only file of ``<CRC-32 in hex> <JSON>`` lines, synced on every append. The controller
and operator commands share it. A writer holds the file lock until its command completes, so commands are sent
in the order of their sequence numbers (counters). If a crash leaves the last line incomplete, that line is
removed. This is safe because a command is sent only after its line has been synced. Damage to an earlier line
stops the controller with an error.
"""

from __future__ import annotations

import json
import os
import time
import zlib
from collections.abc import Collection, Iterator
from contextlib import contextmanager, suppress
from pathlib import Path
from typing import Any, Final

from fabric_controller.own_files import UnsafeFile, open_own_file
from fabric_controller.versions import newer_format_error
from fabric_controller.work import Entry, InvalidEntry, Work, checkpoint_entry, fold

with suppress(ImportError):  # on Windows, mhsm-fabric must get far enough to say that it needs Linux
    import fcntl

JOURNAL_FILE: Final = "journal"
OLD_JOURNAL_FILE: Final = "journal.1"

JOURNAL_BYTES_MAX: Final = 1024 * 1024
"""Size at which the journal is rotated, provided that no restart, patch or replacement is unfinished."""

_READ_BYTES_MAX: Final = 64 * JOURNAL_BYTES_MAX


LOCK_SECONDS: Final = 15.0
"""How long a command waits for the journal lock. Another command holds the lock for at most 10 s."""

_LOCK_POLL_SECONDS = 0.05


class JournalLocked(Exception):
    """Another process did not release the journal lock in time."""


class JournalDamaged(Exception):
    """The journal was corrupted or edited."""

    hint = "keep the file as evidence, move it away, and start the controller again"
    """Recovery advice for the operator."""


class JournalVersionMismatch(JournalDamaged):
    """The journal is intact but was written by a different version of the controller."""

    hint = ""


def _line(entry: Entry) -> bytes:
    text = json.dumps(entry, separators=(",", ":"), sort_keys=True).encode()
    return f"{zlib.crc32(text):08x} ".encode() + text + b"\n"


def _entry(line: bytes) -> dict[str, Any] | None:
    checksum, _, text = line.partition(b" ")
    try:
        if int(checksum, 16) != zlib.crc32(text):
            return None
        entry = json.loads(text)
    except (ValueError, RecursionError):
        return None
    return entry if isinstance(entry, dict) else None


def read_entries(content: bytes) -> tuple[list[dict[str, Any]], int]:
    """Return a journal's entries and their total length in bytes, excluding an incomplete last line.

    Raises:
        JournalDamaged: A line is damaged, and it is not the last one.
    """
    entries: list[dict[str, Any]] = []
    offset = 0
    for line in content.splitlines(keepends=True):
        entry = _entry(line[:-1]) if line.endswith(b"\n") else None
        if entry is None:
            if offset + len(line) < len(content):
                raise JournalDamaged(f"the journal is damaged at byte {offset}")
            break
        entries.append(entry)
        offset += len(line)
    return entries, offset


def _check_version(entries: list[dict[str, Any]]) -> None:
    other = next(filter(None, map(newer_format_error, entries)), None)
    if other:
        raise JournalVersionMismatch(f"unsupported journal format version: the journal was {other}")


class Journal:
    """The file in which the controller records requested maintenance and the commands that it sends.

    An instance is not thread-safe, but several processes may have the same file open.

    Raises:
        JournalDamaged: A line other than the last is corrupt, or the file is a link or is owned by
            another user.
        OSError: The file cannot be read or created.
    """

    def __init__(self, data_directory: Path, pool: Collection[int]) -> None:
        """Open and read the journal in ``data_directory``. ``pool`` holds the indexes of the partitions."""
        self._pool = frozenset(pool)
        data_directory.mkdir(mode=0o700, parents=True, exist_ok=True)
        self._directory = data_directory
        self._path = data_directory / JOURNAL_FILE
        self._descriptor = self._open()
        self._offset = 0
        """The end of the last complete entry that was read. Bytes after it are unread or torn."""
        self.work = Work()
        """The result of replaying all entries before ``_offset``."""
        self.refresh()

    def close(self) -> None:
        os.close(self._descriptor)

    def refresh(self) -> Work:
        """Read any newly appended entries and return the resulting state, or raise JournalDamaged."""
        if os.fstat(self._descriptor).st_nlink == 0:  # rotated by another process
            os.close(self._descriptor)
            self._descriptor = self._open()
            self._offset = 0
            self.work = Work()
        content = os.pread(self._descriptor, _READ_BYTES_MAX, self._offset)
        entries, length = read_entries(content)
        _check_version(entries)
        try:
            for entry in entries:
                self.work = fold(self.work, entry, self._pool)
        except InvalidEntry as error:
            raise JournalDamaged(str(error)) from None
        self._offset += length
        return self.work

    @contextmanager
    def exclusive(self, wait_seconds: float = LOCK_SECONDS) -> Iterator[Work]:
        """Lock the journal and read its new entries. Other processes then cannot append or send commands.

        Raises:
            JournalLocked: Another process, probably hung, held the lock for ``wait_seconds``.
        """
        deadline = time.monotonic() + wait_seconds
        while True:
            self._lock(deadline)
            if os.fstat(self._descriptor).st_nlink:
                break
            self.refresh()
        try:
            self.refresh()
            # No other writer is active, so trailing bytes are a torn entry that was never acted on.
            os.ftruncate(self._descriptor, self._offset)
            yield self.work
        finally:
            fcntl.flock(self._descriptor, fcntl.LOCK_UN)

    def _lock(self, deadline: float) -> None:
        while True:
            try:
                return fcntl.flock(self._descriptor, fcntl.LOCK_EX | fcntl.LOCK_NB)
            except BlockingIOError:
                if time.monotonic() >= deadline:
                    raise JournalLocked("another process has locked the controller's journal") from None
                time.sleep(_LOCK_POLL_SECONDS)

    def append(self, entry: Entry) -> Work:
        """Append a timestamped entry and sync it to disk. The caller must hold :meth:`exclusive`."""
        line = _line({**entry, "time_ms": time.time_ns() // 1_000_000})
        os.pwrite(self._descriptor, line, self._offset)
        os.fdatasync(self._descriptor)
        return self.refresh()

    def rotate_if_large(self) -> None:
        """If the journal file is large, atomically replace it with a new file that holds one summary entry.

        Nothing is done while a restart, patch or replacement is unfinished. Call this when the controller
        starts.
        """
        with self.exclusive() as work:
            if self._offset < JOURNAL_BYTES_MAX or work.goal is not None:
                return
            new = self._directory / f"{JOURNAL_FILE}.new"
            new.unlink(missing_ok=True)
            descriptor = os.open(new, os.O_RDWR | os.O_CREAT | os.O_EXCL | os.O_CLOEXEC, 0o600)
            entry = {**checkpoint_entry(work), "time_ms": time.time_ns() // 1_000_000}
            os.write(descriptor, _line(entry))
            os.fsync(descriptor)
            os.close(descriptor)
            old = self._directory / OLD_JOURNAL_FILE
            old.unlink(missing_ok=True)
            old.write_bytes(self._path.read_bytes())
            old.chmod(0o600)
            new.replace(self._path)
            self._sync_directory()

    def history(self) -> list[dict[str, Any]]:
        """Return all entries, the oldest first, or raise JournalDamaged."""
        self.refresh()
        return read_entries(os.pread(self._descriptor, self._offset, 0))[0]

    def _open(self) -> int:
        try:
            descriptor = open_own_file(self._path, os.O_RDWR | os.O_CREAT)
        except UnsafeFile as error:
            raise JournalDamaged(str(error)) from None
        try:
            found = os.fstat(descriptor)
            owner = self._directory.stat()
            if found.st_uid not in {owner.st_uid, os.geteuid()}:
                raise JournalDamaged(f"{self._path} is owned by another user")
            if os.geteuid() == 0:  # the controller may read it as another user
                os.fchown(descriptor, owner.st_uid, owner.st_gid)
        except BaseException:
            os.close(descriptor)
            raise
        self._sync_directory()
        return descriptor

    def _sync_directory(self) -> None:
        descriptor = os.open(self._directory, os.O_RDONLY | os.O_CLOEXEC)
        try:
            os.fsync(descriptor)
        finally:
            os.close(descriptor)
