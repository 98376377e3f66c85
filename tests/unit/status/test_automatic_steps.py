"""No automatic step locks a pool or cancels its work, and printed procedures are complete."""

from __future__ import annotations

import itertools
import json
import shlex
from dataclasses import replace
from types import SimpleNamespace

import pytest

from hsm_pool.cli.pool import advice
from hsm_pool.common.health.node_condition import NodeCondition
from hsm_pool.node.files import table
from hsm_pool.node.process_control.partition_states import in_maintenance
from hsm_pool.status.diagnosis import diagnose
from hsm_pool.status.findings import Code, Manual, steps_of
from hsm_pool.status.observations import Files
from mhsm.backup.v1.backup_pb2 import Restore
from mhsm.security_domain.v1.security_domain_pb2 import Ceremony
from tests.unit.status.cases import CASES, damaged, health, observe

REISSUED = damaged("pki/owner-root.crt")
STATES = [observed for observed, _ in CASES.values()] + [observe(files=REISSUED), observe("drained")]
HERE = {"node_agent_hardening": []}


def automatic(observed):
    return {shlex.join(step.command) for step in steps_of(diagnose(observed)) if not step.manual}


@pytest.mark.parametrize(
    ("condition", "harmful"),
    [
        ({"attended": True}, {"mhsm down"}),
        (
            {"ceremonies": {0: Ceremony()}},
            {"mhsm down", "mhsm-fabric drain 0", "mhsm-fabric replace 0 --yes"},
        ),
        ({"restore": Restore(phase="RESTORE_PHASE_STAGING")}, {"mhsm down"}),
        ({"maintained_nodes": {0, 1, 2}}, {"mhsm down", "mhsm-fabric resume 0"}),
    ],
    ids=["attended", "ceremony", "restore", "patch"],
)
def test_a_step_needs_a_decision_only_if_it_does_harm(condition, harmful):
    seen = set()
    for observed in (each for each in STATES if each.serving):
        before = automatic(observed)
        seen |= before
        assert "mhsm backup cancel" not in before
        after = automatic(replace(observed, **condition))
        assert not after & harmful
        assert before - after <= harmful
    assert seen >= harmful


@pytest.mark.parametrize(
    ("others", "sees_ceremonies", "manual"),
    [("serving", True, None), ("serving", False, Manual.REVIEW), ("locked", False, Manual.OFFICERS)],
)
def test_the_restart_of_one_machine_depends_on_the_others(others, sees_ceremonies, manual):
    observed = observe(HERE, others, others, machines=3, files=REISSUED, attended=True)
    findings = diagnose(replace(observed, sees_ceremonies=sees_ceremonies))
    (finding,) = [each for each in findings if each.code is Code.FILE_DAMAGED]
    assert [step.manual for step in finding.steps] == [manual, None]


def test_a_drained_partition_may_have_a_ceremony():
    assert "mhsm down" in automatic(observe(files=REISSUED))
    assert automatic(observe("drained", files=REISSUED)) == {"mhsm-fabric resume 0", "mhsm up"}


def test_only_the_controllers_machine_knows_whether_to_resume():
    assert automatic(observe("serving", "drained", machines=3)) == {"mhsm status"}
    assert automatic(observe(HERE, "drained", machines=3)) == {"mhsm-fabric resume 1"}


@pytest.mark.parametrize(("state", "nodes"), [("running", {0, 2}), ("halted", set())])
def test_maintenance_excludes_a_partition_that_the_operator_drained(tmp_path, state, nodes):
    assert in_maintenance(tmp_path) == set()
    work = {"state": state, "partitions": [0, 1, 2], "drained_by_operator": [1]}
    (tmp_path / "status.json").write_text(json.dumps({"work": work}))
    assert in_maintenance(tmp_path) == nodes


def test_one_command_accepts_all_losses():
    files = [*damaged(table.RESOURCES).damaged, *damaged(table.CLIENT_SECRET).damaged]
    last = steps_of(diagnose(observe(files=Files(damaged=files))))[-1]
    assert last.command[3::2] == (table.RESOURCES, table.CLIENT_SECRET)


def test_each_procedure_of_two_findings_is_printed_whole():
    connection = SimpleNamespace(partitions=[SimpleNamespace(is_here=True)] * 3, is_machine_directory=False)

    def printed(*findings):
        return advice.next_steps(connection, SimpleNamespace(findings=findings))

    findings = {each.steps: each for observed in STATES for each in diagnose(observed)}.values()
    for first, second in itertools.permutations(findings, 2):
        assert printed(first) in printed(first, second)
        assert printed(second) in printed(first, second)
        assert printed(first, first) == printed(first)


def test_an_automatic_step_has_no_placeholder_and_asks_no_question():
    commands = {command for observed in STATES for command in automatic(observed)}
    assert "mhsm-fabric replace 0 --yes" in commands
    for program, *arguments in map(shlex.split, commands):
        assert program in {"mhsm", "mhsm-fabric"}  # any other needs the user's endpoints and credentials
        assert not {word for word in arguments if word.isupper()} - {"CONT"}
        assert "replace" not in arguments or "--yes" in arguments


@pytest.mark.parametrize(("condition", "is_automatic"), [("DATA_LOST", True), ("MEMBER_DOWN", False)])
def test_a_crashing_member_is_replaced_by_a_script_only_if_its_files_are_damaged(condition, is_automatic):
    found = health("store_member", node_conditions={1: NodeCondition[condition]})
    observed = observe("serving", {"failures": {"store_member": 5}}, health=found)
    assert ("mhsm-fabric drain 1" in automatic(observed)) == is_automatic


def test_no_step_competes_with_an_automatic_repair():
    for observed in STATES:
        repairing = replace(observed, health=replace(observed.health, auto_heal="REPAIRING"))
        assert automatic(repairing) <= {"mhsm fault release"}
