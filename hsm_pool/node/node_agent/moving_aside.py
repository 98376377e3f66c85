"""Moves the data of a stopped child process to another name, even if its directory cannot be renamed.

overlayfs cannot rename a directory of a lower layer, such as one in a container's image, and no file system
can rename a mount point. The files are then moved one by one. Each is always complete in one of the two
places, so a call that was interrupted can be repeated.
"""

from __future__ import annotations

import errno
import os
import shutil
import stat
from contextlib import suppress
from pathlib import Path

from hsm_pool.common.files.atomic_write import fsync_path
from hsm_pool.common.process.threads import WorkerPool
from hsm_pool.node import file_user
from hsm_pool.node.process_control import ownership
from hsm_pool.node.process_control.ownership import NodeUsers


def check_permission(path: Path) -> None:
    """Raise OSError if a mode, an attribute, a sandbox or a read-only mount forbids renaming ``path``.

    Linux checks the same for a removal, before it looks at the file's type. This function therefore tries
    the removal that is meant for the other type of file, which changes nothing.
    """
    with suppress(FileNotFoundError, IsADirectoryError, NotADirectoryError):
        if stat.S_ISDIR(path.lstat().st_mode):
            path.unlink()
        else:
            path.rmdir()


def move(directory: Path, aside: Path, users: NodeUsers | None) -> None:
    """Move the content of ``directory`` to its sibling ``aside``, which appears only when it is complete.

    ``directory`` is then missing or empty. Nothing happens if ``aside`` exists already.
    """
    partial = aside.with_name(f"{aside.name}.partial")
    if aside.exists() or not directory.exists():
        return
    if not partial.exists() and _try_rename(directory, aside):
        return
    partial.mkdir(mode=0o700, exist_ok=True)
    fsync_path(partial.parent)
    with WorkerPool(1, "moving-aside") as worker:
        if users:  # only the child's user can read the files, and it gains nothing by planting a link
            owner = directory.lstat().st_uid
            ownership.assign_directory(partial, owner, users)
            worker.submit(file_user.access_files_as, owner).result()
        worker.submit(_move_entries, directory, partial).result()
    partial.rename(aside)


def _move_entries(directory: Path, destination: Path) -> None:
    for source in list(directory.iterdir()):
        target = destination / source.name
        if not os.path.lexists(target) and _try_rename(source, target):
            continue
        mode = source.lstat().st_mode
        if stat.S_ISDIR(mode):
            target.mkdir(mode=0o700, exist_ok=True)
            fsync_path(destination)
            _move_entries(source, target)
            source.rmdir()
            continue
        if stat.S_ISREG(mode) or stat.S_ISLNK(mode):  # other types have no content
            target.unlink(missing_ok=True)
            shutil.copy(source, target, follow_symlinks=False)
            if stat.S_ISREG(mode):
                fsync_path(target)
            fsync_path(destination)
        source.unlink()
    fsync_path(destination)
    fsync_path(directory)


def _try_rename(source: Path, target: Path) -> bool:
    try:
        source.rename(target)
    except OSError as error:
        if error.errno not in {errno.EXDEV, errno.EBUSY}:
            raise
        return False
    return True
