"""The check beside a program finds lost writes, and neither disturbs the program nor blames it (G1)."""

from __future__ import annotations

import re
import time
from contextlib import contextmanager, suppress
from dataclasses import replace

import pytest

from hsm_pool.client import backups
from hsm_pool.client.locations import open_location
from hsm_pool.common.audit.audit_record import AuditRecord
from hsm_pool.errors import PermissionDenied, RoleAssignmentNotFound
from hsm_pool.partition.core import dispatch
from hsm_pool.testing.calls import Calls
from hsm_pool.tools.access_report import sources
from hsm_pool.tools.chaos import lost_writes
from hsm_pool.tools.chaos.background import inject_faults
from hsm_pool.tools.chaos.checkers.committed import Committed
from hsm_pool.tools.chaos.gate import Gate
from hsm_pool.tools.chaos.lost_writes import LostWrites
from tests.selection import default_cases
from tests.support.running_pool import until

pytestmark = [pytest.mark.slow, pytest.mark.usefixtures("no_hedging")]
SECRET = "vaults/kv1/secrets/Password"


@pytest.fixture(scope="module")
def api_pool(make_api_pool, officers):
    pool = make_api_pool(testing=True)
    pool.activate(officers, 2)
    return pool


@pytest.fixture
def administrator(target):
    with target.client("administrator") as client:
        client.reset()
        client.create_vault("kv1", administrators=["client/application"])
        yield client


@pytest.fixture
def program(target, administrator, monkeypatch):
    monkeypatch.setattr(lost_writes, "_PERIOD_SECONDS", 0.02)
    monkeypatch.setattr(lost_writes, "_ASSIGNMENTS_MAX", 2)
    with target.client() as client:
        yield client


@contextmanager
def writing(target):
    with LostWrites(target, Gate()) as writes:
        await_more(writes)
        yield writes


def await_more(writes):
    wanted = writes.report()["checker_writes"] + 12
    until(lambda: writes.report()["checker_writes"] >= wanted, 60, "the checker's writes")


def lose(monkeypatch, command_name):
    """Make the pool acknowledge and audit one kind of command without applying it."""
    apply = dispatch.apply

    def apply_others(command, *arguments, **options):
        outcome = apply(command, *arguments, **options)
        if type(command).__name__ == command_name:
            return replace(outcome, changes={})
        return outcome

    monkeypatch.setattr(dispatch, "apply", apply_others)


