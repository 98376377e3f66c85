"""What mhsm up reports about a real pool in which something is wrong."""

import fcntl
import json
import os
import signal

import pytest

from hsm_pool.common import held_faults
from tests.support.running_pool import mhsm, until
from tests.support.second_hsm import SecondHsm

pytestmark = [pytest.mark.pool, pytest.mark.slow, pytest.mark.full, pytest.mark.timeout(600)]


def test_a_pause_is_held_until_the_process_is_resumed_in_any_way(pool):
    where = f"--data-dir={pool.directory}"
    mhsm("kill", "1", "--signal=STOP", where)
    try:
        assert json.loads(mhsm("up", "--json", where, check=False).stderr)["error"]["reason"] == "FAULT_HELD"
    finally:
        os.kill(pool.process_id(1, "partition"), signal.SIGCONT)
    until(lambda: not held_faults.read(pool.directory), 30, "the hold ends")
    assert pool.up()["states"] == ["SERVING"] * 3


@pytest.mark.sampled
@pytest.mark.parametrize("damage", [os.unlink, lambda file: os.truncate(file, 40)])
def test_up_succeeds_after_the_connection_file_of_a_running_pool_is_lost(pool, damage):
    damage(pool.directory / "connection.json")
    started = mhsm("up", "--json", "--start-timeout=30", f"--data-dir={pool.directory}")
    assert json.loads(started.stdout)["states"] == ["SERVING"] * 3


def test_up_fails_if_another_managed_hsm_does_not_start(make_pool, officers):
    pool = make_pool(attended=False)
    pool.activate(officers, 2)
    second = SecondHsm(pool)
    second.put(initialAdminObjectIds=[second.alice.client_id])
    pool.down()
    with (second.directory / "supervisor.lock").open() as lock:
        fcntl.flock(lock, fcntl.LOCK_EX)  # its supervisor then exits
        failed = mhsm("up", "--start-timeout=40", f"--data-dir={pool.directory}", check=False)
    assert failed.returncode == 5
    assert "the Managed HSM secondhsm has not started" in failed.stderr
    assert "the pool runs: serving, serving, serving" in failed.stdout
