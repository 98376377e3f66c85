"""mhsm status while processes are restarted or hold no lease."""

from __future__ import annotations

import json
import time
from types import SimpleNamespace

import pytest
from click.testing import CliRunner

from hsm_pool.cli.pool import status_command
from hsm_pool.client.pool import Pool
from mhsm.pool.v1 import pool_pb2
from mhsm.security_domain.v1.security_domain_pb2 import GetCeremonyResponse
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

    monkeypatch.setattr(
        status_command, "time", SimpleNamespace(sleep=sleep, time=time.time, monotonic=time.monotonic)
    )
    shown = CliRunner().invoke(
        status_command.status, ["--watch", *options, "--data-dir", str(servers.directory)]
    )
    assert len(slept) == 2, shown.output
    assert shown.output.count("3999999") == 1


@pytest.mark.parametrize(
    ("states", "expected"),
    [
        (["no lease"] * 3, []),
        (["no lease", "SERVING", "LOCKED"], [("GetCeremony", 1), ("GetCeremony", 2), ("GetRestore", 1)]),
    ],
)
def test_a_serving_partition_without_a_lease_gets_no_further_query(
    servers: Servers, monkeypatch: pytest.MonkeyPatch, states: list[str], expected: list[tuple[str, int]]
) -> None:
    """While the store has no quorum, each such query would delay the status by 5 s."""
    servers.write_connection_file()
    queries = []

    def respond(_pool, call, index):
        if call.method != "GetPartitionStatus":
            queries.append((call.method, index))
            return GetCeremonyResponse() if call.method == "GetCeremony" else None
        state = states[index].replace("no lease", "SERVING")
        return pool_pb2.GetPartitionStatusResponse(
            state=f"PARTITION_STATE_{state}", fresh=states[index] == "SERVING"
        )

    monkeypatch.setattr(Pool, "_at", respond)
    shown = CliRunner().invoke(status_command.status, ["--json", "--data-dir", str(servers.directory)])
    assert len(json.loads(shown.stdout)["partitions"]) == 3
    assert sorted(queries) == expected
