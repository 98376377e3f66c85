"""G5: mhsm-fabric sends and records nothing that the pool's state forbids, and reports failures as such."""

from __future__ import annotations

import io
import json
import time
from contextlib import closing
from dataclasses import replace
from types import SimpleNamespace
from unittest.mock import Mock

import pytest

from fabric_controller import goal_commands, operator_commands
from fabric_controller.cli import main
from fabric_controller.enclave_client import EnclaveClient, EnclaveError
from fabric_controller.journal import Journal
from fabric_controller.observe import Failure, State, Status
from fabric_controller.work import Replacement, goal_entry

SERVING = Status(State.SERVING, True, 1, 3)
DRAINED = replace(SERVING, state=State.DRAINED)
LOCKED = replace(SERVING, state=State.LOCKED)
HOUSEKEEPER = replace(SERVING, housekeeper=True)
PATCHED = replace(SERVING, firmware_version=2)
INVALID_POLICY = replace(SERVING, has_invalid_policy=True)
DOWN = Failure("UNAVAILABLE")
HEALTHY = (SERVING, SERVING, SERVING)


class Pool:
    """A real journal and settings file. The test plays the partitions and the controller."""

    def __init__(self, directory, journal):
        self.directory = directory
        self.journal = journal
        self.statuses = HEALTHY
        self.command = Mock(return_value=State.SERVING)
        self.controller_steps = []
        """For each wait of a command, the controller's journal entry and the statuses after it."""

    def step_controller(self, _seconds):
        assert self.controller_steps, "the command must not keep waiting"
        entry, self.statuses = self.controller_steps.pop(0)
        with self.journal.exclusive():
            self.journal.append(entry)

    def run(self, command):
        """Return the command's exit code."""
        with pytest.MonkeyPatch.context() as patch:
            patch.setattr("sys.argv", ["mhsm-fabric", *command.split(), "--data-dir", str(self.directory)])
            try:
                main()
            except SystemExit as ended:
                return ended.code
        return 0


@pytest.fixture
def pool(tmp_path, monkeypatch):
    directory = tmp_path / "fabric"
    settings = {
        "pool_id": "p",
        "partitions": [{"index": index, "enclave_endpoint": f"127.0.0.1:{index + 1}"} for index in range(3)],
        "identity": {name: str(directory / name) for name in ("certificate_file", "key_file", "ca_file")},
        "data_directory": str(directory),
    }
    with closing(Journal(directory, range(3))) as journal:
        (directory / "fabric.json").write_text(json.dumps(settings))
        pool = Pool(tmp_path, journal)
        monkeypatch.setenv("GRPC_VERBOSITY", "NONE")
        monkeypatch.setattr(EnclaveClient, "__init__", lambda *_: None)  # no channel is opened
        monkeypatch.setattr(EnclaveClient, "close", lambda _: None)
        monkeypatch.setattr(EnclaveClient, "get_status_of_all", lambda _: dict(enumerate(pool.statuses)))
        monkeypatch.setattr(EnclaveClient, "command", pool.command)
        monkeypatch.setattr(operator_commands, "HANDOVER_SECONDS", 0)
        clock = SimpleNamespace(monotonic=time.monotonic, sleep=pool.step_controller)
        monkeypatch.setattr(goal_commands, "time", clock)
        yield pool


REPLACE = "replace 0 --yes --no-wait"
PRECONDITIONS = {
    "downgrade": ("patch 1 --no-wait", (SERVING, PATCHED, SERVING), 1, HEALTHY),
    "rollback of two": ("rollback --no-wait", (PATCHED, PATCHED, SERVING), 1, (PATCHED, SERVING, SERVING)),
    "replace while serving": (REPLACE, HEALTHY, 1, (DOWN, SERVING, SERVING)),
    "replace with one peer": (REPLACE, (DOWN, DOWN, SERVING), 1, (DOWN, SERVING, SERVING)),
    "replace in a stopped pool": (REPLACE, (DOWN, DOWN, DOWN), 5, (DOWN, SERVING, SERVING)),
    "restart while down": ("restart 0 --no-wait", (DOWN, SERVING, SERVING), 5, HEALTHY),
    "restart with one peer": ("restart 0 --dry-run", (SERVING, DOWN, SERVING), 1, HEALTHY),
    "restart with an invalid policy": (
        "restart --all --no-wait",
        (SERVING, INVALID_POLICY, SERVING),
        1,
        HEALTHY,
    ),
    "drain with one peer": ("drain 0", (SERVING, DRAINED, SERVING), 1, HEALTHY),
    "resume while locked": ("resume 0", (LOCKED, SERVING, SERVING), 1, (DRAINED, SERVING, SERVING)),
    "failover without a holder": ("failover", HEALTHY, 1, (HOUSEKEEPER, SERVING, SERVING)),
    "failover without a peer": ("failover", (HOUSEKEEPER, DOWN, DRAINED), 1, (HOUSEKEEPER, DOWN, SERVING)),
}
"""A command, statuses that forbid it, its exit code then, and statuses that allow it."""


@pytest.mark.parametrize("case", PRECONDITIONS)
def test_a_command_has_no_effect_unless_the_state_allows_it(pool, case):
    command, forbidding, exit_code, allowing = PRECONDITIONS[case]
    pool.statuses = forbidding
    assert pool.run(command) == exit_code
    assert pool.run(f"{command} --dry-run") == exit_code
    assert not pool.journal.history()
    pool.command.assert_not_called()
    pool.statuses = allowing
    assert pool.run(f"{command} --dry-run") == 0


