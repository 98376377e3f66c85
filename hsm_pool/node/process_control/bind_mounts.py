"""Lets the pool's unprivileged users reach files under a directory that they cannot enter, such as /root.

This process creates a private mount namespace. There, it covers each inaccessible directory with an empty one
that all users may enter, and bind-mounts the required paths into it. The rest of the machine is unaffected,
and the other contents of the covered directory stay hidden from the pool's processes. Sources: unshare(2),
mount(2), setns(2), mount_namespaces(7).

A bind mount keeps referring to the original directory after that directory is replaced, for example by a
Python upgrade. The mounts are therefore recreated before a process is restarted.
"""

from __future__ import annotations

import ctypes
import os
from collections.abc import Iterable, Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import NamedTuple

_NEW_NAMESPACE = 0x00020000
_BIND, _RECURSIVE, _PRIVATE = 1 << 12, 1 << 14, 1 << 18
_NO_SUID, _NO_DEVICES = 1 << 1, 1 << 2
_OTHERS_SEARCH, _OTHERS_READ = 0o001, 0o004

_libc = ctypes.CDLL(None, use_errno=True)


class PathNotReachable(Exception):
    """A path, which the message names, cannot be made accessible to the users of the pool's processes."""


class _MountState(NamedTuple):
    needed: tuple[Path, ...]
    outside: int
    """A descriptor of the process's original mount namespace."""
    root: int
    """A descriptor of the original root directory, needed because setns leaves a chroot."""


_mount_state: _MountState | None = None
"""The state of the bind mounts. It is global because a process has only one mount namespace."""


def refresh_mounts() -> None:
    """Recreate any bind mounts, so that they refer to the files and directories now at their source paths.

    The calling process must be single-threaded. Running children keep the mounts that they were started with.

    Raises:
        PathNotReachable: A path is currently inaccessible; retry later.
    """
    if _mount_state is None:
        return
    if _libc.setns(_mount_state.outside, _NEW_NAMESPACE):
        raise PathNotReachable(f"the original mount namespace ({os.strerror(ctypes.get_errno())})")
    _change_root(_mount_state.root)
    expose_paths(_mount_state.needed)


@contextmanager
def original_view() -> Iterator[None]:
    """Resolve paths in the block as they are outside the mounts. The process must be single-threaded.

    A path relative to the original root is not enough, because it may lead through an absolute link.
    """
    if _mount_state is None:
        yield
        return
    root, current = (os.open(path, os.O_PATH | os.O_CLOEXEC) for path in ("/", "."))
    try:
        _change_root(_mount_state.root)
        yield
    finally:
        try:
            _change_root(root)
        finally:
            os.fchdir(current)
            os.close(root)
            os.close(current)


def _change_root(descriptor: int) -> None:
    os.fchdir(descriptor)
    os.chroot(".")


def expose_paths(needed: Iterable[Path]) -> None:
    """Let other users reach the paths in ``needed``, even if they cannot enter the parent directories.

    This is done with bind mounts. The permissions of the paths themselves still apply.

    The process must be single-threaded.

    Raises:
        PathNotReachable: A path's own permissions deny access to other users, or this environment does not
            allow root to create mounts.
    """
    global _mount_state
    needed = tuple(needed)
    paths = sorted({path.resolve() for path in needed if path.exists()})
    for path in paths:
        _check(path)
    closed: dict[Path, list[Path]] = {}
    for path in paths:
        if above := _closed_parent(path):
            closed.setdefault(above, []).append(path)
    links = {link: link.readlink() for path in needed if path.exists() for link in _links_to(path)}
    if not closed:
        return
    if _mount_state is None:
        flags = os.O_RDONLY | os.O_CLOEXEC
        _mount_state = _MountState(needed, os.open("/proc/self/ns/mnt", flags), os.open("/", flags))
    first = next(iter(closed.values()))[0]
    if _libc.unshare(_NEW_NAMESPACE) or _libc.mount(None, b"/", None, _RECURSIVE | _PRIVATE, None):
        raise PathNotReachable(f"{first} ({os.strerror(ctypes.get_errno())})")
    for above, below in closed.items():
        _cover(above, _outermost(below))
    for link, target in links.items():
        if not link.is_symlink():  # a cover hides it
            link.parent.mkdir(mode=0o711, parents=True, exist_ok=True)
            link.symlink_to(target)


def _closed_parent(path: Path) -> Path | None:
    return next((up for up in reversed(path.parents) if not up.stat().st_mode & _OTHERS_SEARCH), None)


def _links_to(path: Path) -> Iterator[Path]:
    """Yield the symbolic links that are followed to reach an existing path, such as a library's soname."""
    for part in filter(Path.is_symlink, (path, *path.parents)):
        link = part.parent.resolve() / part.name
        yield link
        yield from _links_to(link.parent / link.readlink())


def _check(path: Path) -> None:
    """Raise PathNotReachable if the path's own permission bits deny access to other users."""
    wanted = _OTHERS_SEARCH if path.is_dir() else _OTHERS_READ
    if not path.stat().st_mode & wanted:
        raise PathNotReachable(str(path))


def _outermost(paths: Iterable[Path]) -> list[Path]:
    found: list[Path] = []
    for path in sorted(paths):
        around = next((outer for outer in found if path.is_relative_to(outer)), None)
        if around is None:
            found.append(path)
            continue
        for between in path.parents:
            if between == around:
                break
            _check(between)
    return found


def _cover(closed: Path, needed: Iterable[Path]) -> None:
    held = [(path, os.open(path, os.O_PATH | os.O_CLOEXEC)) for path in needed]
    try:
        _mount(b"tmpfs", closed, b"tmpfs", _NO_SUID | _NO_DEVICES, b"mode=0711,size=64k")
        for path, descriptor in held:
            path.parent.mkdir(mode=0o711, parents=True, exist_ok=True)
            if os.path.isdir(f"/proc/self/fd/{descriptor}"):  # noqa: PTH112
                path.mkdir(mode=0o711)
            else:
                path.touch()
            _mount(f"/proc/self/fd/{descriptor}".encode(), path, None, _BIND | _RECURSIVE, None)
    finally:
        for _, descriptor in held:
            os.close(descriptor)


def _mount(source: bytes, target: Path, kind: bytes | None, flags: int, data: bytes | None) -> None:
    if _libc.mount(source, os.fsencode(target), kind, ctypes.c_ulong(flags), data):
        # Earlier mounts already hide required files, so this failure is not recoverable.
        raise OSError(ctypes.get_errno(), os.strerror(ctypes.get_errno()), str(target))
