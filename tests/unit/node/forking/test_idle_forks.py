"""An idle fork is equivalent to a new interpreter, or is replaced by one. Each test has its own preloader."""

import json
import os
import signal
import subprocess
import sys
from pathlib import Path

import pytest

from hsm_pool.node.process_control.ownership import CAPABILITIES
from hsm_pool.node.process_control.processes import is_running
from hsm_pool.tools.chaos.moved_clock import moved_clock
from tests.support.kernel import needs_mounts
from tests.support.running_pool import ROOT, until

PROBE = """
import ctypes, json, os, sys, time
from tests.support.process_attributes import is_fork, public_attributes

def main():
    prctl = ctypes.CDLL(None).prctl
    death_signal = ctypes.c_int()
    prctl(2, ctypes.byref(death_signal))
    links = [f"/proc/self/fd/{number}" for number in range(256)]
    own = {
        "forked": is_fork(os.getpid()),
        "death signal": death_signal.value,
        "securebits": prctl(27, 0, 0, 0, 0),
        "files": {link: os.readlink(link).partition(":")[0] for link in links if os.path.islink(link)},
        # The shell and Python's locale coercion add these two.
        "environment": {name: os.environ[name] for name in os.environ.keys() - {"PWD", "LC_CTYPE"}},
        "arguments": [sys.orig_argv, sys.argv[1:]],
        "directory": os.getcwd(),
        "days ahead": round((time.time_ns() / 1e9 - time.time()) / 86400),
    }
    print(json.dumps(public_attributes(os.getpid()) | own))
    return 7

if __name__ == "__main__":
    sys.exit(main())
"""
PRELOADER = """
import os, signal, sys, threading
from pathlib import Path
from hsm_pool.common.process import interpreter
from hsm_pool.node.forking import idle_forks
from hsm_pool.node.forking.loaded_code import LoadedCode
from hsm_pool.node.process_control.processes import Child, RunAs

def run():
    child.start()
    print(child.process.stdout.read().decode(), end="", flush=True)
    assert child.process.wait(60) == 7

directory = Path(sys.argv[1])
not_inherited = open(os.devnull)
# A dependency, outside the packages that are listed.
import dependency
idle_forks.enable(LoadedCode([directory / "code"]))
command = interpreter.module_command("probe", "/nodes/1/partition.json")
child = Child("probe", command, directory, (1, 1), pipe_output=True, idle_fork=idle_forks.fork())
child.descriptors = (not_inherited.fileno() + 50, *os.pipe())
os.dup2(os.open("/dev/zero", os.O_RDONLY), child.descriptors[0])
child.variables = {"ADDED": "yes"}
"""
NO_CHILD_IS_LEFT = """
assert not Path(f"/proc/self/task/{os.getpid()}/children").read_text()
"""
SEPARATE_USERS = """
from hsm_pool.node.process_control import bind_mounts, users
bind_mounts.expose_paths(users._code_paths())
"""


@pytest.fixture
def run_preloader(tmp_path):
    """Return a function that runs statements after the fork, and returns the JSON output and the log."""
    (tmp_path / "code").mkdir()
    (tmp_path / "code/probe.py").write_text(PROBE)
    (tmp_path / "libraries/dependency").mkdir(parents=True)
    (tmp_path / "libraries/dependency/__init__.py").touch()

    def run(statements, exit_code=0):
        paths = filter(
            None,
            [str(tmp_path / "code"), str(tmp_path / "libraries"), str(ROOT), os.environ.get("PYTHONPATH")],
        )
        done = subprocess.run(
            [sys.executable, "-c", PRELOADER + statements + NO_CHILD_IS_LEFT, tmp_path],
            env=os.environ | {"PYTHONPATH": os.pathsep.join(paths), "NOT_INHERITED": "yes"},
            stdin=subprocess.DEVNULL,
            capture_output=True,
            text=True,
            cwd="/",
            timeout=120,
            check=False,
        )
        assert done.returncode == exit_code, [done.stderr, *map(Path.read_text, tmp_path.glob("*.log"))]
        return [json.loads(line) for line in done.stdout.splitlines()], done.stderr

    return run


