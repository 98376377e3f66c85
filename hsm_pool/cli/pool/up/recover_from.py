"""``--recover-from``: gives a new pool the ciphertext of a lost pool's newest disk."""

from __future__ import annotations

import hashlib
import time
from dataclasses import dataclass
from pathlib import Path
from typing import TYPE_CHECKING, Any, Final

import click

from hsm_pool.cli.common.exit_codes import fail
from hsm_pool.cli.common.options import collect, combine
from hsm_pool.cli.common.terminal import echo, warn
from hsm_pool.data_directory import pool_files
from hsm_pool.limits import PARTITIONS

if TYPE_CHECKING:
    from hsm_pool.node.disk_recovery.disks import Disk

REASON: Final = "DISK_UNUSABLE"
NEEDS_OFFICERS: Final = "--activate cannot recover a disk: the lost pool's officers must do that"
_HELP: Final = "mhsm help recovery"
_STORE_COPIES: Final = 3
"""An etcd member writes each record to its log, and to database pages that can be half empty."""
_LAST_SECOND: Final = 253_402_300_799


@dataclass(frozen=True, slots=True)
class Source:
    recover_from: tuple[Path, ...] = ()
    recover_pool_id: str | None = None


@dataclass(frozen=True, slots=True)
class Chosen:
    disk_copy: bytes
    fields: dict[str, Any]
    """What the command adds to its JSON output."""

    @property
    def copies_bytes(self) -> int:
        return PARTITIONS * len(self.disk_copy)

    @property
    def running_bytes(self) -> int:
        return (1 + _STORE_COPIES) * self.copies_bytes


NO_DISK: Final = Chosen(b"", {})

options: Final = combine(
    click.option(
        "--recover-from",
        type=click.Path(exists=True, path_type=Path),
        multiple=True,
        metavar="PATH",
        help="Create the pool from a lost pool's disk, which is only read: a data directory, nodes/N, "
        "nodes/N/store, or an etcd snapshot. Of several disks, the newest is used. A quorum of officers "
        "completes the recovery (mhsm help recovery).",
    ),
    click.option("--recover-pool-id", metavar="ID", help="The pool to recover, if the source has several."),
    collect("source", Source),
)


def choose(source: Source, target: Path, *, activate: bool = False) -> Chosen:
    """Read and list the disks. Exit unless ``target`` is new, or was created from the same content."""
    if not source.recover_from:
        if source.recover_pool_id is not None:
            raise click.UsageError("--recover-pool-id needs --recover-from")
        return NO_DISK
    if activate:
        raise click.UsageError(NEEDS_OFFICERS)
    for path in source.recover_from:
        if target.resolve().is_relative_to(path.resolve()) or path.resolve().is_relative_to(target.resolve()):
            fail(f"a recovery needs a new directory, apart from {path}; got {target}", _HELP)
    chosen = _read(source)
    if pool_files.is_pool(target):
        stored = pool_files.pool_settings(target).get(pool_files.DISK_COPY_DIGEST)
        if stored != hashlib.sha256(chosen.disk_copy).hexdigest():
            fail(f"{target} has a pool that was not created from this disk", "choose a new --data-dir")
    return chosen


def _read(source: Source) -> Chosen:
    from hsm_pool.node.disk_recovery import keyspace, survey  # slow to import
    from security_domain.fingerprints import words_of_digest

    disks: list[dict[str, Any]] = []

    def show(disk: Disk) -> None:
        if disk.problem:
            disks.append({"path": str(disk.path), "problem": str(disk.problem)})
            echo(f"  {disk.problem}", err=True)
            return
        digest = disk.digests[disk.sequence]
        disks.append(
            {
                "path": str(disk.path),
                "sequence": disk.sequence,
                "head_digest": digest.hex(),
                "unreadable_bytes": disk.unreadable_bytes,
            }
        )
        echo(f"  {disk.path}: transaction {disk.sequence}{_last_active(disk)}", err=True)
        echo(f"    {words_of_digest(digest)}", err=True)
        for note in disk.notes:
            echo(f"    {note}", err=True)
        for warning in disk.warnings:
            warn(warning)

    echo("reading the last change of each disk", err=True)
    pool_id = (source.recover_pool_id or "").replace("-", "").lower()
    try:
        disk, copy = survey.read_newest(source.recover_from, pool_id, show)
    except keyspace.Unusable as error:
        fail(str(error), _HELP, reason=REASON)
    echo(f"using {disk.path}; any later change of pool {disk.pool_id} is lost, even a revocation", err=True)
    if copy.missing_sequence:
        warn(f"a partition had applied transaction {copy.missing_sequence}, which this disk lacks")
    for path in source.recover_from:
        for nested in sorted([*path.glob("hsms/*/nodes"), *path.glob("regions/*/nodes")]):
            warn(f"{nested.parent} is a separate pool, which this recovery does not include")
    document = {
        "path": str(disk.path),
        "pool_id": disk.pool_id,
        "sequence": disk.sequence,
        "missing_sequence": copy.missing_sequence,
        "disks": disks,
    }
    return Chosen(copy.serialize(), {"recovery": document})


def _last_active(disk: Disk) -> str:
    seconds = disk.last_active_ms // 1000
    if not 0 < seconds < _LAST_SECOND:
        return ""
    return time.strftime(", in use until %Y-%m-%dT%H:%M:%SZ", time.gmtime(seconds))
