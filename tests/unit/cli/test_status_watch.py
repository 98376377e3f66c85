"""mhsm status --watch while processes are restarted."""

from __future__ import annotations

import json
import time
from types import SimpleNamespace

import pytest
from click.testing import CliRunner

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
