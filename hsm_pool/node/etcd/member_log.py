"""Reads how far an etcd member's write-ahead log reaches, and checks that it still does.

etcd itself refuses to start with most damage to its files. But it creates a new log if it finds no segment,
and it accepts a newest segment that ends early, as if the missing records had never been written.
"""

from __future__ import annotations

import os
import zlib
from collections.abc import Callable
from contextlib import suppress
from pathlib import Path
from typing import BinaryIO, Final, TypeVar

from hsm_pool.common import logs
from hsm_pool.common.files.atomic_write import fsync_path
from hsm_pool.common.process.threads import WorkerPool
from hsm_pool.node import file_user
from hsm_pool.node.etcd.disk_rule import LogMark
from hsm_pool.node.etcd.wal_frames import SEGMENT_BYTES_MAX, frames, segment_number, segments

_T = TypeVar("_T")
_log = logs.ProblemLogger()
_CHUNK_BYTES: Final = 1024 * 1024


def exists(data_directory: Path) -> bool:
    return includes(data_directory, None)


def includes(data_directory: Path, mark: LogMark | None) -> bool:
    """Return whether the member has a log, and that log has all records up to ``mark``."""
    try:
        segment = _newest_segment(data_directory)
        with _open(segment) as file:
            if next(frames(file), None) is None:
                return False
            number = segment_number(segment)
            if mark is None or number > mark.segment:
                return True  # etcd verifies that each segment continues the previous one
            file.seek(0)
            return number == mark.segment and _checksum(file, mark.size_bytes, 0) == mark.checksum
    except PermissionError:  # this thread could not become the member's user
        return os.path.isdir(data_directory / "member" / "wal")  # noqa: PTH112 - it never raises
    except OSError:
        return False


def advance(data_directory: Path, mark: LogMark | None) -> LogMark | None:
    """Return a later mark than ``mark``, or None if the log has not grown. Raise OSError.

    The mark excludes the last record, which etcd may still be writing.
    """
    segment = _newest_segment(data_directory)
    start = LogMark(segment_number(segment), 0, 0)
    if mark and mark.segment > start.segment:
        return None
    if mark and mark.segment == start.segment:
        start = mark
    with _open(segment) as file:
        end = _last_record_offset(file, start.size_bytes)
        if end == start.size_bytes:
            return None
        file.seek(start.size_bytes)
        checksum = _checksum(file, end - start.size_bytes, start.checksum)
        # etcd may not have synced these records yet, and a power cut must not leave the mark ahead of them.
        os.fdatasync(file.fileno())
    if checksum is None:
        return None
    if start.size_bytes == 0:
        fsync_path(segment.parent)
    return LogMark(start.segment, end, checksum)


def _newest_segment(data_directory: Path) -> Path:
    newest = max(segments(data_directory), default=None)
    if newest is None:
        raise FileNotFoundError
    return newest


def _remove_old_repair_copies(data_directory: Path) -> None:
    with suppress(OSError):  # the copies only take space
        for copy in sorted(data_directory.glob("member/wal/*.wal.broken"))[:-1]:
            copy.unlink()


def _open(segment: Path) -> BinaryIO:
    # The member could have replaced the file with a pipe.
    return open(segment, "rb", opener=lambda path, flags: os.open(path, flags | os.O_NONBLOCK))


def _last_record_offset(file: BinaryIO, start: int) -> int:
    return max((frame.offset for frame in frames(file, start)), default=start)


def _checksum(file: BinaryIO, size_bytes: int, checksum: int) -> int | None:
    """Continue a CRC-32 over the next bytes of a file. Return None if the file ends before them."""
    remaining = min(size_bytes, SEGMENT_BYTES_MAX)
    while remaining:
        chunk = file.read(min(remaining, _CHUNK_BYTES))
        if not chunk:
            return None
        checksum = zlib.crc32(chunk, checksum)
        remaining -= len(chunk)
    return checksum


class MemberLog:
    """Reads a member's log for its node agent, as ``user`` if that is given. Thread-safe."""

    def __init__(self, data_directory: Path, user: int | None = None) -> None:
        self._directory = data_directory
        self._checked: tuple[Path, int] | None = None
        """The newest segment and its modification time at the last check, if the log had one."""
        self._was_checked = False
        self._worker: WorkerPool | None = None
        if user is not None:
            self._worker = WorkerPool(1, "member-log")
            self._run(lambda: _access_files_as(user))

    def close(self) -> None:
        if self._worker:
            self._worker.shutdown()

    def check(self, mark: LogMark | None) -> bool:
        """See :func:`includes`."""
        self._checked = self._run(self._modification)
        self._was_checked = True
        return self._run(lambda: includes(self._directory, mark))

    def advance(self, mark: LogMark | None) -> LogMark | None:
        """See :func:`advance`. The result is also None until the member has opened the checked log.

        After a power cut, a log can end with a torn record and others behind it, all of which etcd removes.
        """
        if not self._was_checked or self._run(self._modification) == self._checked:
            return None
        try:
            return self._run(lambda: advance(self._directory, mark))
        except OSError:  # the check before the member's next start decides
            return None

    def is_missing(self) -> bool:
        """Return whether the log has no segment. Other errors can be temporary, and do not count."""
        try:
            self._run(lambda: _newest_segment(self._directory))
        except OSError as error:
            return isinstance(error, FileNotFoundError)
        return False

    def database_bytes(self) -> int:
        """Return the size of the database beside the log. Raise OSError."""
        return self._run((self._directory / "member" / "snap" / "db").stat).st_size

    def read(self, reader: Callable[[Path], _T]) -> _T:
        """Call a function with the member's directory, as the member's user."""
        return self._run(lambda: reader(self._directory))

    def remove_old_repair_copies(self) -> None:
        """Delete all but the newest of the copies that etcd leaves when it repairs a torn segment."""
        self._run(lambda: _remove_old_repair_copies(self._directory))

    def _modification(self) -> tuple[Path, int] | None:
        try:
            segment = _newest_segment(self._directory)
            return segment, segment.stat().st_mtime_ns
        except OSError:
            return None

    def _run(self, function: Callable[[], _T]) -> _T:
        if self._worker is None:
            return function()
        return self._worker.submit(function).result()


def _access_files_as(user: int) -> None:
    try:
        file_user.access_files_as(user)
    except PermissionError:
        _log.warning("cannot read the store member's log, so damage to it can go undetected")