def test_a_running_goal_is_not_replaced(pool):
    assert pool.run("restart 0 --no-wait") == 0
    assert pool.run("restart 1 --no-wait") == 1
    assert pool.journal.refresh().goal.partitions == (0,)


@pytest.mark.parametrize(
    ("source", "response", "exit_code"),
    [("terminal", "y", 0), ("terminal", "n", 1), ("pipe", "y", 2), ("closed", "", 2)],
)
def test_replacing_a_responding_partition_needs_confirmation(pool, monkeypatch, source, response, exit_code):
    stream = io.StringIO(f"{response}\n")
    stream.isatty = lambda: source == "terminal"
    monkeypatch.setattr("sys.stdin", None if source == "closed" else stream)
    pool.statuses = (DRAINED, SERVING, SERVING)
    assert pool.run("replace 0 --no-wait") == exit_code
    assert pool.journal.refresh().running == (exit_code == 0)


@pytest.mark.parametrize(
    ("code", "exit_code", "definite"), [("FAILED_PRECONDITION", 1, True), ("DEADLINE_EXCEEDED", 5, False)]
)
def test_only_a_rejected_command_is_a_definite_failure(pool, capsys, code, exit_code, definite):
    pool.command.side_effect = EnclaveError(code)
    assert pool.run("drain 0 --json") == exit_code
    error = json.loads(capsys.readouterr().err)["error"]
    assert (error["reason"], error["definite"]) == (code, definite)


def test_a_command_stops_waiting_when_its_goal_halts(pool, capsys):
    pool.controller_steps = [({"kind": "halt", "by": "controller", "reason": "no progress"}, HEALTHY)]
    assert pool.run("restart 0") == 1
    assert "halted: no progress" in capsys.readouterr().err


def test_a_command_stops_waiting_if_no_controller_runs(pool, monkeypatch):
    monkeypatch.setattr("fabric_controller.controller.SILENCE_SECONDS", -1.0)
    assert pool.run("restart 0") == 5
    assert pool.journal.refresh().running


@pytest.mark.parametrize(("node", "exit_code"), [(0, 0), (1, 1)])
def test_an_operator_takes_over_only_the_automatic_repair_of_the_same_node(pool, node, exit_code):
    pool.statuses = (DOWN, SERVING, SERVING)
    with pool.journal.exclusive():
        pool.journal.append(goal_entry(Replacement(node, 7, "DATA_LOST")))
    assert pool.run(REPLACE) == exit_code
    work = pool.journal.refresh()
    assert (work.goal, work.repair is None) == (Replacement(node, 7), exit_code == 0)


def test_an_interrupted_status_is_not_reported_as_an_outage(pool, monkeypatch):
    monkeypatch.setattr(EnclaveClient, "get_status_of_all", Mock(side_effect=KeyboardInterrupt))
    assert pool.run("status") == 130


def test_a_copy_of_the_data_directory_does_not_control_the_running_pool(pool):
    (pool.directory / "pool.json").touch()
    (pool.directory / "nodes/0").mkdir(parents=True)
    assert pool.run("drain 0") == 5
    pool.command.assert_not_called()
    pool.statuses = (DOWN, DRAINED, SERVING)  # only the partitions of other machines respond
    assert pool.run("resume 1") == 0


def test_a_machine_without_the_controller_is_not_reported_as_stopped(pool, capsys):
    (pool.directory / "fabric/fabric.json").unlink()
    assert pool.run("status") == 5
    (pool.directory / "pool.json").touch()
    assert pool.run("status") == 1
    assert "first machine" in capsys.readouterr().err


def test_commands_need_linux(pool, monkeypatch):
    monkeypatch.setattr("platform.system", lambda: "Darwin")
    assert pool.run("drain 0") == 1
    pool.command.assert_not_called()


@pytest.mark.parametrize("command", ["failover", "rollback"])
def test_an_outage_is_a_definite_failure_only_before_the_command_acts(pool, monkeypatch, capsys, command):
    def relinquish(*_, **__):
        pool.statuses = (DOWN, DOWN, DOWN)
        return State.SERVING

    monkeypatch.setattr(operator_commands, "HANDOVER_SECONDS", 10)
    pool.command.side_effect = relinquish
    pool.controller_steps = [({"kind": "done"}, (DOWN, DOWN, DOWN))]
    pool.statuses = (PATCHED, HOUSEKEEPER, SERVING)
    for definite in (False, True):  # the pool is already down when the retry starts
        assert pool.run(f"{command} --json") == 5
        assert json.loads(capsys.readouterr().err)["error"]["definite"] == definite


def test_a_rollback_that_only_restarted_the_partition_is_not_a_definite_failure(pool, capsys):
    pool.statuses = (PATCHED, SERVING, SERVING)
    pool.controller_steps = [({"kind": "done"}, pool.statuses)]
    assert pool.run("rollback --json") == 1
    assert not json.loads(capsys.readouterr().err)["error"]["definite"]


@pytest.mark.parametrize(("blocked", "warns"), [(set(), False), ({1}, False), ({0}, True)])
def test_a_replacement_warns_of_its_nodes_obstacle_and_goes_ahead(pool, capsys, blocked, warns):
    pool.statuses = (DOWN, SERVING, replace(SERVING, blocked_nodes=blocked))
    assert pool.run(REPLACE) == 0
    assert ("unable to finish the replacement" in capsys.readouterr().err) == warns
