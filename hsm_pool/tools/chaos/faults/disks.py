"""Disk faults: full, failing, corrupted and lost disks, and power cuts."""

from __future__ import annotations

import os
import random
import resource
import shutil
import signal
import subprocess
import tempfile
from contextlib import suppress
from pathlib import Path
from typing import Final

from hsm_pool.client import real_clock
from hsm_pool.node.etcd import store_disk
from hsm_pool.tools.chaos.faults.effects import cannot_write, have_exited
from hsm_pool.tools.chaos.faults.fault import ActiveFault, Fault, not_injected
from hsm_pool.tools.chaos.faults.replacements import needs_replaceable_partition, repair_of, replaceable
from hsm_pool.tools.chaos.own_disk import own_disk_of
from hsm_pool.tools.chaos.under_test import PoolUnderTest
from hsm_pool.tools.harness.local_pool import PARTITIONS

_FIRST_PAGES_BYTES: Final = 2 * 4096
_STRACE: Final = "strace"
_TRACE_BYTES_MAX: Final = 64 * 1024
_FULL_BELOW_BYTES: Final = 1024 * 1024
_FREE_BYTES: Final = 64 * 1024
"""Space left free on a "full" disk, since a real disk is never full to the last byte."""


def _failing_writes(pool: PoolUnderTest, rng: random.Random) -> ActiveFault:
    """Make all of a partition's file writes fail, as on a full disk, by lowering RLIMIT_FSIZE."""
    index = rng.choice(PARTITIONS)
    process_id = pool.process_id(index, "partition")
    if process_id is None:
        return not_injected(f"partition {index} is not running")
    try:
        before = resource.prlimit(process_id, resource.RLIMIT_FSIZE)
        resource.prlimit(process_id, resource.RLIMIT_FSIZE, (1, before[1]))
    except (ProcessLookupError, PermissionError) as error:
        return not_injected(f"the limits of partition {index} cannot be changed: {error.strerror}")
    if before[0] == 1:
        return not_injected(f"the writes of partition {index} fail already")

    def end() -> None:
        with suppress(ProcessLookupError):  # it ended meanwhile, and the new one has no such limit
            resource.prlimit(process_id, resource.RLIMIT_FSIZE, before)

    return ActiveFault(f"partition {index}", end, was_observed=lambda: cannot_write(pool, index))


def _failing_sync(pool: PoolUnderTest, rng: random.Random) -> ActiveFault:
    """Make an etcd member's next fsync call fail with an I/O error. Its later fsync calls succeed."""
    index = rng.choice(PARTITIONS)
    process_id = pool.process_id(index, "store_member")
    if process_id is None:
        return not_injected(f"store member {index} is not running")
    calls = "fsync,fdatasync"
    command = [_STRACE, "-f", "-qq", "-e", "signal=none", "-e", f"trace={calls}"]
    trace = tempfile.TemporaryFile()  # noqa: SIM115 - closed when the fault ends
    tracer = subprocess.Popen(
        [*command, "-e", f"inject={calls}:error=EIO:when=1", "-p", str(process_id)],
        stdout=subprocess.DEVNULL,
        stderr=trace,
    )

    def end() -> None:
        tracer.send_signal(signal.SIGINT)  # detaches strace from the member
        tracer.wait()
        trace.close()

    def has_failed() -> bool:
        return b"(INJECTED)" in os.pread(trace.fileno(), _TRACE_BYTES_MAX, 0)

    return ActiveFault(f"store member {index}", end, was_observed=has_failed)


def _needs_local_processes(pool: PoolUnderTest) -> str:
    return "" if pool.faults_overlap or pool.processes() else "the pool's processes run on other hosts"


def _needs_strace(pool: PoolUnderTest) -> str:
    if elsewhere := _needs_local_processes(pool):
        return elsewhere
    if shutil.which(_STRACE) is None:
        return "strace is not installed"
    return "" if os.geteuid() == 0 else "strace needs root to attach to the pool's processes"


def _lose_disk(pool: PoolUnderTest, rng: random.Random) -> ActiveFault:
    """Delete the data of a partition and its etcd member. The partition is replaced when the fault ends."""
    index = rng.choice(replaceable(pool) or PARTITIONS)
    repair = repair_of(pool, index)
    node = Path(pool.connection.partitions[index].data_directory)
    agent = pool.send_signal(index, "node_agent", signal.SIGKILL)
    if agent is None:
        return not_injected(f"node agent {index} is not running")
    deleted = sum(_empty(node / name) for name in ("partition", "store"))
    return ActiveFault(
        f"the disk of partition {index}",
        repair=repair,
        was_observed=lambda: deleted > 0 and have_exited([agent]),
    )


