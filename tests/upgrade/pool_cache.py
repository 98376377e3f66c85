"""Caches the stopped pools that releases create, because filling one takes longer than testing it.

A pool's files contain its path and its ports, so it is restored to the path at which it was created, and only
while no other pool has reserved those ports.
"""

from __future__ import annotations

import contextlib
import hashlib
import os
import shutil
import subprocess
import sys
import tempfile
import time
from collections.abc import Callable, Iterator, Sequence
from pathlib import Path

from hsm_pool.common.files.file_locks import try_lock
from hsm_pool.node.provisioning import port_reservations, ports
from tests.upgrade.released import ROOT
from tests.upgrade.stored_pool import StoredPool

AGE_SECONDS_MAX = 4 * 3600
"""A pool's pending event expires after 24 hours, and the tests advance its clock by 18."""


def cache_key(arguments: Sequence[str]) -> str:
    """Return a digest of the arguments, scripts and programs that decide what a pool contains."""
    etcd = subprocess.check_output(["etcd", "--version"])
    inputs = (arguments, sys.version, etcd, ROOT, tempfile.gettempdir(), (ROOT / ".azurite").exists())
    digest = hashlib.sha256(repr(inputs).encode())
    for pattern in ("tests/upgrade/*_content.py", "requirements/*.txt"):
        for path in sorted(ROOT.glob(pattern)):
            digest.update(path.read_bytes())
    return digest.hexdigest()[:16]


@contextlib.contextmanager
def cached_pool(archive: Path, directory: Path, create: Callable[[Path], object]) -> Iterator[Path]:
    """Yield the path of a pool from ``archive``, or of a new one. Afterwards the pool is in ``directory``."""
    home = Path(tempfile.gettempdir(), f"mhsm-released-{archive.stem}")
    home.mkdir(mode=0o700, exist_ok=True)
    with contextlib.ExitStack() as stack:
        path = home / directory.name
        is_locked = home.lstat().st_uid == os.geteuid() and stack.enter_context(try_lock(home)) is not None
        # Another process uses the path, or a killed run left a pool there that may still be running.
        if not is_locked or path.exists():
            create(directory)
            yield directory
            return
        try:
            _delete_expired(archive.parent)
            if not (archive.exists() and _restore(archive, path)):
                create(path)
                _save(path, archive)
            yield path
        finally:
            if path.exists():
                shutil.move(path, directory)


def _delete_expired(cache: Path) -> None:
    for file in cache.iterdir():
        with contextlib.suppress(FileNotFoundError):
            if time.time() - file.stat().st_mtime > AGE_SECONDS_MAX:
                file.unlink()


def _save(path: Path, archive: Path) -> None:
    partial = archive.with_suffix(".partial")
    command = ["tar", "--create", "--use-compress-program=gzip -1"]  # etcd's logs are 190 MB of zeros
    subprocess.run([*command, "--file", partial, "-C", path.parent, path.name], check=True)
    partial.rename(archive)


def _restore(archive: Path, path: Path) -> bool:
    """Extract the pool and reserve its ports. Return False, and leave nothing, if a port is taken."""
    with port_reservations.locked() as reservations:
        command = ["tar", "--extract", "--preserve-permissions", "--file", archive, "-C", path.parent]
        subprocess.run(command, check=True)
        pool = StoredPool(path)
        needed = pool.ports()
        if needed & reservations.ports or ports.first_taken(f"127.0.0.1:{port}" for port in needed):
            shutil.rmtree(path)
            return False
        reservations.reserve(pool.data, needed)
        return True
