"""A loop-mounted file system for one pool, on which a full disk or a power cut can be simulated safely."""

from __future__ import annotations

import fcntl
import os
import shutil
import struct
import subprocess
from pathlib import Path
from typing import Final

from hsm_pool.client.waiting import attempts

SIZE_BYTES: Final = 16 * 1024**3
"""Size of the image. It is sparse, so it uses only as much space as the pool writes."""

_SHUTDOWN: Final = 0x8004587D
"""EXT4_IOC_SHUTDOWN (linux: fs/ext4/ext4.h)."""
_WITHOUT_FLUSH: Final = 2
"""EXT4_GOING_FLAGS_NOLOGFLUSH, which shuts the file system down without flushing even its journal."""
_BUSY_SECONDS: Final = 30.0
_IMAGE: Final = "image"
_MOUNTED_AT: Final = "mounted"


class OwnDisk:
    """A file system image that is loop-mounted for one pool. Requires root.

    The image file is ``parent/image-N`` and the mount point is ``parent/mounted``.
    """

    def __init__(self, parent: Path) -> None:
        self._parent, self.directory = parent, parent / _MOUNTED_AT

    def create(self) -> None:
        self.directory.mkdir(parents=True)
        image = self._parent / f"{_IMAGE}-0"
        with image.open("xb") as file:
            file.truncate(SIZE_BYTES)
        # Reserve no blocks for root, or a pool that runs as root would never find the disk full.
        _run("mkfs.ext4", "-q", "-F", "-m", "0", str(image))
        self._mount(image)

    def lose_power(self) -> None:
        """Shut down the file system, discarding all unsynced writes."""
        descriptor = os.open(self.directory, os.O_RDONLY)
        try:
            fcntl.ioctl(descriptor, _SHUTDOWN, struct.pack("I", _WITHOUT_FLUSH))
        finally:
            os.close(descriptor)

    def mount_again(self) -> None:
        """Mount the disk again after a simulated power cut, as a reboot would.

        This method mounts a copy of the disk image, because the original may still be in use: the kernel
        keeps a file system that was shut down for as long as any process references it, for example from
        another mount namespace.
        """
        self.unmount()
        (old,) = self._parent.glob(f"{_IMAGE}-*")
        new = self._parent / f"{_IMAGE}-{int(old.name.rpartition('-')[2]) + 1}"
        _run("cp", "--sparse=always", str(old), str(new))
        old.unlink()
        self._mount(new)

    def unmount(self) -> None:
        """Unmount the disk, retrying while killed processes release it."""
        for is_last in attempts(_BUSY_SECONDS):
            try:
                _run("umount", str(self.directory))
            except RuntimeError:
                if is_last:
                    raise
            else:
                return

    def _mount(self, image: Path) -> None:
        _run("mount", "-o", "loop", str(image), str(self.directory))


def why_unavailable() -> str:
    """Return the reason why this machine cannot create a loop-mounted disk, or "" if it can."""
    if os.geteuid() != 0:
        return "only root may mount a disk"
    return missing_programs("mkfs.ext4", "mount", "umount")


def missing_programs(*names: str) -> str:
    """Return a message naming the programs that are not installed, or "" if all are."""
    gone = [name for name in names if shutil.which(name) is None]
    return f"{' and '.join(gone)} {'is' if len(gone) == 1 else 'are'} not installed" if gone else ""


def own_disk_of(directory: Path) -> OwnDisk | None:
    """Return the dedicated disk that holds a pool's data directory, or None."""
    parent = directory.parent
    return OwnDisk(parent.parent) if parent.name == _MOUNTED_AT and parent.is_mount() else None


def _run(*command: str) -> None:
    done = subprocess.run(command, capture_output=True, text=True, check=False)
    if done.returncode:
        raise RuntimeError(f"{' '.join(command)} failed: {done.stderr.strip()}")
