"""A node reports a curable condition only with positive evidence."""

from __future__ import annotations

import itertools
import os
import re

import pytest

from hsm_pool.common.health.node_condition import LocalState, NodeCondition
from hsm_pool.node.etcd import wal_frames
from hsm_pool.node.etcd.disk_rule import Disk, Record, State
from hsm_pool.node.node_agent import file_check
from hsm_pool.node.node_agent.condition_rule import HANG_SECONDS, Facts, Probe, Silence, condition_of, observe
from hsm_pool.partition.runtime.node_conditions import NodeConditions
from mhsm.enclave.v1.enclave_pb2 import HealingState
from tests.support import member_logs
from tests.support.loopback_machines import copy
from tests.unit.node.etcd.members import SNAPSHOT_COUNT, Members

INTACT = Disk(State.TRUSTED, 0, Record(0, 5), has_own_machine=True)
DAMAGED = INTACT._replace(state=State.DAMAGED)
EMPTY = INTACT._replace(state=State.REJECTED, record=Record(0, 0, rejected=True))
OLDER = INTACT._replace(state=State.REJECTED, record=Record(0, 5, rejected=True))
CURABLE = {NodeCondition.DATA_LOST, NodeCondition.MEMBER_HUNG, NodeCondition.PARTITION_HUNG}


@pytest.mark.parametrize(
    ("facts", "condition"),
    [
        (Facts(INTACT), "HEALTHY"),
        (Facts(INTACT, LocalState.UNVERIFIED, member_works=None), "UNKNOWN"),
        (Facts(INTACT, member_works=False), "MEMBER_DOWN"),
        (Facts(DAMAGED), "DATA_LOST"),
        (Facts(DAMAGED, LocalState.UNVERIFIED), "MEMBER_DOWN"),
        (Facts(EMPTY, LocalState.LOST, member_works=False), "DATA_LOST"),
        (Facts(INTACT, LocalState.LOST), "DATA_LOST"),
        (Facts(INTACT, member_works=False, member_is_damaged=True), "DATA_LOST"),
        (Facts(INTACT, member_works=False, member_hangs=True), "MEMBER_HUNG"),
        (Facts(INTACT, LocalState.UNVERIFIED, None, partition_hangs=True), "PARTITION_HUNG"),
    ],
)
def test_the_condition_names_the_cause(facts, condition):
    assert condition_of(facts).name == condition


def test_nothing_is_curable_beside_a_held_fault_evidence_or_an_obstacle():
    flags = [(False, True)] * 5
    disks = (INTACT, DAMAGED, EMPTY, OLDER)
    for values in itertools.product(disks, LocalState, (True, False, None), *flags):
        facts = Facts(*values)
        has_evidence = facts.disk is OLDER or facts.local_state is LocalState.SUSPECT
        if facts.is_held or has_evidence or not facts.can_be_replaced:
            assert condition_of(facts) not in CURABLE, facts


def after(*, has_responded, uses_cpu, is_reachable, checks=100, seconds=5.0):
    silence = observe(Silence(), Probe(7, 0, responds=False, is_reachable=False), 1.0)
    silence = observe(silence, Probe(7, 1, has_responded, is_reachable=False), 1.0)
    for number in range(checks):
        silence = observe(silence, Probe(7, 1 + uses_cpu * (number + 1), False, is_reachable), seconds)
    return silence


@pytest.mark.parametrize(
    ("has_responded", "uses_cpu", "is_reachable", "is_hang"),
    [
        pytest.param(True, True, True, True, id="deadlock"),
        pytest.param(True, False, False, True, id="stopped, with a full backlog"),
        pytest.param(False, False, False, True, id="stopped during its start"),
        pytest.param(False, True, True, False, id="slow start"),
        pytest.param(True, True, False, False, id="blocked port or wrong clock"),
    ],
)
def test_only_a_silence_without_another_cause_is_a_hang(has_responded, uses_cpu, is_reachable, is_hang):
    assert after(has_responded=has_responded, uses_cpu=uses_cpu, is_reachable=is_reachable).is_hang == is_hang


def test_time_in_which_the_agent_was_suspended_does_not_count():
    suspended = after(
        has_responded=True, uses_cpu=False, is_reachable=True, checks=1, seconds=10 * HANG_SECONDS
    )
    assert not suspended.is_hang
    hung = after(has_responded=True, uses_cpu=False, is_reachable=True)
    assert not observe(hung, Probe(7, 1, False, True), 2 * HANG_SECONDS).is_hang, "the hang may have ended"


@pytest.mark.parametrize(
    "probe", [Probe(7, 1, True, True), Probe(8, 1, False, True), Probe(None, None, False, False)]
)
def test_a_response_or_a_restart_ends_a_hang(probe):
    hung = after(has_responded=True, uses_cpu=False, is_reachable=True)
    assert observe(hung, probe, 5.0).seconds == 0


