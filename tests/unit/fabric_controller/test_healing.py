"""The rule of automatic healing, and the planner's repair against a small model of a pool."""

from __future__ import annotations

import itertools
import random

import pytest

from fabric_controller import repair_rule
from fabric_controller.enclave_client import AUTO_HEAL_OFF
from fabric_controller.observe import (
    Condition,
    Failure,
    FirmwareFailure,
    PartitionView,
    PoolSnapshot,
    State,
    Status,
)
from fabric_controller.planner import INCARNATIONS_PER_ADMISSION, Act, Done, Halt, StallClock, Withdraw, plan
from fabric_controller.repair_rule import CURABLE, STABLE_MS, WITHDRAWALS_MAX, Healing
from fabric_controller.report import auto_heal_document, half_replaced, work_line
from fabric_controller.settings import NO_AUTO_HEAL_FILE
from fabric_controller.work import Replacement, RollOut, Verb, Work, checkpoint_entry, fold, goal_entry
from hsm_pool.common.health.node_condition import NodeCondition
from hsm_pool.data_directory import auto_heal
from hsm_pool.status.redundancy import HEALING_STATES
from mhsm.enclave.v1 import enclave_pb2

ALL = range(3)
HEALTHY = Condition.HEALTHY
LOST = Condition.DATA_LOST
SERVING = State.SERVING
ROUND_MS = 500


def picture(conditions, states=(SERVING,) * 3, incarnations=(1, 1, 1), **fields):
    """A state of None is a partition that does not respond, and a condition of None a silent agent."""
    views = []
    for index, state in enumerate(states):
        reports = {peer: conditions[peer] for peer in ALL if peer != index and conditions[peer]}
        status = Status(
            state or SERVING, state is SERVING, 0, 3, incarnations[index], conditions=reports, **fields
        )
        views.append(PartitionView(index, status, None if state else Failure("UNAVAILABLE")))
    return PoolSnapshot(tuple(views))


