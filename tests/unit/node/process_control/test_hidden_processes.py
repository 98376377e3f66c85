"""Supervision of processes that /proc hides. test_systemd_unit.py uses the real mount option."""

from __future__ import annotations

import os
import signal
import socket
import subprocess
from pathlib import Path

import pytest

from hsm_pool.node.process_control.process_facts import signal_descendant
from hsm_pool.node.process_control.processes import cpu_time_ns, is_running
from hsm_pool.node.provisioning import ports
from hsm_pool.node.supervisor import shared_port
from tests.support.running_pool import until


@pytest.fixture
def hidden(monkeypatch):
    """A busy child process, in its own process group."""
    read_text = Path.read_text

    def read_unless_hidden(path, *arguments, **named):
        if path.is_relative_to(f"/proc/{process.pid}"):
            raise FileNotFoundError
        return read_text(path, *arguments, **named)

    with subprocess.Popen(["yes"], stdout=subprocess.DEVNULL, process_group=0) as process:
        monkeypatch.setattr(Path, "read_text", read_unless_hidden)
        yield process
        process.kill()


def test_only_a_supervisor_of_the_same_group_signals_a_hidden_process(hidden):
    assert not signal_descendant(hidden.pid, signal.SIGKILL, os.getpid())
    assert is_running(hidden.pid)
    with subprocess.Popen(["cat"], stdin=subprocess.PIPE, process_group=hidden.pid) as supervisor:
        assert signal_descendant(hidden.pid, signal.SIGKILL, supervisor.pid)
    hidden.wait()
    assert not is_running(hidden.pid)


def test_a_hidden_partition_loses_its_socket_only_when_paused(hidden, monkeypatch):
    monkeypatch.setattr(shared_port, "CHECK_SECONDS", 0)
    (number,) = ports.free_ports(1)
    port = shared_port.SharedPort(number)
    listener, *others = port._sockets
    for other in others:
        other.close()
    port._sockets = [listener]

    def is_shut_down():
        port.poll([hidden.pid])
        return not listener.getsockopt(socket.SOL_SOCKET, socket.SO_ACCEPTCONN)

    listener.listen()
    with listener, socket.create_connection(("127.0.0.1", number)):
        for _ in range(shared_port._CHECKS_MAX + 2):
            assert not is_shut_down()
            before = cpu_time_ns(hidden.pid)
            until(lambda before=before: cpu_time_ns(hidden.pid) > before, 60, "progress")
        hidden.send_signal(signal.SIGSTOP)
        until(is_shut_down, 60, "the shutdown")