def test_a_partition_forgets_the_problem_of_a_silent_agent_sooner_than_its_health():
    now = [100.0]
    conditions = NodeConditions(lambda: now[0])
    conditions.record(1, NodeCondition.DATA_LOST)
    conditions.record(2, NodeCondition.HEALTHY)
    for now[0], expected in ((110, (2, 1)), (132, (0, 1)), (150, (0, 0))):
        assert (conditions.of(1), conditions.of(2)) == expected
    assert NodeCondition(8) is NodeCondition.UNKNOWN


@pytest.mark.parametrize(
    ("polls", "shown", "is_blocked"),
    [
        ("READY READY READY", "READY", False),
        ("READY READY REPAIRING", "REPAIRING", False),
        ("READY READY OTHER_WORK", "OTHER_WORK", True),
        ("READY - -", "CONTROLLER_SILENT", True),
        ("READY operator operator", "CONTROLLER_SILENT", True),
        ("READY UNSPECIFIED - -", "UNSPECIFIED", False),
        ("operator operator operator", "UNSPECIFIED", False),
        ("- -", "UNSPECIFIED", True),
    ],
)
def test_a_partition_knows_whether_automatic_healing_can_act(polls, shown, is_blocked):
    now = [100.0]
    conditions = NodeConditions(lambda: now[0])
    for poll in polls.split():
        now[0] += 11
        if poll != "-":
            conditions.record_poll(
                None if poll == "operator" else HealingState.Value(f"HEALING_STATE_{poll}")
            )
    assert HealingState.Name(conditions.auto_heal_state()) == f"HEALING_STATE_{shown}"
    assert conditions.is_auto_heal_blocked() == is_blocked
    assert shown != "CONTROLLER_SILENT" or conditions.controller_silent_seconds() == 22


def test_a_member_is_stranded_only_after_a_whole_minute():
    now = [0.0]
    conditions = NodeConditions(lambda: now[0])
    for now[0] in range(100, 161, 10):
        conditions.record(1, NodeCondition.MEMBER_DOWN)
        conditions.record(2, NodeCondition.HEALTHY if now[0] == 130 else NodeCondition.MEMBER_DOWN)
        assert conditions.stranded_members() == ([1] if now[0] == 160 else [])


@pytest.mark.parametrize("name", ["incarnation", "fabric-command-counter"])
@pytest.mark.parametrize(("content", "is_damaged"), [(b"12\n", False), (b"", True), (b"\0\0", True)])
def test_a_partitions_counters_are_checked(tmp_path, name, content, is_damaged):
    (tmp_path / name).write_bytes(content)
    assert file_check.is_partition_damaged(tmp_path) == is_damaged


def corrupt_the_length_of_a_record(store):
    segment = member_logs.segment_of(store)
    with segment.open("r+b") as file:
        offsets = member_logs.record_offsets(file.read(1024 * 1024))
        file.seek(offsets[len(offsets) // 2] + 4)
        file.write(b"\x7f")


def corrupt_a_record(store, position):
    with member_logs.segment_of(store).open("r+b") as file:
        frame = list(wal_frames.frames(file))[position]
        file.seek(frame.offset + wal_frames.HEADER_BYTES + frame.record_bytes - 1)
        byte = file.read(1)[0]
        file.seek(-1, os.SEEK_CUR)
        file.write(bytes([byte ^ 1]))


def corrupt_the_length_of_a_key(database):
    database.write_bytes(re.sub(rb"(?s)\n.(/[^\0]{1,80}header)", b"\n\x7f\\1", database.read_bytes()))


@pytest.mark.slow
def test_the_files_of_a_real_member_count_as_damaged_exactly_if_etcd_rejects_them(tmp_path):
    """Etcd starts before the check, as in a pool, and replaces a missing database with a valid one."""
    members = Members(tmp_path)
    database = members.data_of(0)
    store = database.parents[2]
    intact = tmp_path / "intact"
    try:
        members.start(0, 1)
        members.write(b"first")
        older = database.read_bytes()
        for number in range(3 * SNAPSHOT_COUNT):
            members.write(bytes([number]))
        members.kill(0, 1)
        assert not file_check.is_store_damaged(store)
        copy(store, intact)
        damages = [
            lambda: database.write_bytes(b"x" * 20_000),
            lambda: database.write_bytes(b""),
            database.unlink,
            lambda: database.write_bytes(older),
            lambda: corrupt_the_length_of_a_key(database),
            lambda: corrupt_a_record(store, -10),
            lambda: corrupt_a_record(store, -1),
        ]
        for number, damage in enumerate(damages):
            copy(intact, store)
            damage()
            members.start(0)
            assert members.exit_code(0), number
            assert file_check.is_store_damaged(store), number
    finally:
        members.close()
    # Only etcd 3.4 rejects this. Later versions cut the log there, which the log's mark reveals.
    copy(intact, store)
    corrupt_the_length_of_a_record(store)
    assert file_check.is_store_damaged(store)
    with member_logs.segment_of(intact).open("r+b") as file:  # a write that a power cut has interrupted
        *_, last = wal_frames.frames(file)
        file.seek(last.end)
        file.write((1000).to_bytes(8, "little") + b"the start of a record")
    assert not file_check.is_store_damaged(intact)
