"""mhsm status while processes are restarted or hold no lease."""

from __future__ import annotations

import json
import time
from types import SimpleNamespace

import pytest
from click.testing import CliRunner

from hsm_pool.cli.backup import restore_progress
from hsm_pool.cli.pool import status_command
from tests.unit.client.protocol_server import Servers


@pytest.mark.parametrize("options", [["--json"], []])
def test_watch_shows_the_current_process_ids(
    servers: Servers, monkeypatch: pytest.MonkeyPatch, options: list[str]
) -> None:
    """The old PIDs are gone, or reused by other programs."""
    servers.write_connection_file()
    file, slept = servers.directory / "connection.json", []

    def sleep(seconds: float) -> None:
        slept.append(seconds)
        if len(slept) == 2:
            raise KeyboardInterrupt
        content = json.loads(file.read_text())
        content["partitions"][1]["process_ids"]["partition"] = 3_999_999
        file.write_text(json.dumps(content))

    monkeypatch.setattr(status_command, "time", SimpleNamespace(sleep=sleep, time=time.time))
    shown = CliRunner().invoke(
        status_command.status, ["--watch", *options, "--data-dir", str(servers.directory)]
    )
    assert len(slept) == 2, shown.output
    assert shown.output.count("3999999") == 1


@pytest.mark.parametrize(("fresh", "asked"), [([False, False, False], []), ([False, True, True], [1, 2])])
def test_only_partitions_with_a_lease_are_asked_about_a_restore(
    servers: Servers, monkeypatch: pytest.MonkeyPatch, fresh: list[bool], asked: list[int]
) -> None:
    """While the store had no quorum, that query delayed the status by 15 s."""
    servers.write_connection_file()
    read_rows = status_command.read_status_rows
    queries = []

    def serving_rows(*arguments):
        return [row | {"state": "SERVING", "fresh": fresh[row["index"]]} for row in read_rows(*arguments)]

    monkeypatch.setattr(status_command, "read_status_rows", serving_rows)
    monkeypatch.setattr(restore_progress, "active_restore", lambda _, indexes: queries.append(indexes))
    CliRunner().invoke(status_command.status, ["--json", "--data-dir", str(servers.directory)])
    assert queries == [asked]
