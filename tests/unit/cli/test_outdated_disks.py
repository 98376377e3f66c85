"""The way back for a pool whose disks are from different moments."""

from __future__ import annotations

import itertools
import json
import re

import pytest

from hsm_pool.cli.common.exit_codes import Failure
from hsm_pool.cli.pool import damaged_files, diagnosis, outage
from hsm_pool.status.partitions import PartitionStatus
from tests.support import member_logs
from tests.support.loopback_machines import LoopbackMachines


def machine(index, sequence, *, lost):
    return PartitionStatus(index, store_disk_lost=lost, state="STARTING", saved_sequence=sequence)


def accepted(rows):
    steps = "\n".join(diagnosis.next_steps(rows, {}))
    return [int(index) for index in re.findall(r"--accept-loss nodes/(\d)/store", steps)]


@pytest.mark.parametrize("order", list(itertools.permutations(range(3))), ids=str)
@pytest.mark.parametrize(
    ("sequences", "lost_count", "chosen_ages"),
    [
        ((9, 8, 7), 1, []),
        ((9, 8, 7), 2, [1]),
        ((9, 8, 0), 2, [1]),
        ((9, 8, 7), 3, [0, 1]),
        ((9, 0, 0), 2, []),
        ((9, 0, 0), 3, []),
    ],
)
def test_the_status_names_the_newest_outdated_disks(tmp_path, order, sequences, lost_count, chosen_ages):
    rows = [machine(index, sequences[age], lost=age >= 3 - lost_count) for index, age in enumerate(order)]
    assert accepted(rows) == [order.index(age) for age in chosen_ages]
    assert outage.find(rows, tmp_path).permanent == (lost_count > 1 and not chosen_ages)


def test_no_loss_is_suggested_while_the_intact_machine_is_off():
    rows = [machine(0, 7, lost=True), machine(1, 8, lost=True), PartitionStatus(2)]
    assert list(diagnosis.next_steps(rows, {})) == ["start the machine of partition 2, and keep its disk"]


@pytest.mark.parametrize("is_one_machine", [False, True])
@pytest.mark.parametrize("ahead_count", [1, 2])
def test_only_one_machine_gives_up_a_partition_that_is_ahead(is_one_machine, ahead_count):
    rows = [PartitionStatus(index, state="SERVING", fresh=True) for index in range(3)]
    for row in rows[-ahead_count:]:
        row.state = "QUARANTINED"
        row.ahead_of_store = True
    for row in rows if is_one_machine else rows[:1]:
        row.node_agent_hardening = []
    steps = "\n".join(diagnosis.next_steps(rows, {}))
    assert ("mhsm-fabric replace 2" in steps) == (is_one_machine and ahead_count == 1)
    assert ("mhsm help machines" in steps) != is_one_machine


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
    damaged_files.check_before_start(directory, [node / "store"])
    record = json.loads((node / "store-member.json").read_text())
    assert (record["admission"], record["rejected"]) == (2, False)
    assert record["counter"] > 10**12
