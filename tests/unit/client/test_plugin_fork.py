"""The simulator of pytest-mhsm, and with it each held fault, ends when the test process is killed."""

from __future__ import annotations

import subprocess
import sys

from tests.support.running_pool import until

KILLED_TEST = """
import os, signal, sys, types
from hsm_pool.testing.plugin.remote import Server

command = ["sh", "-c", "cat >/dev/null; touch ended"]
server = Server(types.SimpleNamespace(command=command, environment=None))
if os.fork():
    os.kill(os.getpid(), signal.SIGKILL)
os.read(0, 1)
os._exit(0)
"""


def test_a_forked_worker_does_not_keep_the_server_running(tmp_path):
    """The worker runs until its standard input closes, at the end of the block."""
    with subprocess.Popen([sys.executable, "-c", KILLED_TEST], cwd=tmp_path, stdin=subprocess.PIPE):
        until((tmp_path / "ended").exists, 30, "the end of the server's input")