def _flip_store(pool: PoolUnderTest, rng: random.Random) -> ActiveFault:
    """Kill an etcd member and corrupt its database file.

    When the fault ends, the member's partition is replaced with a new one.

    This function corrupts the first pages of the file, because etcd reads them at startup. Damage elsewhere
    could go unnoticed for a long time.
    """
    index = rng.choice(replaceable(pool) or PARTITIONS)
    repair = repair_of(pool, index)
    table = Path(pool.connection.partitions[index].data_directory) / "store" / "member" / "snap" / "db"
    agent = pool.send_signal(index, "node_agent", signal.SIGKILL)
    if agent is None:
        return not_injected(f"node agent {index} is not running")
    with table.open("r+b") as file:
        for position in range(0, _FIRST_PAGES_BYTES, 16):
            file.seek(position)
            file.write(rng.randbytes(8))
    return ActiveFault(
        f"the database of store member {index}",
        repair=repair,
        was_observed=lambda: have_exited([agent]),
    )


def _damage_log(pool: PoolUnderTest, rng: random.Random) -> ActiveFault:
    """Delete, empty or cut an etcd member's log, and kill the member alone, so that its agent restarts it."""
    index = rng.choice(replaceable(pool) or PARTITIONS)
    repair = repair_of(pool, index)
    way = rng.choice(("deleted", "emptied", "cut"))
    node = Path(pool.connection.partitions[index].data_directory)
    segments = sorted(node.glob("store/member/wal/*.wal"))
    if not segments or pool.send_signal(index, "store_member", signal.SIGSTOP) is None:
        return not_injected(f"store member {index} is not running")
    record = store_disk.read_record(node)
    mark = record.log if record else None
    # The guarantees cover a cut only before the point that the agent has noted.
    if way == "cut" and mark and segments[-1].name.startswith(f"{mark.segment:016x}"):
        os.truncate(segments[-1], rng.randrange(mark.size_bytes))
    elif way == "emptied":
        os.truncate(segments[-1], 0)
    else:
        way = "deleted"
        for segment in segments:
            segment.unlink(missing_ok=True)
    member = pool.send_signal(index, "store_member", signal.SIGKILL)
    return ActiveFault(
        f"the log of store member {index} ({way})",
        repair=repair,
        was_observed=lambda: have_exited([member]),
    )


def _empty(directory: Path) -> int:
    """Delete a directory's contents, tolerating concurrent writers. Return how many entries are gone."""
    deleted = 0
    for entry in directory.iterdir():
        if entry.is_dir():
            shutil.rmtree(entry, ignore_errors=True)
        else:
            entry.unlink(missing_ok=True)
        deleted += not entry.exists()
    return deleted


def _full_disk(pool: PoolUnderTest, _: random.Random) -> ActiveFault:
    """Fill the pool's dedicated disk until the fault ends."""
    filler = pool.directory.parent / "filler"
    free_bytes = shutil.disk_usage(pool.directory).free
    # The pool may use some of the space meanwhile. The allocation then fails, but keeps what it got.
    with filler.open("wb") as file, suppress(OSError):
        os.posix_fallocate(file.fileno(), 0, max(4096, free_bytes - _FREE_BYTES))

    def end() -> None:
        filler.unlink()
        os.sync()  # otherwise a later power cut would restore the file

    is_full = shutil.disk_usage(pool.directory).free < _FULL_BELOW_BYTES
    return ActiveFault("the disk of all partitions", end, was_observed=lambda: is_full)


def _power_cut(pool: PoolUnderTest, _: random.Random) -> ActiveFault:
    """Discard unsynced disk writes and kill all of the pool's processes. The fault ends with a restart."""
    disk = own_disk_of(pool.directory)
    assert disk
    supervisor = pool.supervisor()  # nothing can be read afterwards
    processes = pool.processes()
    disk.lose_power()
    pool.power_cuts.append(real_clock.monotonic())
    pool.kill_supervisor(supervisor)

    def end() -> None:
        disk.mount_again()
        pool.start_existing()

    return ActiveFault("the whole machine", end, was_observed=lambda: have_exited(processes))


def _needs_own_disk(pool: PoolUnderTest) -> str:
    if own_disk_of(pool.directory):
        return ""
    return "the pool has no dedicated disk: run as root and let the run create the pool"


DISKS = (
    Fault(
        "failing-writes",
        "a partition's file writes fail, as on a full disk",
        _failing_writes,
        _needs_local_processes,
    ),
    Fault("failing-sync", "a store member's disk fails while it syncs", _failing_sync, _needs_strace),
    Fault(
        "lost-disk",
        "a partition's disk is lost; its node is replaced",
        _lose_disk,
        needs_replaceable_partition,
    ),
    Fault(
        "flipped-octets",
        "a store member's database is corrupted; its node is replaced",
        _flip_store,
        needs_replaceable_partition,
    ),
    Fault(
        "damaged-log",
        "a store member's log is deleted, emptied or cut; its node is replaced",
        _damage_log,
        needs_replaceable_partition,
    ),
    Fault("full-disk", "the machine's disk is full for a while", _full_disk, _needs_own_disk),
    Fault(
        "power-cut",
        "the machine loses power and all unsynced writes; then mhsm up",
        _power_cut,
        _needs_own_disk,
    ),
)
