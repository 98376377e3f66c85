"""Children that are forked from one launcher behave like children that were started one by one."""

from __future__ import annotations

import json
import os
import signal
import socket
import subprocess
import sys
from collections.abc import Iterator
from contextlib import ExitStack
from pathlib import Path
from typing import Any

import pytest

from hsm_pool.node.supervision import forked_start
from hsm_pool.node.supervision.processes import Child
from tests.unit.node.supervision.running_agent import SECONDS_MAX, Lines, Process

LAUNCHER = """
import json, os, signal, sys
from hsm_pool.node.supervision import forked_start
position = forked_start.fork_children([word.partition("=")[2] for word in sys.argv[1:]])
print("log of", position, file=sys.stderr, flush=True)
files = {name: os.path.realpath(f"/proc/self/fd/{name}") for name in os.listdir("/proc/self/fd")}
files = {name: file for name, file in files.items() if os.path.exists(f"/proc/self/fd/{name}")}
rest = os.environ.get(forked_start.REST_SOCKET)
print(json.dumps({"id": os.getpid(), "parent": os.getppid(), "files": files, "rest": rest}), flush=True)
signal.pause()
"""
SUPERVISOR = """
import signal, sys
from pathlib import Path
from hsm_pool.node.supervision import forked_start
from hsm_pool.node.supervision.processes import Child
children = [Child(name, (), Path(sys.argv[1]), (1, 1), pipe_output=True) for name in "ab"]
forked_start.start_together(children, [sys.executable, "-c", sys.argv[2]])
for child in children:
    forked_start.release(child)
    child.process.stdout.readline()
    print(child.process_id, flush=True)
signal.pause()
"""


@pytest.fixture
def children(tmp_path: Path) -> Iterator[list[Child]]:
    """Three children, each with its own REST socket."""
    with ExitStack() as stack:
        sockets = [stack.enter_context(socket.socket()) for _ in range(3)]
        children = [
            Child(f"agent-{index}", (), tmp_path, (0.1, 1.0), pipe_output=True, rest_socket=own.fileno())
            for index, own in enumerate(sockets)
        ]
        yield children
        for child in children:
            child.kill()
            if child.process and child.process.stdout:
                child.process.stdout.close()


def report(child: Child) -> Any:
    """Release a fork and return what it reports about itself."""
    forked_start.release(child)
    assert child.process
    assert child.process.stdout
    return json.loads(Lines(child.process.stdout.fileno()).next())


def test_importing_the_agent_starts_no_thread() -> None:
    """A fork would not inherit it. gRPC starts its threads with the first channel."""
    program = "import os, sys, hsm_pool.node.__main__; sys.exit(len(os.listdir('/proc/self/task')) - 1)"
    subprocess.run([sys.executable, "-c", program], check=True, timeout=SECONDS_MAX)


def test_each_fork_is_a_child_with_only_its_own_descriptors(children: list[Child], tmp_path: Path) -> None:
    forked_start.start_together(children, [sys.executable, "-c", LAUNCHER])
    for position, child in enumerate(children):
        reported, log = report(child), tmp_path / f"{child.name}.log"
        assert not child.due()
        assert (reported["id"], reported["parent"]) == (child.process_id, os.getpid())
        assert reported["rest"] == str(child.rest_socket)
        assert set(reported["files"]) == {"0", "1", "2", reported["rest"]}
        assert (reported["files"]["0"], reported["files"]["2"]) == (os.devnull, str(log))
        assert log.read_text() == f"log of {position}\n"


def test_forks_exit_and_stop_independently(children: list[Child]) -> None:
    forked_start.start_together(children, [sys.executable, "-c", LAUNCHER])
    killed, stopped, running = children
    for child in children:
        report(child)
    killed.kill()
    assert killed.reap()
    assert killed.exit_code == -signal.SIGKILL
    assert killed.start_at is not None
    process = stopped.process
    stopped.stop(SECONDS_MAX)
    assert process
    assert process.returncode == -signal.SIGTERM
    assert not running.reap()


def test_forks_die_with_the_supervisor(tmp_path: Path) -> None:
    command = [sys.executable, "-c", SUPERVISOR, str(tmp_path), LAUNCHER]
    with subprocess.Popen(command, stdout=subprocess.PIPE) as supervisor, ExitStack() as stack:
        stack.callback(supervisor.kill)
        assert supervisor.stdout
        lines = Lines(supervisor.stdout.fileno())
        forks = [Process(int(lines.next())) for _ in range(2)]
        for fork in forks:
            stack.callback(fork.close)
        supervisor.kill()
        assert all(fork.exits() for fork in forks)


@pytest.mark.parametrize(
    "program", ["raise SystemExit(1)", "import os; print(*3 * [os.getppid()])", "print('text')", "pass"]
)
def test_children_stay_due_if_the_launcher_fails(children: list[Child], program: str) -> None:
    """The id of this process stands for any that is not its child."""
    before = os.listdir("/proc/self/fd")  # noqa: PTH208
    forked_start.start_together(children, [sys.executable, "-c", program])
    assert all(child.process is None and child.due() for child in children)
    assert len(os.listdir("/proc/self/fd")) <= len(before)  # noqa: PTH208


def test_a_fork_exits_if_the_supervisor_gives_up_before_the_release(children: list[Child]) -> None:
    """Otherwise a second agent would be started for its node."""
    forked_start.start_together(children, [sys.executable, "-c", LAUNCHER])
    process = children[0].process
    assert process
    assert process.stdout
    process.stdout.close()
    assert process.wait(SECONDS_MAX) == 1
    assert children[0].log_directory
    assert not (children[0].log_directory / "agent-0.log").read_text()
