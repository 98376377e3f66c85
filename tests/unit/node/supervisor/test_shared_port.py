"""The port that all partitions of a pool share: it never changes silently."""

from __future__ import annotations

import socket
import subprocess
import sys
from pathlib import Path

import pytest
from click.testing import CliRunner, Result

from hsm_pool.cli.common.exit_codes import UNREACHABLE
from hsm_pool.cli.pool.up import pool_start, up_command
from hsm_pool.node.provisioning import ports
from hsm_pool.node.provisioning.layout import NewPool, provision


@pytest.fixture
def directory(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Path:
    """A stored pool. Commands stop after their port check instead of starting it."""

    def begin(start: pool_start.PoolStart) -> None:
        start._await_ports()
        sys.exit(0)

    monkeypatch.setattr(pool_start, "PORT_SECONDS", 0.0)
    monkeypatch.setattr(pool_start.PoolStart, "begin", begin)
    provision(tmp_path / "pool", NewPool(attended=False, recoverable_days=7, etcd_binary="/etcd"))
    return tmp_path / "pool"


def up(directory: Path, *options: object) -> Result:
    return CliRunner().invoke(up_command.up, ["--data-dir", str(directory), *map(str, options)])


@pytest.mark.parametrize("stored", ["no file", "another port of the pool"])
def test_a_pool_of_an_older_version_gets_a_port_and_keeps_it(directory: Path, stored: str) -> None:
    others = ports.own_ports(directory)
    (directory / "rest-port").unlink()
    if stored != "no file":
        (directory / "rest-port").write_text(str(min(others)))
    ports.reserve_stored(directory)
    port = int((directory / "rest-port").read_text())
    assert port not in others
    ports.reserve_stored(directory)
    assert ports.rest_port(directory) == port


@pytest.mark.parametrize("reuse_port", [False, True], ids=["any server", "a server with SO_REUSEPORT"])
def test_up_fails_on_a_taken_port_and_its_remedy_works(directory: Path, reuse_port: bool) -> None:
    port = ports.rest_port(directory)
    with socket.create_server(("127.0.0.1", port), reuse_port=reuse_port):
        failed = up(directory)
        assert failed.exit_code == UNREACHABLE
        assert f"REST port 127.0.0.1:{port} is taken by process" in failed.stderr
        assert "--port PORT" in failed.stderr
        assert ports.rest_port(directory) == port
        (other,) = ports.free_ports(1, ports.own_ports(directory))
        assert up(directory, "--port", other).exit_code == 0
        assert ports.rest_port(directory) == other


@pytest.mark.slow
def test_a_supervisor_started_by_a_service_manager_fails_too(directory: Path) -> None:
    port = ports.rest_port(directory)
    command = [sys.executable, "-m", "hsm_pool.node.supervisor", "--data-dir", str(directory)]
    with socket.create_server(("127.0.0.1", port), reuse_port=True):
        ended = subprocess.run(command, capture_output=True, text=True, timeout=60, check=False)
    assert ended.returncode == 1
    assert f"127.0.0.1:{port}: the pool's REST port is taken" in ended.stderr


def test_an_unusable_port_is_not_stored(directory: Path) -> None:
    before = ports.rest_port(directory)
    assert "already uses port" in up(directory, "--port", min(ports.own_ports(directory))).stderr
    with socket.create_server(("127.0.0.1", 0)) as listener:
        assert "is taken" in up(directory, "--port", listener.getsockname()[1]).stderr
    assert ports.rest_port(directory) == before


@pytest.mark.exhaustive
@pytest.mark.parametrize("content", ["", "http", "70000", "-1", pytest.param("1" * 100, id="long")])
def test_a_damaged_port_file_is_reported_and_can_be_replaced(directory: Path, content: str) -> None:
    port = ports.rest_port(directory)
    (directory / "rest-port").write_text(content)
    assert "rest-port must contain a port number" in up(directory).stderr
    assert up(directory, "--port", port).exit_code == 0
    assert ports.rest_port(directory) == port


def test_a_new_pool_takes_the_chosen_port(tmp_path: Path) -> None:
    provision(tmp_path / "pool", NewPool(attended=False, recoverable_days=7, etcd_binary="", rest_port=8443))
    assert ports.rest_port(tmp_path / "pool") == 8443


def test_a_pool_without_rest_rejects_the_option(tmp_path: Path) -> None:
    provision(tmp_path / "pool", NewPool(attended=False, recoverable_days=7, etcd_binary="", tokens=None))
    assert "has a token issuer" in up(tmp_path / "pool", "--port", 8443).stderr
