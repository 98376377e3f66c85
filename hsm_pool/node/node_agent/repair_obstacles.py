"""Finds what would keep this node's agent from finishing a replacement.

The pool removes the old etcd member and retires the partition before the agent acts, and that cannot be
undone. The agent therefore checks beforehand everything that its part of a replacement needs.
"""

from __future__ import annotations

import os
import shutil
import time
from collections.abc import Collection, Iterator, Sequence
from contextlib import suppress
from dataclasses import astuple
from pathlib import Path
from typing import Final

from hsm_pool.common.health.node_condition import Obstacle, ObstacleKind
from hsm_pool.common.process import process_environment
from hsm_pool.common.settings import NodeSettings
from hsm_pool.limits import PARTITIONS
from hsm_pool.node.etcd import database_size
from hsm_pool.node.node_agent import identity_check, moving_aside, partition_admission
from hsm_pool.node.process_control import processes
from hsm_pool.partition.sandbox.confinement import HeldFiles

_MIB: Final = 1024 * 1024
_PARTITION_MIB: Final = 16
"""For the new partition's state, and the records that it adds to the audit log."""
_LOG_MIB: Final = 128
"""An etcd member preallocates two log segments of 64 MB."""
_NEIGHBOR_MIB: Final = 80
"""Another node on the same disk must still be able to begin a log segment, and to write its audit log."""
_INODES: Final = 100
"""A replacement creates about 20 files, and the other nodes on the disk must be able to create some too."""
_QUERY_SECONDS: Final = 20.0 * process_environment.timeout_factor()
_QUERY_INTERVAL_SECONDS: Final = 15.0


