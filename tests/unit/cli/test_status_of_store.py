"""mhsm status shows the etcd version, warns if it may lose data, and says how to resume a paused process."""

from __future__ import annotations

import os
import signal
import subprocess

from hsm_pool.status.diagnosis import next_steps, outage_lines, partition_lines
from hsm_pool.status.partitions import PartitionStatus
from hsm_pool.cli.pool.status_command import store_lines


def test_each_running_etcd_version_is_listed_once_with_its_warning() -> None:
    versions = ["3.6.10", "3.4.23", "3.4.23", "3.5.4", None, ""]
    past, losing, supported = store_lines([PartitionStatus(0, store_version=version) for version in versions])
    assert past == "store: etcd 3.4.23"
    assert "3.5.4 may lose data" in losing
    assert supported == "store: etcd 3.6.10"


def test_a_paused_process_gets_the_command_that_resumes_it() -> None:
    with subprocess.Popen(["cat"], stdin=subprocess.PIPE) as process:
        row = PartitionStatus(1, {"partition": process.pid, "store_member": process.pid})
        running = list(next_steps([row], {}))
        process.send_signal(signal.SIGSTOP)
        os.waitpid(process.pid, os.WUNTRACED)
        try:
            paused = list(next_steps([row], {}))
            assert list(partition_lines(row)) == ["its process is paused", "its store member is paused"]
        finally:
            process.kill()
    assert running == []
    assert paused == ["mhsm kill 1 --signal CONT", "mhsm kill 1 --what store --signal CONT"]


def test_an_outage_is_explained_only_if_no_serving_partition_has_a_lease() -> None:
    stale = PartitionStatus(0, state="SERVING", fresh=False)
    locked = PartitionStatus(1, state="LOCKED", fresh=False)
    fresh = PartitionStatus(2, state="SERVING", fresh=True)
    assert "two working store members" in next(outage_lines([stale, locked]))
    assert list(outage_lines([stale, fresh])) == []
    assert list(outage_lines([locked])) == []
