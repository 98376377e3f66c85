"""mhsm status shows the etcd version, warns if it may lose data, and finds a paused process."""

from __future__ import annotations

import os
import signal
import subprocess
from types import SimpleNamespace

from hsm_pool.cli.pool.status_command import store_lines
from hsm_pool.status.inspection import paused_processes
from hsm_pool.status.rows import PartitionStatus


def test_each_running_etcd_version_is_listed_once_with_its_warning() -> None:
    versions = ["3.6.10", "3.4.23", "3.4.23", "3.5.4", None, ""]
    past, losing, supported = store_lines([PartitionStatus(0, store_version=version) for version in versions])
    assert past == "store: etcd 3.4.23"
    assert "3.5.4 may lose data" in losing
    assert supported == "store: etcd 3.6.10"


def test_a_paused_process_is_found_with_its_node() -> None:
    with subprocess.Popen(["cat"], stdin=subprocess.PIPE) as process:
        entry = SimpleNamespace(
            index=1, is_here=True, process_ids={"partition": process.pid, "store_member": None}
        )
        connection = SimpleNamespace(
            partitions=[entry], supervisor_process_id=process.pid, fabric_controller={}, token_issuer=None
        )
        running = list(paused_processes(connection))
        process.send_signal(signal.SIGSTOP)
        os.waitpid(process.pid, os.WUNTRACED)
        try:
            paused = list(paused_processes(connection))
        finally:
            process.kill()
    assert running == []
    assert paused == [("partition", 1), ("supervisor", 1)]
