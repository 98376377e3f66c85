"""The findings about repairs that cannot start, and about failures whose cause is unknown."""

from __future__ import annotations

import pytest

from hsm_pool.common.health.node_condition import NodeCondition, Obstacle, ObstacleKind
from hsm_pool.status.diagnosis import diagnose
from hsm_pool.status.findings import Code, Manual, Step, steps_of
from hsm_pool.status.redundancy import Redundancy
from tests.unit.status.cases import WAIT, advice, health, observe


def test_a_step_must_say_whether_a_script_may_run_it():
    with pytest.raises(TypeError, match="manual"):
        Step(("mhsm", "down"))


@pytest.mark.parametrize("kind", [*ObstacleKind, "FROM_A_LATER_RELEASE"])
@pytest.mark.parametrize("node", ["serving", "lost member"])
@pytest.mark.parametrize("auto_heal", [None, "NEEDS_OPERATOR"])
def test_an_obstacle_is_reported_if_it_matters_and_no_step_replaces_its_node(kind, node, auto_heal):
    found = Redundancy(auto_heal=auto_heal, repair_obstacles={0: Obstacle(kind, "the cause")})
    findings = diagnose(observe(node, health=found))
    if node == "serving" and auto_heal is None:
        assert findings == []
    else:
        assert (findings[0].code, findings[0].message[-9:]) == (Code.REPAIR_BLOCKED, "the cause")
        assert steps_of(findings) == list(findings[0].steps)


def test_a_member_that_stays_out_is_replaced_after_a_review():
    assert advice(observe(health=health("store_member")))[0] == WAIT
    observed = observe(health=health("store_member", stranded_members={1}))
    assert advice(observed) == ["mhsm-fabric drain 1", "mhsm-fabric replace 1 --yes"]
    assert {step.manual for step in steps_of(diagnose(observed))} == {Manual.REVIEW}


def test_a_member_that_stays_out_is_not_replaced_while_another_node_is_down():
    observed = observe("no lease", health=health("store_member", stranded_members={1}))
    assert advice(observed)[0] == WAIT


def test_a_file_that_a_running_process_has_lost_is_a_finding():
    (finding,) = diagnose(observe(health=Redundancy(node_conditions={2: NodeCondition.DATA_LOST})))
    assert (finding.code, finding.node) == (Code.DISK_LOST, 2)


def test_a_lost_audit_log_needs_a_restart_and_not_space():
    row = {"audit_failure": "deleted", "audit_unwritable": True}
    assert advice(observe(row, health=Redundancy(lost_audit_logs={0})))[0] == "mhsm kill 0 --what agent"
