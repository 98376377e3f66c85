"""G5 on real pools: an edited installation, lost firmware files, and a quarantined canary."""

from __future__ import annotations

import json
import os
import shutil
import signal
from contextlib import closing

import pytest

from tests.support.fabric_access import Fabric, mhsm_fabric
from tests.support.firmware import edited_sources, release, versions
from tests.support.running_pool import ROOT, mhsm, until

pytestmark = [pytest.mark.pool, pytest.mark.slow, pytest.mark.full, pytest.mark.timeout(900)]

OPERATIONS = "hsm_pool/partition/crypto/operations.py"
SIGN = "sign(digest, ecdsa)"
SERVING = ["SERVING"] * 3


def test_an_edited_installation_never_serves_untested(make_pool, tmp_path, monkeypatch):
    """The pool runs from a copy of this tree, which stands for a user's checkout."""
    checkout = edited_sources(tmp_path, OPERATIONS, SIGN, SIGN)
    monkeypatch.setenv("PYTHONPATH", str(checkout))
    monkeypatch.setenv("PATH", f"{os.environ['PATH']}:{ROOT / '.etcd'}")
    pool = make_pool(attended=False, options=("--activate", "--testing"))
    at = ("--data-dir", str(pool.directory))
    file = checkout / OPERATIONS
    original = file.read_text()
    faulty = original.replace(SIGN, "sign(digest[::-1], ecdsa)")

    def patch(text):
        file.write_text(text)
        version = release(pool.directory, "--sources", str(checkout))
        return mhsm_fabric(pool, "patch", str(version), "--partition", "0")

    def restart(text):
        file.write_text(text)
        mhsm("down", *at)
        mhsm("up", *at, check=False)

    assert "out of service with version 1: the image failed its self-test" in patch(faulty).stderr
    assert pool.states() == ["QUARANTINED", "SERVING", "SERVING"]
    assert "mhsm firmware release" in pool.status(0).state_reason

    fixed = patch(original + "# fixed\n")
    assert fixed.returncode == 0, fixed.stderr
    assert "keeps version 2: the installed code has changed" in mhsm_fabric(pool, "rollback").stderr
    pool.await_states(SERVING)

    restart(faulty)
    for index in (1, 2):
        until(lambda index=index: pool.states()[index] == "QUARANTINED", 60, "a failed self-test")
        assert "the installed code failed its self-test" in pool.status(index).state_reason

    restart(original + "# upgraded\n")
    pool.await_states(SERVING)
    mhsm("fabric", "resume", *at)
    until(lambda: versions(pool.directory) == [0, 0, 0], 120, "the rollback")
    pool.await_states(SERVING)
    assert json.loads(mhsm_fabric(pool, "status", "--json").stdout)["work"]["state"] != "halted"


def test_a_canary_survives_the_loss_of_its_files_and_is_rolled_back_from_a_quarantine(make_pool, tmp_path):
    pool = make_pool(options=("--activate", "--testing"))
    relinquish = "    def relinquish(self, call: Call, stamp: Stamp) -> None:\n"
    false_alarm = f'{relinquish}        return self._partition.quarantine("a false alarm")\n'
    sources = edited_sources(
        tmp_path, "hsm_pool/partition/services/admin/controller.py", relinquish, false_alarm
    )
    release(pool.directory, "--sources", str(sources))
    patch = mhsm_fabric(pool, "patch", "1", "--partition", "1")
    assert patch.returncode == 0, patch.stderr

    firmware = pool.directory / "nodes/1/firmware"
    shutil.rmtree(firmware)
    pool.send_signal(1, "partition", signal.SIGKILL)
    until((firmware / "images/1").exists, 60, "the image")
    pool.await_states(SERVING)
    assert versions(pool.directory) == [0, 1, 0]

    with closing(Fabric(pool)) as fabric:
        assert fabric.send("Relinquish", 1) == "OK"
    assert pool.states() == ["SERVING", "QUARANTINED", "SERVING"]
    rollback = mhsm_fabric(pool, "rollback")
    assert rollback.returncode == 0, rollback.stderr
    assert (versions(pool.directory), pool.states()) == ([0, 0, 0], SERVING)
