"""Copies Resource Manager's Azure Policy assignments to the pools, whose partitions cannot read its files."""

from __future__ import annotations

import errno
from pathlib import Path
from typing import Final

from hsm_pool.cloud.resource_manager.supervisor_wait import await_supervisor
from hsm_pool.common import logs
from hsm_pool.common.azure.azure_policy.pool_policy import FILE, PoolPolicy
from hsm_pool.common.files import json_files
from hsm_pool.common.files.atomic_write import write_atomically
from hsm_pool.data_directory.pool_files import ADMISSION_POLICY

_SOURCE: Final = Path("token-issuer", FILE)
_COPY: Final = Path(ADMISSION_POLICY).with_name(FILE)

_log = logs.ProblemLogger()


class PolicyCopies:
    """The only writer of the copies. Not thread-safe."""

    def __init__(self, first_pool: Path) -> None:
        self._first_pool, self._source = first_pool, first_pool / _SOURCE
        self._source_version: object = None
        self._policy = PoolPolicy()
        self._copied: dict[Path, tuple[int, str, str]] = {}

    def update(self, directory: Path, group: str, name: str, instance_id: str = "") -> int:
        """Bring a pool's copy up to date, and return the revision that it will enforce; 0 for none.

        Raises:
            OSError: The copy could not be written.
        """
        self._read_source()
        revision = self._policy.revision
        version = revision, group, instance_id
        # A pool that has no directory yet calls await_copy before it starts.
        if revision and self._copied.get(directory) != version and directory.is_dir():
            policy = self._policy.for_pool(group, name, is_first=directory == self._first_pool)
            (directory / _COPY).parent.mkdir(mode=0o711, exist_ok=True)
            write_atomically(directory / _COPY, policy.encode(), 0o644)
            self._copied[directory] = version
        return revision

    def _read_source(self) -> None:
        try:
            status = self._source.lstat()
        except FileNotFoundError:
            return
        version = status.st_ino, status.st_ctime_ns, status.st_size
        if version != self._source_version:
            self._source_version = version
            try:
                self._policy = PoolPolicy.decode(json_files.read_content(self._source, links="none"))
            except (OSError, ValueError):  # Resource Manager writes the file again when it starts
                _log.error("policy assignments are unreadable; the pools keep their copies")


def await_copy(first_pool: Path, directory: Path) -> None:
    """Wait until a new pool has the assignments, if there are any, or raise OSError."""
    if (first_pool / _SOURCE).exists() and not await_supervisor((directory / _COPY).exists):
        raise OSError(errno.ETIMEDOUT, "the supervisor did not copy the Azure Policy assignments")