class Pool:
    """The controller's loop, with partitions that obey at once. ``rejection`` is the result of each HEAL."""

    def __init__(self):
        self.conditions = [HEALTHY] * 3
        self.states = [SERVING] * 3
        self.incarnations = [1, 1, 1]
        self.rejection = None
        self.replacement_works = True
        self.work = Work()
        self.now_ms = 10 * STABLE_MS
        self.commands = []
        self.stall_clock = StallClock()

    @property
    def snapshot(self):
        return picture(self.conditions, self.states, self.incarnations)

    def append(self, kind, **fields):
        self.work = fold(self.work, {"kind": kind, **fields, "time_ms": self.now_ms}, ALL)

    def run(self, seconds=200):
        for _ in range(int(seconds * 1000) // ROUND_MS):
            self.now_ms += ROUND_MS
            self.stall_clock = self.stall_clock.after_round(self.snapshot, self.work, self.now_ms)
            if repair := repair_rule.assess(self.snapshot, self.work).start:
                self.append(**goal_entry(repair))
                continue
            match plan(self.snapshot, self.stall_clock.applied_to(self.work), self.now_ms):
                case Act(verb, partition, argument):
                    self.send(verb, partition, argument)
                case Halt(reason):
                    self.append("halt", by="controller", reason=reason)
                case Done():
                    self.append("done")
                case Withdraw(reason):
                    self.append("abandon", by="controller", reason=reason)

    def send(self, verb, partition, argument=None, by="controller"):
        self.append("command", counter=self.now_ms, verb=verb, partition=partition, by=by)
        self.commands.append(verb)
        code = "OK"
        if verb is not Verb.HEAL:
            self.states[partition] = State.DRAINED if verb is Verb.DRAIN else SERVING
        elif self.rejection:
            code = self.rejection
        else:
            self.incarnations[argument] += INCARNATIONS_PER_ADMISSION
            self.states[argument] = State.DRAINED
            self.conditions[argument] = HEALTHY if self.replacement_works else Condition.MEMBER_DOWN
        self.append("result", counter=self.now_ms, code=code)


@pytest.fixture
def pool():
    pool = Pool()
    pool.conditions[1] = LOST
    return pool


def test_the_packages_agree_on_the_enums_and_the_marker():
    conditions = {
        name.removeprefix("NODE_CONDITION_"): n for name, n in enclave_pb2.NodeCondition.items() if n
    }
    assert conditions == {each.name: each for each in NodeCondition if each}
    assert set(conditions) == set(Condition)
    states = {
        name.removeprefix("HEALING_STATE_") for name, number in enclave_pb2.HealingState.items() if number
    }
    assert states - {AUTO_HEAL_OFF} == set(Healing) == set(HEALING_STATES)
    failures = {name.removeprefix("FIRMWARE_FAILURE_") for name in enclave_pb2.FirmwareFailure.keys()}  # noqa: SIM118
    assert failures == {*FirmwareFailure, "UNSPECIFIED", "INVALID_POLICY"}
    assert f"fabric/{NO_AUTO_HEAL_FILE}" == auto_heal.FILE


def test_a_repair_starts_exactly_if_one_node_is_curable_and_both_others_are_healthy():
    states = (SERVING, State.DRAINED, State.LOCKED, State.QUARANTINED, None)
    nodes = list(itertools.product((*Condition, None), states))
    # The rule is symmetric, so two nodes and a healthy third cover every pair of faults.
    for number, pair in enumerate(itertools.product(nodes, repeat=2)):
        three = list(pair)
        three.insert(number % 3, (HEALTHY, SERVING))
        unhealthy = [index for index in ALL if three[index] != (HEALTHY, SERVING)]
        expected = None
        if len(unhealthy) == 1:
            condition, state = three[unhealthy[0]]
            if condition in CURABLE and state is not State.DRAINED:
                expected = unhealthy[0]
        repair = repair_rule.assess(picture(*zip(*three, strict=True)), Work()).start
        assert (repair and repair.partition) == expected, three


@pytest.mark.parametrize(
    ("snapshot", "work", "state"),
    [
        (picture([HEALTHY] * 3), Work(), Healing.READY),
        (picture([HEALTHY] * 3), Work(goal=RollOut((2,), {2: 1}), halted="x"), Healing.OTHER_WORK),
        (picture([HEALTHY] * 3, [State.LOCKED] * 3), Work(), Healing.POOL_NOT_SERVING),
        (picture([LOST, HEALTHY, HEALTHY]), Work(goal=RollOut((2,), {2: 1}), halted="x"), Healing.OTHER_WORK),
        (picture([LOST, HEALTHY, HEALTHY], [None, SERVING, SERVING]), Work(drained={0}), Healing.DRAINED),
        (picture([LOST, Condition.FAULT_HELD, HEALTHY]), Work(), Healing.FAULT_HELD),
        (picture([LOST, LOST, HEALTHY]), Work(), Healing.SEVERAL_NODES),
        (picture([None, HEALTHY, HEALTHY], [None, SERVING, SERVING]), Work(), Healing.NO_REPORT),
        (picture([Condition.MEMBER_DOWN, HEALTHY, HEALTHY]), Work(), Healing.NOT_CURABLE),
        (picture([Condition.NEEDS_OPERATOR, HEALTHY, HEALTHY]), Work(), Healing.NEEDS_OPERATOR),
        (
            picture(
                [Condition.PARTITION_HUNG, HEALTHY, HEALTHY],
                [None, SERVING, SERVING],
                firmware_confirmed=False,
            ),
            Work(),
            Healing.NEEDS_OPERATOR,
        ),
    ],
)
def test_the_verdict_says_why_no_repair_starts(snapshot, work, state):
    verdict = repair_rule.assess(snapshot, work)
    assert (verdict.state, verdict.start) == (state, None)


def test_the_report_of_one_partition_is_not_enough():
    snapshot = picture([LOST, HEALTHY, HEALTHY])
    del snapshot.view(2).status.conditions[0]
    assert repair_rule.assess(snapshot, Work()).state is Healing.NO_REPORT


@pytest.mark.parametrize(
    ("condition", "state", "commands"),
    [
        (LOST, SERVING, ["DRAIN", "HEAL", "RESUME"]),
        (Condition.MEMBER_HUNG, SERVING, ["DRAIN", "HEAL", "RESUME"]),
        (LOST, State.QUARANTINED, ["HEAL", "RESUME"]),
        (Condition.PARTITION_HUNG, None, ["HEAL", "RESUME"]),
    ],
)
def test_a_repair_sends_the_commands_of_an_operator(pool, condition, state, commands):
    pool.conditions[1] = condition
    pool.states[1] = state
    pool.run(5)
    assert (pool.commands, pool.work.goal, pool.states) == (commands, None, [SERVING] * 3)


@pytest.mark.parametrize(
    "change", [(1, HEALTHY), (1, None), (1, Condition.FAULT_HELD), (2, Condition.MEMBER_DOWN)]
)
def test_a_repair_is_withdrawn_and_its_drain_undone_if_the_rule_stops_applying(pool, change):
    pool.run(1)
    assert pool.states[1] is State.DRAINED
    pool.conditions[change[0]] = change[1]
    pool.run()
    assert (pool.commands, pool.work.goal, pool.states) == (["DRAIN", "RESUME"], None, [SERVING] * 3)
    pool.conditions = [HEALTHY, LOST, HEALTHY]
    pool.run(5)
    assert pool.commands.count("HEAL") == 1, "the withdrawn repair does not count as the one attempt"


def test_a_withdrawn_repair_waits_for_the_partition_that_it_has_drained(pool):
    pool.run(1)
    pool.states[1] = None
    pool.conditions[1] = None
    pool.run(10)
    pool.states[1] = State.DRAINED
    pool.run(5)
    assert (pool.work.goal, pool.states) == (None, [SERVING] * 3)


@pytest.mark.parametrize("rounds", range(1, 6))
@pytest.mark.parametrize("outage", ["off", "suspended", "locked"])
def test_an_outage_at_any_step_does_not_halt_a_repair(pool, rounds, outage):
    pool.run(rounds * ROUND_MS / 1000)
    states = pool.states
    pool.states = [State.LOCKED] * 3
    if outage == "locked":
        pool.run(1000)
        assert repair_rule.assess(pool.snapshot, pool.work).state is Healing.POOL_NOT_SERVING
    else:
        pool.now_ms += 1_000_000
    if outage == "off":
        pool.stall_clock = StallClock()
    pool.states = [SERVING, None, SERVING]
    conditions = pool.conditions
    pool.conditions = [HEALTHY, None, HEALTHY]
    pool.run(10)
    assert pool.work.halted is None
    pool.states = states
    pool.conditions = conditions
    pool.run(30)
    assert (pool.commands.count("HEAL"), pool.work.goal, pool.states) == (1, None, [SERVING] * 3)


@pytest.mark.parametrize(
    ("blocked", "is_alive", "state"),
    [(set(), True, "READY"), (set(), False, "CONTROLLER_SILENT"), ({1}, True, "NEEDS_OPERATOR")],
)
def test_the_controllers_status_is_ready_only_if_a_repair_would_start(blocked, is_alive, state):
    snapshot = picture([HEALTHY] * 3, blocked_nodes=blocked)
    assert auto_heal_document(snapshot, Work(), controller_is_alive=is_alive)["state"] == state


@pytest.mark.parametrize(("blocked", "starts"), [({0}, False), ({1, 2}, True)])
def test_an_obstacle_prevents_only_the_repair_of_its_own_node(blocked, starts):
    verdict = repair_rule.assess(picture([LOST, HEALTHY, HEALTHY], blocked_nodes=blocked), Work())
    assert (verdict.start is not None) == starts


def test_a_repair_does_not_undo_an_operators_drain(pool):
    pool.run(1)
    pool.send(Verb.DRAIN, 1, by="operator")
    pool.run()
    assert (pool.commands, pool.work.goal) == (["DRAIN", "DRAIN"], None)


def test_withdrawals_are_limited(pool):
    for _ in range(2 * WITHDRAWALS_MAX):
        pool.conditions[1] = LOST
        pool.run(1)
        pool.conditions[1] = Condition.MEMBER_DOWN
        pool.run(5)
    assert pool.commands.count("DRAIN") == WITHDRAWALS_MAX
    assert "withdrawn" in pool.work.halted


def test_a_rejected_repair_halts_and_leaves_the_old_partition_in_service(pool):
    pool.rejection = "FAILED_PRECONDITION"
    pool.run(1000)
    assert pool.commands == ["DRAIN", *["HEAL"] * 4, "RESUME"]
    assert "the audit log of partition" in pool.work.halted
    assert repair_rule.assess(pool.snapshot, pool.work).state is Healing.HALTED


def test_a_replacement_whose_member_does_not_work_is_not_repeated(pool):
    pool.replacement_works = False
    pool.run()
    pool.conditions[1] = LOST
    pool.run(1000)
    assert pool.commands.count("HEAL") == 1
    assert pool.work.halted == "the new etcd member of node 1 does not work yet"
    pool.conditions[1] = HEALTHY
    pool.run(1)
    assert pool.work.goal is None, "the halted goal must not block later repairs"


@pytest.mark.parametrize("is_rotated", [False, True])
@pytest.mark.parametrize(
    ("node", "seconds", "halts"), [(1, 60, True), (1, STABLE_MS / 1000, False), (2, 0, False)]
)
def test_a_node_that_soon_fails_again_needs_an_operator(pool, node, seconds, halts, is_rotated):
    pool.run(5 + seconds)
    if is_rotated:
        pool.append(**checkpoint_entry(pool.work))
    pool.conditions[node] = LOST
    pool.run(1000)
    assert pool.commands.count("HEAL") == (1 if halts else 2)
    if halts:
        assert "automatic replacement of partition 1, halted" in work_line(pool.snapshot, pool.work, 0)
        pool.append("continue")
        pool.run(5)
        assert (pool.commands.count("HEAL"), pool.work.goal) == (2, None)


def test_a_repair_that_an_operator_abandons_does_not_begin_again(pool):
    pool.run(0.5)
    pool.append("abandon", by="operator")
    pool.run(1000)
    assert pool.commands == []


@pytest.mark.parametrize(
    ("codes", "is_half_replaced"),
    [
        (["FAILED_PRECONDITION"], False),
        (["UNAVAILABLE"], True),
        (["UNAVAILABLE", "FAILED_PRECONDITION"], True),
    ],
)
def test_a_rejected_replacement_leaves_a_partition_that_can_be_resumed(pool, codes, is_half_replaced):
    pool.states[0] = State.DRAINED
    pool.append(**goal_entry(Replacement(0, 1)))
    for pool.rejection in codes:
        pool.now_ms += 1
        pool.send(Verb.HEAL, 1, 0)
    assert half_replaced(pool.snapshot.view(0), pool.work) == is_half_replaced


@pytest.mark.parametrize(
    ("condition", "attempts"), [(Condition.MEMBER_HUNG, 0), (Condition.MEMBER_DOWN, 0), (LOST, 1)]
)
def test_an_operators_replacement_names_the_member_that_prevents_it(pool, condition, attempts):
    pool.conditions = [HEALTHY, HEALTHY, condition]
    pool.states[0] = State.DRAINED
    pool.rejection = "FAILED_PRECONDITION"
    pool.append(**goal_entry(Replacement(0, 1)))
    pool.run()
    assert pool.work.halted.startswith("partition 0 cannot be replaced while node 2 has")
    assert len(pool.commands) == attempts


def test_changing_conditions_never_leave_a_partition_drained_or_replace_a_healthy_node(seed):
    rng = random.Random(seed)
    for _ in range(30):
        pool = Pool()
        for _ in range(100):
            pool.conditions[rng.choice(ALL)] = rng.choice([*Condition, None, *[HEALTHY] * 10])
            before = list(pool.conditions), list(pool.incarnations)
            pool.run(rng.choice([0.5, 1, 3]))
            for node in ALL:
                if pool.incarnations[node] != before[1][node]:
                    assert before[0].pop(node) in CURABLE
                    assert before[0] == [HEALTHY] * 2
        pool.conditions = [HEALTHY] * 3
        pool.run(30)
        assert (pool.work.goal, pool.states) == (None, [SERVING] * 3)