@pytest.mark.parametrize(
    "setup",
    [
        pytest.param("", id="same user"),
        pytest.param(f"{SEPARATE_USERS}child.run_as = RunAs(59990)", id="other user", marks=needs_mounts),
        pytest.param(
            f"{SEPARATE_USERS}child.run_as = RunAs(59990, {CAPABILITIES})", id="agent", marks=needs_mounts
        ),
    ],
)
def test_the_first_start_is_a_fork_with_the_attributes_of_a_restart(run_preloader, setup):
    (first, restart), log = run_preloader(f"{setup}\nrun(); run()")
    assert first.pop("forked"), log
    assert not restart.pop("forked")
    assert first == restart
    assert first["death signal"] == signal.SIGKILL


@needs_mounts
@pytest.mark.parametrize("name", ["dependency", "dependency/__init__.py"])
def test_a_fork_does_not_hide_a_dependency_that_its_user_cannot_read(run_preloader, name):
    restrict = f"(directory / 'libraries/{name}').chmod(0o711)"
    (started,), log = run_preloader(f"{SEPARATE_USERS}child.run_as = RunAs(59990); {restrict}; run()")
    assert not started["forked"]
    assert f"{name} was imported, but is not readable" in json.loads(log)["reason"]


FALLBACKS = {
    "dead": ("child.idle_fork.kill(); child.idle_fork.wait()", "Broken pipe"),
    "paused": (
        "os.kill(child.idle_fork.pid, signal.SIGSTOP); idle_forks._RESPONSE_SECONDS = 0.1",
        "timed out",
    ),
    "changed code": ("print(file=open(directory / 'code/probe.py', 'a'), flush=True)", "has changed"),
    "new code": ("(directory / 'code/new.py').touch()", "has changed"),
    "firmware": ("child.command = ['env', *command]", "installed package"),
    "long command": ("command.append('x' * 9000)", "command line"),
    "large environment": ("child.variables = dict.fromkeys('AB', 'x' * 70000)", "too long"),
}


@pytest.mark.slow
@pytest.mark.parametrize(("change", "reason"), FALLBACKS.values(), ids=FALLBACKS)
def test_a_new_interpreter_replaces_an_unusable_idle_fork(run_preloader, change, reason):
    (started,), log = run_preloader(f"{change}\nrun()")
    assert not started["forked"]
    assert reason in json.loads(log)["reason"]


@pytest.mark.slow
@pytest.mark.parametrize(
    "action", ["skip_start()", "kill()", "stop(1)", "log_directory /= 'x'; child.start()"]
)
def test_an_unused_idle_fork_is_discarded(run_preloader, action):
    (idle_fork,), _ = run_preloader(f"print(child.idle_fork.pid); child.{action}")
    assert not is_running(idle_fork)


def test_an_idle_fork_does_not_outlive_its_parent(run_preloader):
    (idle_fork,), _ = run_preloader(
        "print(child.idle_fork.pid, flush=True); os.kill(os.getpid(), 9)", exit_code=-9
    )
    until(lambda: not is_running(idle_fork), 10, "the idle fork's exit")


def test_a_process_with_threads_does_not_fork(run_preloader):
    thread = "threading.Thread(target=signal.pause, daemon=True).start()"
    (forked,), _ = run_preloader(f"child.kill(); {thread}; print(int(bool(idle_forks.fork())))")
    assert not forked


def test_chaos_can_move_the_clock_of_one_forked_partition(run_preloader, tmp_path):
    with moved_clock(tmp_path / "clock") as clock:
        clock.move(86_400_000, partition=1)
        (started,), _ = run_preloader("run()")
    assert started["forked"]
    assert started["days ahead"] == 1
