"""One step of the controller's loop."""

from __future__ import annotations

import io
import json
import os
from contextlib import closing
from pathlib import Path
from types import SimpleNamespace
from typing import cast

import pytest

from fabric_controller.controller import (
    REWRITE_SECONDS,
    StatusFile,
    read_status_file,
    running_controller,
    take_step,
)
from fabric_controller.enclave_client import EnclaveClient, EnclaveError
from fabric_controller.journal import Journal
from fabric_controller.json_log import JsonLog
from fabric_controller.observe import Failure, PoolSnapshot, State, Status, initial_snapshot, observe
from fabric_controller.settings import FabricSettings
from fabric_controller.work import RollOut, Work, goal_entry


class Unreachable:
    """A client that reaches no partition; the test checks only the journal."""

    def command(self, *_: object, **__: object) -> State:
        raise EnclaveError("UNAVAILABLE")


def test_the_controller_observes_again_after_an_operator_command(tmp_path: Path) -> None:
    """The snapshot predates the operator's drain, which must not be mistaken for the controller's."""
    serving = Status(State.SERVING, True, 1, 3, 1)
    picture = observe(initial_snapshot(range(3)), dict.fromkeys(range(3), serving))[0]
    client = cast(EnclaveClient, Unreachable())
    with closing(Journal(tmp_path, range(3))) as journal:
        with journal.exclusive():
            journal.append(goal_entry(RollOut((1,), {1: 1})))
            journal.append(
                {"kind": "command", "counter": 5, "verb": "DRAIN", "partition": 1, "by": "operator"}
            )
        assert not take_step(journal, client, picture, 4, JsonLog(io.StringIO()))
        assert journal.refresh().drained == {1}
        assert take_step(journal, client, picture, 5, JsonLog(io.StringIO()))
        assert [entry["by"] for entry in journal.history()[1:] if "by" in entry] == ["operator", "controller"]


def test_the_status_file_is_written_only_after_a_change_or_when_it_is_old(tmp_path: Path) -> None:
    directory = tmp_path / "state"
    settings = cast(FabricSettings, SimpleNamespace(data_directory=str(directory), pool_id="pool"))
    status_file = StatusFile(settings, JsonLog(io.StringIO()))
    serving = observe(initial_snapshot([0]), {0: Status(State.SERVING, True, 1, 1, 1)})[0]
    failed = observe(serving, {0: Failure("UNAVAILABLE")})[0]

    def is_written(snapshot: PoolSnapshot, now: float) -> bool:
        (directory / "status.json").unlink(missing_ok=True)
        status_file.update(snapshot, Work(), now)
        return bool(read_status_file(directory))

    assert not is_written(serving, 0)
    directory.mkdir()
    assert is_written(serving, 1), "a failed write is retried"
    assert not is_written(serving, 2)
    assert is_written(failed, 3)
    assert not is_written(failed, 2 + REWRITE_SECONDS)
    assert is_written(failed, 3 + REWRITE_SECONDS)


def test_a_status_file_that_is_not_a_regular_file_is_ignored(tmp_path: Path) -> None:
    """G5: its reader may be root, its writer is not."""
    elsewhere, path = tmp_path / "elsewhere", tmp_path / "status.json"
    elsewhere.write_text('{"controller": {}}')
    path.write_text('{"controller": {}}')
    assert read_status_file(tmp_path) == {"controller": {}}
    path.unlink()
    path.symlink_to(elsewhere)
    assert read_status_file(tmp_path) == {}
    path.unlink()
    os.mkfifo(path)
    assert read_status_file(tmp_path) == {}


@pytest.mark.parametrize(
    "document",
    [
        {"time": "\x1b]0;owned\x07"},
        {"controller": {"hardening": ["\x1b[2J"]}},
        {"work": {"reason": "\x1b[1;1Hall is well"}},
        {"\x1b[2J": 1},
    ],
)
def test_a_status_file_with_terminal_escapes_is_ignored(tmp_path: Path, document: dict[str, object]) -> None:
    """G5: its content is displayed to an operator."""
    (tmp_path / "status.json").write_text(json.dumps(document))
    assert read_status_file(tmp_path) == {}


@pytest.mark.parametrize("hardening", [[1], 1, None, {"a": 1}, "seccomp"])
def test_mistyped_controller_status_fields_are_dropped(tmp_path: Path, hardening: object) -> None:
    document = {"controller": {"user_id": "root", "hardening": hardening}, "time": "now"}
    (tmp_path / "status.json").write_text(json.dumps(document))
    status = running_controller(tmp_path)
    assert status is not None
    assert (status["user_id"], status["hardening"], status["alive"]) == (None, [], True)
