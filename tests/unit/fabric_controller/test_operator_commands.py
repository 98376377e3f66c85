"""mhsm-fabric commands that use only the journal: exit codes, --json, --dry-run and suggestions."""

from __future__ import annotations

import json
import signal
import time
from collections.abc import Iterator
from contextlib import closing, nullcontext
from pathlib import Path
from types import SimpleNamespace
from unittest.mock import Mock

import pytest
from click.testing import CliRunner, Result

from fabric_controller import goal_commands, operator_commands
from fabric_controller.cli import cli, main
from fabric_controller.journal import Journal
from fabric_controller.observe import PartitionView, PoolSnapshot, State, Status
from fabric_controller.settings import load
from fabric_controller.work import RollOut, goal_entry

DIRECTORY_NAME = "with space"


@pytest.fixture
def journal(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Iterator[Journal]:
    """The journal of a pool whose data directory is ``PLACE``; no partition is contacted."""
    monkeypatch.chdir(tmp_path)
    directory = tmp_path / DIRECTORY_NAME / "fabric"
    directory.mkdir(parents=True)
    settings = {
        "pool_id": "p",
        "partitions": [{"index": index, "enclave_endpoint": f"127.0.0.1:{index + 1}"} for index in range(3)],
        "identity": {name: str(directory / name) for name in ("certificate_file", "key_file", "ca_file")},
        "data_directory": str(directory),
    }
    (directory / "fabric.json").write_text(json.dumps(settings))
    with closing(Journal(directory, range(3))) as journal:
        yield journal


def run(*arguments: str) -> Result:
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr("sys.argv", ["mhsm-fabric", *arguments])
        return CliRunner().invoke(cli, [*arguments, "--data-dir", DIRECTORY_NAME], standalone_mode=False)


def test_halt_resume_and_abandon(journal: Journal) -> None:
    """Each fails when there is no work to act on; a dry run exits the same way and changes nothing."""
    status = f"mhsm-fabric status --data-dir '{DIRECTORY_NAME}'"
    for command in (["halt"], ["halt", "--abandon"], ["resume"]):
        for options in ([], ["--dry-run"]):
            refused = run(*command, *options)
            assert (refused.exit_code, refused.stdout) == (1, ""), command
            assert refused.stderr.endswith(f"next: {status}\n"), command
        refused = run(*command, "--json")
        assert (refused.exit_code, refused.stdout) == (1, "")
        error = json.loads(refused.stderr)["error"]
        assert error.pop("message")
        assert error == {"reason": "", "definite": True, "exit_code": 1, "next": [status], "hints": []}
    with journal.exclusive():
        journal.append(goal_entry(RollOut((1,), {1: 4})))
    planned = run("halt", "--dry-run", "--json")
    assert (planned.exit_code, json.loads(planned.stdout)) == (0, {"dry_run": True, "halted": False})
    assert journal.refresh().running
    assert run("resume").exit_code == 1, "it has not halted"
    assert run("halt").exit_code == 0
    halted = journal.refresh()
    assert (halted.running, halted.halted) == (False, "an operator has halted it")
    again = run("halt")
    assert again.exit_code == 1
    assert again.stderr.splitlines()[-1] == f"next: mhsm-fabric halt --abandon --data-dir '{DIRECTORY_NAME}'"
    for command in (["resume"], ["halt", "--abandon"]):
        planned = run(*command, "--dry-run", "--json")
        assert (planned.exit_code, json.loads(planned.stdout)["dry_run"]) == (0, True)
        assert journal.refresh() == halted
    assert run("resume").exit_code == 0
    assert journal.refresh().running
    abandoned = run("halt", "--abandon", "--json")
    assert json.loads(abandoned.stdout) == {"dry_run": False, "abandoned": True}
    assert journal.refresh().goal is None
    error = [json.loads(line)["kind"] for line in run("history", "--json").stdout.splitlines()]
    assert error == ["goal", "halt", "continue", "abandon"]


@pytest.mark.parametrize("number", [signal.SIGTERM, signal.SIGHUP])
def test_an_interrupted_watch_says_that_the_goal_continues(
    journal: Journal,
    number: signal.Signals,
    request: pytest.FixtureRequest,
    monkeypatch: pytest.MonkeyPatch,
    capsys: pytest.CaptureFixture[str],
) -> None:
    """After Ctrl-C, a closed terminal, or a service manager's signal."""
    inherited = signal.signal(number, signal.SIG_DFL)  # the run may be under nohup
    request.addfinalizer(lambda: signal.signal(number, inherited))
    monkeypatch.setattr("fabric_controller.controller.is_alive", lambda _: signal.raise_signal(number))
    with journal.exclusive():
        journal.append(goal_entry(RollOut((1,), {1: 4})))
    with pytest.raises(SystemExit) as ended:
        goal_commands._follow(load(Path(DIRECTORY_NAME, "fabric", "fabric.json")), 1)
    assert ended.value.code == 130
    assert "interrupted; the controller continues the work\nnext: mhsm-fabric halt" in capsys.readouterr().err
    assert signal.getsignal(number) is signal.SIG_DFL


def test_hints_are_labelled_separately_from_commands(journal: Journal) -> None:
    with journal.exclusive():
        journal.append(goal_entry(RollOut((1,), {1: 4})))
    lines = run("halt", "--abandon").stderr.splitlines()
    assert [line.split(":")[0] for line in lines] == ["next", "hint"]


@pytest.mark.parametrize(
    "arguments", [["drain"], ["drain", "3"], ["restart"], ["restart", "1", "1"], ["patch", "0"], ["unknown"]]
)
def test_usage_errors_exit_with_2(journal: Journal, arguments: list[str]) -> None:
    assert not journal.history()
    refused = CliRunner().invoke(cli, [*arguments, "--data-dir", DIRECTORY_NAME])
    assert refused.exit_code == 2, refused.output


def test_commands_wait_for_a_controller_that_is_still_starting(
    journal: Journal, monkeypatch: pytest.MonkeyPatch
) -> None:
    """It begins its first round as mhsm up returns."""
    with journal.exclusive():
        journal.append(goal_entry(RollOut((1,), {1: 4})))

    def sleep(_: float) -> None:
        """Meanwhile, the controller starts and completes the goal."""
        with journal.exclusive():
            journal.append({"kind": "done"})

    monkeypatch.setattr(goal_commands, "time", SimpleNamespace(monotonic=time.monotonic, sleep=sleep))
    goal_commands._follow(load(Path(DIRECTORY_NAME) / "fabric" / "fabric.json"), 1)
    assert journal.refresh().goal is None


@pytest.mark.parametrize(("command", "exit_code"), [(["halt", "--abandon"], 1), (["history"], 5)])
def test_a_goal_is_not_reported_as_done_if_it_is_abandoned_or_no_controller_runs(
    journal: Journal, monkeypatch: pytest.MonkeyPatch, command: list[str], exit_code: int
) -> None:
    monkeypatch.setattr("fabric_controller.controller.SILENCE_SECONDS", -1.0)
    with journal.exclusive():
        journal.append(goal_entry(RollOut((1,), {1: 4})))
    assert run(*command).exit_code == 0
    with pytest.raises(SystemExit) as ended:
        goal_commands._follow(load(Path(DIRECTORY_NAME) / "fabric" / "fabric.json"), 1)
    assert ended.value.code == exit_code


@pytest.mark.usefixtures("journal")
def test_a_failover_fails_if_no_partition_takes_the_role(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(operator_commands, "open_client", nullcontext)
    monkeypatch.setattr(operator_commands, "poll_or_exit", lambda *_, **__: SimpleNamespace(housekeeper=0))
    monkeypatch.setattr(operator_commands, "_send", lambda *_: None)
    monkeypatch.setattr(operator_commands, "HANDOVER_SECONDS", 0.01)
    monkeypatch.setattr("fabric_controller.planner.others_serving", lambda *_: 2)
    ended = run("failover")
    assert (ended.exit_code, ended.stdout) == (5, "")
    assert "no partition has taken the role" in ended.stderr


def test_resume_waits_for_a_restarting_partition(journal: Journal, monkeypatch: pytest.MonkeyPatch) -> None:
    statuses = [
        None,
        *(Status(state, False, 0, 0) for state in (State.HEALING, State.SERVING, State.DRAINED)),
    ]
    snapshots = (PoolSnapshot((PartitionView(1, status),)) for status in statuses)
    monkeypatch.setattr(operator_commands, "POLL_SECONDS", 0)
    monkeypatch.setattr(operator_commands, "open_client", nullcontext)
    monkeypatch.setattr(operator_commands, "poll_or_exit", lambda *_: next(snapshots))
    assert run("resume", "1", "--dry-run").stdout == "partition 1 is DRAINED and would be resumed\n"


def test_a_file_error_names_the_file_and_leaves_standard_output_open(monkeypatch, capsys):
    monkeypatch.setenv("GRPC_VERBOSITY", "NONE")
    monkeypatch.setattr(cli, "main", Mock(side_effect=PermissionError(13, "Permission denied", "journal")))
    with pytest.raises(SystemExit, match="1"):
        main()
    print("open")
    printed = capsys.readouterr()
    assert printed.out == "open\n"
    assert "journal: Permission denied" in printed.err
