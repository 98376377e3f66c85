"""Changes files so that the change is atomic, and survives a power failure once the function has returned.

All other packages use this module, so it must not import any of them.
"""

from __future__ import annotations

import errno
import os
import secrets
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from itertools import takewhile
from pathlib import Path

from hsm_pool.common import effects

_TEMPORARY_SUFFIX = ".new"
_CONCURRENT_SYNCS = 16
_WITHOUT_TMPFILE = {errno.EOPNOTSUPP, errno.EISDIR, errno.ENOENT}
"""The errors that open(2) returns if the file system or kernel does not support O_TMPFILE."""
_WITHOUT_LINKS = {errno.EPERM, errno.EOPNOTSUPP, errno.ENOSYS}


def write_atomically(path: Path, content: bytes, mode: int = 0o600, *, is_cache: bool = False) -> None:
    """Replace a file atomically: it has either the old or the new content, even after a crash.

    Threads and processes may write the same path concurrently; the last rename wins. A command that has
    written only a cache has not changed anything; see ``effects``.
    """
    temporary = path.with_name(f"{path.name}.{secrets.token_hex(8)}{_TEMPORARY_SUFFIX}")
    descriptor = os.open(temporary, os.O_WRONLY | os.O_CREAT | os.O_EXCL | getattr(os, "O_BINARY", 0), mode)
    try:
        try:
            _write_and_sync(descriptor, content, path)
        finally:
            os.close(descriptor)
        temporary.replace(path)
    except BaseException:
        temporary.unlink(missing_ok=True)
        raise
    if not is_cache:
        effects.record_local_change()
    fsync_path(path.parent)


def write_new_file(path: Path, content: bytes, mode: int = 0o600) -> None:
    """Create a new file atomically: if the process is killed, the file is either complete or absent.

    The content is written to an unnamed file (O_TMPFILE), which disappears with the process, and is synced
    before it is linked into place. File systems without O_TMPFILE (many FUSE and network ones) use a hidden
    file in the same directory instead, which kill -9 may leave behind.

    The file's directory must exist. The umask is applied to ``mode``.

    Raises:
        FileExistsError: The file already exists; it is left unchanged.
        OSError: The file cannot be written.
    """
    if not hasattr(os, "O_DIRECTORY"):
        _write_on_windows(path, content)
        return
    directory = os.open(path.parent, os.O_RDONLY | os.O_DIRECTORY | os.O_CLOEXEC)
    try:
        with _temporary_file(path, directory, mode) as (descriptor, source):
            _write_and_sync(descriptor, content, path)
            _link(source, path, directory)
            effects.record_local_change()
        os.fsync(directory)
    finally:
        os.close(directory)


def publish(temporary: Path, target: Path) -> None:
    """Sync a finished file or directory tree, and rename it to ``target``."""
    from concurrent.futures import ThreadPoolExecutor  # slow to import

    paths = [path for path in temporary.rglob("*") if not path.is_symlink()]
    with ThreadPoolExecutor(_CONCURRENT_SYNCS) as threads:  # concurrent syncs share journal commits
        list(threads.map(fsync_path, [temporary, *paths]))
    temporary.rename(target)
    effects.record_local_change()
    fsync_path(target.parent)


def create_directories(directory: Path, mode: int = 0o777) -> None:
    """Create a directory and its parents if they are missing. The parents get the default mode."""
    missing = list(takewhile(lambda path: not path.exists(), (directory, *directory.parents)))
    directory.mkdir(mode=mode, parents=True, exist_ok=True)
    for path in missing:
        with suppress(PermissionError):  # the parent is writable but not readable
            fsync_path(path.parent)


def remove_durably(path: Path) -> None:
    """Delete a file if it exists."""
    with suppress(FileNotFoundError):
        path.unlink()
        effects.record_local_change()
        fsync_path(path.parent)


def fsync_path(path: Path) -> None:
    """Flush a file's content, or a directory's entries, to disk so that they survive a power failure."""
    flags = os.O_RDONLY
    if not hasattr(os, "O_DIRECTORY"):  # Windows can sync only a file that is open for writing
        if path.is_dir():
            return
        flags = os.O_RDWR
    descriptor = os.open(path, flags)
    try:
        with _naming(path):
            os.fsync(descriptor)
    finally:
        os.close(descriptor)


def remove_temporary_files(directory: Path) -> None:
    """Delete the temporary files that interrupted writes left in a directory.

    No other process or thread may be writing to the directory.
    """
    for path in directory.glob(f"*{_TEMPORARY_SUFFIX}"):
        path.unlink(missing_ok=True)


def _write_and_sync(descriptor: int, content: bytes, path: Path) -> None:
    remaining = memoryview(content)
    with _naming(path):
        while remaining:
            remaining = remaining[os.write(descriptor, remaining) :]
        os.fsync(descriptor)


@contextmanager
def _naming(path: Path) -> Iterator[None]:
    """Add the path to an error of a call on a descriptor, such as that of a full disk."""
    try:
        yield
    except OSError as error:
        error.filename = str(path)
        raise


def _write_on_windows(path: Path, content: bytes) -> None:
    """Create a new file on Windows, which has no directory descriptors.

    No mode is set, because the file inherits its permissions from the directory.
    """
    hidden = path.with_name(_hidden_name(path))
    try:
        with hidden.open("xb") as file:
            _write_and_sync(file.fileno(), content, path)
        os.link(hidden, path)
        effects.record_local_change()
    finally:
        hidden.unlink(missing_ok=True)


def _hidden_name(path: Path) -> str:
    return f".{path.name[:100]}.{secrets.token_hex(8)}.partial"


def _open_unnamed(directory: Path, mode: int) -> int:
    if not hasattr(os, "O_TMPFILE"):  # macOS
        raise OSError(errno.EOPNOTSUPP, os.strerror(errno.EOPNOTSUPP))
    return os.open(directory, os.O_WRONLY | os.O_TMPFILE | os.O_CLOEXEC, mode)


def _link(source: str, path: Path, directory: int) -> None:
    try:
        # src_dir_fd makes Python use linkat(2), which can follow the /proc symlink.
        os.link(source, path.name, src_dir_fd=directory, dst_dir_fd=directory, follow_symlinks=True)
    except OSError as error:
        if error.errno not in _WITHOUT_LINKS:
            raise
        text = "the file system must support hard links to create files safely; choose another directory"
        raise OSError(error.errno, text, str(path.parent)) from None


@contextmanager
def _temporary_file(path: Path, directory: int, mode: int) -> Iterator[tuple[int, str]]:
    """Create a temporary file, and yield its descriptor and a path that refers to it.

    The caller hard-links that path to the final name once the content is written.
    """
    hidden = ""
    try:
        descriptor = _open_unnamed(path.parent, mode)
    except OSError as error:
        if error.errno not in _WITHOUT_TMPFILE:
            raise
        hidden = _hidden_name(path)
        descriptor = os.open(
            hidden, os.O_WRONLY | os.O_CREAT | os.O_EXCL | os.O_CLOEXEC, mode, dir_fd=directory
        )
    try:
        yield descriptor, hidden or f"/proc/self/fd/{descriptor}"
    finally:
        os.close(descriptor)
        if hidden:
            os.unlink(hidden, dir_fd=directory)
