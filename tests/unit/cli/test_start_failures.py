"""Startup failures are reported in one line, with the cause."""

from __future__ import annotations

import json
import os
import socket
import subprocess
import sys
from dataclasses import replace
from pathlib import Path

import pytest

from hsm_pool.cli.pool.up import pool_start, start_failures
from hsm_pool.cli.pool.up.pool_start import NotStarted
from hsm_pool.client.connection import load_connection
from hsm_pool.node.provisioning import ports
from hsm_pool.status import process_failures
from tests.unit.client.protocol_server import Servers

_LISTENS = """
import socket, sys
listener = socket.create_server(("127.0.0.1", 0))
print(listener.getsockname()[1], flush=True)
sys.stdin.read()
"""


def test_the_process_that_holds_a_port_is_named() -> None:
    (free,) = ports.free_ports(1)
    with subprocess.Popen(
        [sys.executable, "-c", _LISTENS, "x" * 200], stdin=subprocess.PIPE, stdout=subprocess.PIPE, text=True
    ) as other:
        assert other.stdout
        port = int(other.stdout.readline())
        found = ports.first_taken([f"127.0.0.1:{free}", f"127.0.0.1:{port}"])
        assert found
        assert (found.endpoint, found.process_id) == (f"127.0.0.1:{port}", other.pid)
        text, _ = start_failures.explain_port_in_use(found)
        assert text.startswith(f"port 127.0.0.1:{port} is taken by process {other.pid} ({sys.executable}")
        assert len(text) < 200
        other.communicate()


def test_a_port_in_time_wait_counts_as_free() -> None:
    """A stopped pool can restart immediately."""
    with socket.create_server(("127.0.0.1", 0)) as listener:
        endpoint = f"127.0.0.1:{listener.getsockname()[1]}"
        with socket.create_connection(listener.getsockname()) as client:
            served, _ = listener.accept()
            served.close()  # first: it keeps the port in TIME_WAIT
            client.recv(1)
    assert ports.first_taken([endpoint]) is None


@pytest.mark.parametrize(
    ("lines", "message"),
    [
        (['{"event": "started", "level": "info"}'], ""),
        (
            [
                '{"event": "the port is taken", "endpoint": "127.0.0.1:9", "level": "critical"}',
                '{"event": "stopping", "level": "info"}',
            ],
            "the port is taken: 127.0.0.1:9",
        ),
        (
            ['{"level":"fatal","msg":"discovery failed","error":"bind: address already in use"}'],
            "discovery failed: bind: address already in use",
        ),
        (["Traceback (most recent call last):", "OSError: No space left", ""], "OSError: No space left"),
        (["\x1b[31mred"], "[31mred"),
        (["x" * 5000], "x" * 300),
        (["[" * 50_000], "[" * 300),
    ],
    ids=range(7),
)
def test_the_last_error_is_extracted_from_a_log(tmp_path: Path, lines: list[str], message: str) -> None:
    log = tmp_path / "a.log"
    log.write_text("\n".join(lines))
    assert process_failures.last_error(log) == message
    assert process_failures.last_error(log, begin=log.stat().st_size) == ""


def test_a_missing_or_special_log_file_yields_no_error_text(tmp_path: Path) -> None:
    os.mkfifo(tmp_path / "a.log")
    (tmp_path / "b.log").symlink_to("/etc/passwd")
    assert [process_failures.last_error(tmp_path / name) for name in ("a.log", "b.log", "c.log")] == [""] * 3


def test_a_crash_looping_process_is_named_with_its_reason(tmp_path: Path) -> None:
    """The store is reported before its dependents; an older log is used if the newest has no error."""
    servers = Servers(tmp_path)
    try:
        (tmp_path / "store.log").write_text("")
        (tmp_path / "store.1.log").write_text(json.dumps({"level": "fatal", "msg": "no room"}))
        entries = [
            replace(
                entry, log_directory=str(tmp_path), failures={"partition": 5, "store_member": entry.index * 3}
            )
            for entry in servers.connection.partitions
        ]
        connection = replace(servers.connection, partitions=tuple(entries))
        assert process_failures.process_failure(connection) == (
            f"partition 2: its store member does not stay up: no room ({tmp_path}/store.log)"
        )
        (tmp_path / "store.1.log").unlink()
        warning = {"level": "warning", "event": "cannot start process", "reason": "denied", "file": "etcd"}
        (tmp_path / "node-agent-2.log").write_text(json.dumps(warning))
        assert process_failures.process_failure(connection).endswith(
            f"cannot start process: denied: etcd ({tmp_path}/node-agent-2.log)"
        )
        servers.write_connection_file()
        assert process_failures.process_failure(load_connection(tmp_path)) is None
    finally:
        servers.stop()


def test_a_full_disk_is_named_before_anything_is_started(tmp_path: Path) -> None:
    pool_start.check_disk_space(tmp_path / "not" / "there", 1)
    with pytest.raises(NotStarted, match=r"the disk of .* is full: \d+ MiB are left"):
        pool_start.check_disk_space(tmp_path / "not" / "there", 2**62)
