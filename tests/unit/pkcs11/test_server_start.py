"""Only one server owns a socket, however many are started (G8)."""

from __future__ import annotations

import errno
import signal
import socket
import subprocess
import sys
from pathlib import Path
from typing import Any

import pytest

from hsm_pool.pkcs11 import server
from hsm_pool.pkcs11.server import Server
from hsm_pool.pkcs11.waiting import is_listening
from tests.support.running_pool import ROOT

TOKENS: Any = None
KILLED_WHILE_IT_STARTS = """
import os, signal, sys
from pathlib import Path
from hsm_pool.pkcs11 import server
server.is_listening = lambda _: os.kill(os.getpid(), signal.SIGKILL)
server.Server(None, Path(sys.argv[1]))
"""


@pytest.fixture
def socket_path(tmp_path_factory: pytest.TempPathFactory) -> Path:
    """A socket whose server was killed."""
    path = tmp_path_factory.mktemp("s") / "s"
    with socket.socket(socket.AF_UNIX) as left:
        left.bind(str(path))
    return path


def refused(path: Path) -> bool:
    """Start a server; return whether it exits because another one is running."""
    try:
        Server(TOKENS, path)
    except OSError as error:
        assert error.errno == errno.EADDRINUSE
        return True
    return False


def test_only_one_of_two_concurrently_started_servers_serves(
    socket_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """The second starts just after the first has found the socket unused."""
    second_refused: list[bool] = []

    def probe_then_start_second(path: Path) -> bool:
        found = is_listening(path)
        monkeypatch.undo()
        second_refused.append(refused(path))
        return found

    monkeypatch.setattr(server, "is_listening", probe_then_start_second)
    first = Server(TOKENS, socket_path)
    assert second_refused == [True]
    assert is_listening(socket_path)
    assert refused(socket_path)
    first.close()
    assert list(socket_path.parent.iterdir()) == []


def test_a_server_killed_during_startup_does_not_block_the_next(socket_path: Path) -> None:
    killed = subprocess.run(
        [sys.executable, "-c", KILLED_WHILE_IT_STARTS, str(socket_path)], cwd=ROOT, timeout=300, check=False
    )
    assert killed.returncode == -signal.SIGKILL
    Server(TOKENS, socket_path).close()
    assert list(socket_path.parent.iterdir()) == []
