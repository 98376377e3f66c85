"""Temporary pools end with their owner, and other users cannot take the directory of reusable ones."""

import os
import signal
import subprocess
import sys
import tempfile
from contextlib import contextmanager
from pathlib import Path

import pytest

from hsm_pool.tools.harness.temporary_data import cleanup_process
from hsm_pool.tools.reuse.slots import Slot, all_slots
from tests.support.running_pool import until

_OWNER = """
import pathlib, signal, sys
from hsm_pool.tools.harness.temporary_data import cleanup_process
pool = pathlib.Path(sys.argv[1])
with cleanup_process(pool.parent, pool.with_name("never-started"), pool):
    print(flush=True)
    signal.pause()
"""


@contextmanager
def idle_process(*arguments):
    with subprocess.Popen([sys.executable, "-c", "import signal; signal.pause()", *arguments]) as process:
        try:
            yield process
        finally:
            process.kill()


@pytest.mark.parametrize("starter", ["up", "hsm_pool.node.supervisor"])
def test_a_pool_that_has_no_lock_yet_is_stopped_after_its_owner_was_killed(tmp_path, starter):
    pool = tmp_path / "temporary" / "pool"
    pool.mkdir(parents=True)
    with (
        idle_process(starter, "--data-dir", pool) as starting,
        idle_process(starter, "--data-dir", f"{pool}2") as other,
        subprocess.Popen([sys.executable, "-c", _OWNER, pool], stdout=subprocess.PIPE) as owner,
    ):
        owner.stdout.readline()
        owner.kill()
        assert starting.wait(60) == -signal.SIGTERM
        until(lambda: not pool.parent.exists(), 60, "the removal")
        assert other.poll() is None


def test_the_logs_remain_after_a_normal_end(tmp_path):
    with cleanup_process(tmp_path, tmp_path / "pool"):
        (tmp_path / "supervisor.log").touch()
    assert (tmp_path / "supervisor.log").exists()


def test_reuse_works_if_another_user_has_taken_its_directory(tmp_path, monkeypatch):
    def lstat(path):
        status = list(os.lstat(path))
        if path in taken:
            status[4] += 1  # st_uid; only root could really change it
        return os.stat_result(status)

    taken = [tmp_path / f"mhsm-reuse-{os.geteuid()}{suffix}" for suffix in ("", "-0")]
    for path in taken:
        path.mkdir(mode=0o700)
    monkeypatch.setattr(tempfile, "tempdir", str(tmp_path))
    monkeypatch.setattr(Path, "lstat", lstat)
    slot = Slot.create("a")
    assert slot.path.parent not in taken
    assert [found.path for found in all_slots()] == [slot.path]
