"""mhsm up --accept-loss for an outdated disk."""

from __future__ import annotations

import json

import pytest

from hsm_pool.cli.common.exit_codes import Failure
from hsm_pool.cli.pool.up import damaged_files
from tests.support import member_logs
from tests.support.loopback_machines import LoopbackMachines


@pytest.mark.slow
def test_accepting_a_loss_needs_this_machines_log(tmp_path):
    LoopbackMachines(tmp_path).create()
    directory = tmp_path / "hsm/machine-1"
    node = directory / "nodes/1"
    with pytest.raises(Failure, match="has no log"):
        damaged_files.check_before_start(directory, [node / "store"])
    member_logs.create(node / "store")
    with pytest.raises(Failure, match="is not a missing or damaged file"):
        damaged_files.check_before_start(directory, [directory / "nodes/0/store"])
    (node / "store-member.json").write_text('{"admission": 2, "counter": 5, "rejected": true}')
    damaged_files.check_before_start(directory, [node / "store"]).accept(directory)
    record = json.loads((node / "store-member.json").read_text())
    assert (record["admission"], record["rejected"]) == (2, False)
    assert record["counter"] > 10**12
