"""The demo's use of the fabric controller. Each step checks its result in the partitions' own status."""

from __future__ import annotations

import shutil
import threading
import time
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

from hsm_pool.data_directory.pool_files import node_directory
from hsm_pool.limits import PARTITIONS
from hsm_pool.node.process_control import partition_states
from hsm_pool.partition.core.cluster.membership import INCARNATIONS_PER_ADMISSION
from hsm_pool.tools.harness.attended_pool import AttendedPool
from hsm_pool.tools.harness.local_pool import wait_for

_POLL_SECONDS = 0.1


def release(pool: AttendedPool, signing_keys: Path) -> int:
    """Build, sign and publish an image of the installed code, and return its version."""
    return int(pool.mhsm("firmware", "release", "--keys", str(signing_keys))["version"])


def patch(pool: AttendedPool, version: int, on_patched: Callable[[int], None]) -> None:
    """Install a firmware version. Raise RuntimeError unless all partitions then run it.

    ``on_patched`` gets each partition's index as soon as it serves that version, usually in another thread.
    """
    remaining = list(range(PARTITIONS))
    finished = threading.Event()

    def watch() -> None:
        while remaining and not finished.wait(_POLL_SECONDS):
            # A status command for each poll would take CPU time from the patch.
            status = partition_states.read_status(pool.directory / "fabric")
            for index in status["work"].get("done", ()):
                if index in remaining:
                    remaining.remove(index)
                    on_patched(index)

    with ThreadPoolExecutor(1) as executor:
        watcher = executor.submit(watch)
        try:
            pool.mhsm("fabric", "patch", str(version))
        finally:
            finished.set()
        watcher.result()
    running = _reported(pool, "firmware_version")
    if running != [version] * PARTITIONS:
        raise RuntimeError(f"after the patch to version {version}, the partitions run versions {running}")
    for index in remaining:
        on_patched(index)


def fail_over(pool: AttendedPool) -> tuple[int, int]:
    """Move the housekeeping role, and return the indexes of its old and new partition."""
    wait_for(lambda: any(_reported(pool, "housekeeper")), "a partition with the housekeeping role")
    moved = pool.mhsm("fabric", "failover")
    holders = [index for index, holds in enumerate(_reported(pool, "housekeeper")) if holds]
    if holders != [moved["to"]]:
        raise RuntimeError(f"after the failover to partition {moved['to']}, the housekeepers are {holders}")
    return moved["from"], moved["to"]


def lose_disk(pool: AttendedPool, index: int) -> None:
    for name in ("store", "partition"):
        # Errors are ignored, because the processes still run, and can create or remove a file meanwhile.
        shutil.rmtree(node_directory(pool.directory, index) / name, ignore_errors=True)


def await_repair(pool: AttendedPool, index: int) -> None:
    """Wait until a new partition serves in place of a lost one, and the pool tolerates a failure again."""

    def is_replaced() -> bool:
        time.sleep(_POLL_SECONDS)  # each status costs a TLS handshake
        status = pool.status(index)
        return bool(status and status.fresh and status.incarnation >= INCARNATIONS_PER_ADMISSION)

    wait_for(is_replaced, f"the replacement of partition {index}")
    wait_for(lambda: pool.store_leader() is not None, "three working store members")


def _reported(pool: AttendedPool, field: str) -> list[object]:
    return [partition[field] for partition in pool.mhsm("fabric", "status")["partitions"]]