def test_the_program_sees_nothing_of_the_checker_and_nothing_remains(target, administrator, program):
    assignments = list(administrator.list_role_assignments(""))
    at_root = list(administrator.list_role_assignments("/"))
    calls, selection = Calls(administrator), sources.starting_at(time.time_ns() // 1_000_000)
    with writing(target) as writes:
        assert list(program.list_keys()) == list(program.list_deleted_keys()) == []
        assert [vault.name for vault in administrator.list_vaults()] == [administrator.get_vault("kv1").name]
        assert list(administrator.list_role_assignments("/")) == at_root
        for _ in range(2):
            program.create_key("Signer", key_type="EC", curve="P-256")
        program.set_secret(SECRET, "one")
        assert writes.check() == []
    assert (writes.report()["objects_compared"], writes.not_checked) == (2, [])
    assert list(administrator.list_role_assignments("")) == assignments
    assert calls.operations() == ["KeyList", "KeyListDeleted", "KeyCreate", "KeyCreate", "SecretSet"]
    report = sources.create_after_run(target.connection, selection)
    assert len(report["principals"]) == 1
    assert "mhsm-chaos" not in str(report)


@pytest.mark.parametrize("removal", default_cases(["objects", "vault", "reset"], "objects"))
def test_a_program_that_removes_everything_causes_no_finding(target, administrator, program, removal):
    with writing(target) as writes:
        program.create_key("signer", key_type="EC", curve="P-256")
        program.set_secret(SECRET, "one")
        if removal == "objects":
            program.delete_key("keys/signer")
            program.purge_deleted_key("keys/signer")
            program.delete_secret(SECRET)
        elif removal == "vault":
            administrator.delete_vault("kv1")
        else:
            administrator.reset()
        for item in list(administrator.list_role_assignments("")):
            if item.scope.startswith("/keys/"):
                with suppress(RoleAssignmentNotFound):
                    administrator.delete_role_assignment(item.name, item.scope)
        await_more(writes)
        assert writes.check() == []
    assert writes.not_checked == []


def test_a_program_that_restores_a_backup_causes_no_finding(target, administrator, program, tmp_path):
    assignments = {item.name for item in administrator.list_role_assignments("")}
    location = open_location(str(tmp_path / "backup"))
    with writing(target) as writes:
        program.create_key("saved", key_type="EC", curve="P-256")
        backups.take(administrator, location, lambda *_: None)
        program.delete_key("keys/saved")
        program.create_key("later", key_type="EC", curve="P-256")
        await_more(writes)
        backups.restore(administrator, location, lambda *_: None)
        await_more(writes)
        assert writes.check() == []
    assert {item.name for item in administrator.list_role_assignments("")} == assignments


@pytest.mark.parametrize(
    ("command", "finding"),
    [
        ("CreateRoleAssignment", "role assignment .* is missing"),
        ("DeleteRoleAssignment", "role assignment .* was not deleted"),
        ("CreateObjectVersion", "partition 2, kv1/secrets/password: acknowledged version .* is missing"),
        ("CreateObjectVersion", "partition 2, new: acknowledged as active, found absent"),
        ("DeleteObject", "partition 2, old: acknowledged as deleted, found active"),
    ],
)
def test_a_lost_write_is_found(target, program, monkeypatch, command, finding):
    program.create_key("old", key_type="EC", curve="P-256")
    program.set_secret(SECRET, "one")
    with writing(target) as writes:
        with monkeypatch.context() as patch:
            lose(patch, command)
            program.create_key("new", key_type="EC", curve="P-256")
            program.set_secret(SECRET, "two")
            program.delete_key("keys/old")
            await_more(writes)
        assert any(re.fullmatch(finding, text) for text in writes.check())


def test_inject_faults_fails_if_the_pool_loses_a_write(target, program, monkeypatch):
    lose(monkeypatch, "CreateObjectVersion")
    with (
        pytest.raises(AssertionError, match=r"acknowledged writes lost: 1\n.*signer"),
        inject_faults(target.directory, ["kill-partition"], 3600, 1),
    ):
        program.create_key("signer", key_type="EC", curve="P-256")


def test_writes_that_cannot_be_compared_are_named(target, administrator, program):
    administrator.create_vault("kv2", administrators=["client/application"], uses_access_policies=True)
    with writing(target) as writes:
        program.set_secret("vaults/kv2/secrets/unreadable", "one")
        program.set_secret(SECRET, "one")
        program.update_secret(SECRET, tags={"a": "b"})
        assert writes.check() == []
    assert writes.not_checked == ["1 of the program's keys and secrets", "the program's SecretUpdate writes"]


def test_the_checker_does_not_use_up_an_injected_error(target, administrator, program):
    with writing(target) as writes:
        program.set_secret(SECRET, "one")
        administrator.add_fault(status=500, count=1)
        assert writes.check() == []
    assert writes.not_checked == ["the program's keys and secrets"]
    assert [fault.matched for fault in administrator.list_faults()] == [0]


def test_the_caller_is_told_what_was_not_checked(target, program):
    notes = []
    with inject_faults(target.directory, ["kill-partition"], 3600, 1, notes.append, fail_on_miss=False):
        program.create_key("updated", key_type="EC", curve="P-256")
        program.update_key("keys/updated", tags={"a": "b"})
    assert notes == [
        "chaos: requests: 2 arrived, 0 during a fault",
        "chaos: unknown: the block ended before the first fault",
        "chaos: not checked: the program's KeyUpdate writes",
    ]


def test_a_block_that_ends_before_any_fault_fails(target, program):
    with (
        pytest.raises(AssertionError, match="missed: the block ended before the first fault"),
        inject_faults(target.directory, ["kill-partition"], 3600, 1),
    ):
        program.create_key("unharmed", key_type="EC", curve="P-256")


def test_a_block_without_faults_is_reported_even_if_the_writes_cannot_be_checked(target, monkeypatch):
    def deny(_writes):
        raise PermissionDenied("the role was revoked")

    monkeypatch.setattr(LostWrites, "check", deny)
    notes = []
    with (
        pytest.warns(UserWarning, match="the role was revoked"),
        inject_faults(target.directory, ["kill-partition"], 3600, 1, notes.append, fail_on_miss=False),
    ):
        pass
    assert notes == [
        "chaos: unknown: no request of the test arrived at the pool",
        "chaos: unknown: the check for lost writes did not finish: the role was revoked",
    ]


def test_an_incomplete_log_is_a_warning_and_not_a_pass(target, program, monkeypatch):
    monkeypatch.setattr(Committed, "add", lambda log, _: setattr(log, "has_gap", True))
    with (
        pytest.warns(UserWarning, match="lost writes were not checked"),
        inject_faults(target.directory, ["kill-partition"], 3600, 1, fail_on_miss=False),
    ):
        pass


def test_a_log_that_skips_a_transaction_is_incomplete():
    log = Committed(5, ())
    for sequence, has_gap in ((4, False), (5, False), (5, False), (7, True)):
        log.add(AuditRecord({"operationName": "Other", "time": "", "properties": {"sequence": sequence}}))
        assert log.has_gap == has_gap