def required_mebibytes(database_bytes: int | None, neighbors: int) -> int:
    """Return the free space that a replacement needs. ``database_bytes`` is None for an external cluster."""
    if database_bytes is None:
        return _PARTITION_MIB
    database = -(-database_bytes // _MIB)
    new_member = _LOG_MIB + 2 * database  # one that replays the leader's log has the data in its own log too
    old_member = _LOG_MIB + database  # moving its files may copy them
    return _PARTITION_MIB + new_member + old_member + neighbors * _NEIGHBOR_MIB


class ObstacleCheck:
    """Not thread-safe. ``held`` is None if the agent is not confined."""

    def __init__(
        self,
        settings: NodeSettings,
        needed_files: Sequence[str] = (),
        held: HeldFiles | None = None,
        other_members: Sequence[str] = (),
        member_runs_as: processes.RunAs | None = None,
    ) -> None:
        self._settings = settings
        self._node = Path(settings.data_directory)
        self._name = f"nodes/{settings.index}"
        self._needed_files = needed_files
        self._held = held
        self._other_members = other_members
        self._member_runs_as = member_runs_as
        self._database_bytes = 0
        self._query_due_at = 0.0
        self._query_failed = False
        self._file_versions = self._read_file_versions()
        self._files_due_at = 0.0
        self._invalid_file = ""
        self._identity_check_failed = False

    def check_identity(self, users: Collection[processes.RunAs | None], *, is_needed: bool) -> None:
        """Parse the needed files if one has changed, or if a repair ``is_needed``. This is slow.

        ``users`` are those of the partition and of the member. The agent's own user cannot read their files.
        """
        versions = self._read_file_versions()
        is_in_doubt = bool(self._invalid_file) or self._identity_check_failed
        is_due = (is_needed or is_in_doubt) and time.monotonic() >= self._files_due_at
        if versions == self._file_versions and not is_due:
            return
        self._file_versions = versions
        command = identity_check.command(self._node, [*self._needed_files, *astuple(self._settings.identity)])
        results = [processes.output_of(command, user, _QUERY_SECONDS) for user in users]
        self._invalid_file = next(filter(None, results), "")
        self._identity_check_failed = None in results
        self._files_due_at = time.monotonic() + _QUERY_INTERVAL_SECONDS

    def _read_file_versions(self) -> dict[str, int]:
        versions = {}
        for file in self._needed_files:
            with suppress(OSError):
                versions[file] = os.stat(file).st_ctime_ns  # noqa: PTH116 - pathlib costs more than the call
        return versions

    def note_database(self, size_bytes: int) -> None:
        """Record the size of the database of this node's member, while that member works."""
        self._database_bytes = size_bytes
        self._query_due_at = 0.0
        self._query_failed = False

    def query_database(self) -> None:
        """Get the size from the other members, because a failed node's files may be gone. This is slow."""
        member = self._settings.store_member
        if member is None or time.monotonic() < self._query_due_at:
            return
        command = database_size.command(member, self._other_members)
        output = processes.output_of(command, self._member_runs_as, _QUERY_SECONDS)
        self._query_failed = output is None
        self._database_bytes = int(output or 0) or self._database_bytes
        self._query_due_at = time.monotonic() + _QUERY_INTERVAL_SECONDS

    def find(self) -> Obstacle | None:
        try:
            return next(self._obstacles(), None)
        except OSError as error:
            return Obstacle(ObstacleKind.NOT_WRITABLE, f"{self._name} cannot be used: {error.strerror}")

    def _obstacles(self) -> Iterator[Obstacle]:
        for file in filter(_is_missing_or_empty, self._needed_files):
            name = file.replace(str(self._node), self._name, 1)
            message = f"{name}, which the node's settings name, is missing or empty"
            yield Obstacle(ObstacleKind.FILE_MISSING, message)
        if self._invalid_file:
            yield Obstacle(ObstacleKind.FILE_MISSING, self._invalid_file)
        if self._is_sandbox_outdated():
            message = (
                f"the sandbox of the node agent refers to files that were replaced, such as {self._name}"
            )
            yield Obstacle(ObstacleKind.AGENT_OUTDATED, message)
        if not os.access(self._node, os.W_OK | os.X_OK):
            yield Obstacle(ObstacleKind.NOT_WRITABLE, f"the node agent cannot write in {self._name}")
        for path in partition_admission.renamed_paths(self._settings):
            try:
                moving_aside.check_permission(path)
            except OSError as error:
                message = f"the node agent cannot rename {self._name}/{path.name}: {error.strerror}"
                yield Obstacle(ObstacleKind.NOT_WRITABLE, message)
        yield from self._shortages(self._node, self._name)
        if member := self._settings.store_member:
            with suppress(FileNotFoundError):  # it may be a volume of its own, or missing
                yield from self._shortages(Path(member.data_directory), f"{self._name}/store")
        if self._identity_check_failed:  # last, because another obstacle may be its cause
            message = f"the node agent's check of the keys and certificates in {self._name} did not finish"
            yield Obstacle(ObstacleKind.CHECK_FAILED, message)

    def _shortages(self, directory: Path, name: str) -> Iterator[Obstacle]:
        database_bytes = self._database_bytes if self._settings.store_member else None
        required = required_mebibytes(database_bytes, self._count_neighbors(directory))
        if shutil.disk_usage(directory).free < required * _MIB:
            yield Obstacle(ObstacleKind.NO_SPACE, f"the disk of {name} has less than {required} MiB free")
        disk = os.statvfs(directory)
        # Without a limit, btrfs reports a total of 0, and CephFS a free count of -1.
        if disk.f_files and 0 <= disk.f_favail < _INODES:
            yield Obstacle(ObstacleKind.NO_SPACE, f"the disk of {name} has fewer than {_INODES} free inodes")

    def _is_sandbox_outdated(self) -> bool:
        """Landlock denies access to a replaced file, but most of the files do not matter to a replacement."""
        if self._held is None:
            return False
        if self._query_failed or self._identity_check_failed:
            return bool(self._held.replaced())
        return self._held.is_replaced(self._node)

    def _count_neighbors(self, directory: Path) -> int:
        device = directory.stat().st_dev
        count = 0
        for index in set(range(PARTITIONS)) - {self._settings.index}:
            with suppress(OSError):  # that node is on another machine
                count += self._node.with_name(str(index)).stat().st_dev == device
        return count


def _is_missing_or_empty(file: str) -> bool:
    try:
        return os.stat(file).st_size == 0  # noqa: PTH116 - pathlib costs more than the check
    except OSError as error:  # the agent cannot enter all directories of its children
        return isinstance(error, FileNotFoundError)
