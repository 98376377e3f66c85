"""Mounts and file attributes that restrict renaming. They need root; see ``kernel.needs_mounts``."""

from __future__ import annotations

import fcntl
import os
import struct
import subprocess
import tempfile
from contextlib import contextmanager
from pathlib import Path

import pytest

# See ioctl_iflags(2).
_GET_FLAGS, _SET_FLAGS = 0x80086601, 0x40086602
_FLAGS = {"immutable": 0x10, "append-only": 0x20}


@contextmanager
def mounted(directory, kind, options):
    if subprocess.run(["mount", "-t", kind, "-o", options, kind, directory], check=False).returncode:
        pytest.skip(f"this machine cannot mount {kind} there")
    try:
        yield
    finally:
        subprocess.run(["umount", "--lazy", directory], check=True)


@contextmanager
def in_lower_layer(directory):
    """Make the directory's content read as if a container's image had it."""
    with tempfile.TemporaryDirectory() as name:
        upper, work = Path(name, "upper"), Path(name, "work")
        upper.mkdir()
        work.mkdir()
        found = directory.stat()
        upper.chmod(found.st_mode)
        os.chown(upper, found.st_uid, found.st_gid)
        layers = f"lowerdir={directory},upperdir={upper},workdir={work}"
        with mounted(directory, "overlay", f"{layers},redirect_dir=off"):
            yield


@contextmanager
def protected(path, attribute):
    descriptor = os.open(path, os.O_RDONLY)
    before = fcntl.ioctl(descriptor, _GET_FLAGS, bytes(4))
    fcntl.ioctl(descriptor, _SET_FLAGS, struct.pack("I", struct.unpack("I", before)[0] | _FLAGS[attribute]))
    try:
        yield
    finally:
        fcntl.ioctl(descriptor, _SET_FLAGS, before)
        os.close(descriptor)
