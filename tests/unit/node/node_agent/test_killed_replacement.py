"""G6: a replacement is finished after a kill before any of its operations on files."""

from __future__ import annotations

import itertools
import os
import shutil
import signal
import sys
import tempfile
import traceback
from contextlib import ExitStack, closing, contextmanager, nullcontext
from dataclasses import replace
from pathlib import Path

import pytest

from hsm_pool.common.settings import FirmwareSettings
from hsm_pool.node.etcd.member_log import MemberLog
from hsm_pool.node.forking import process_setup
from hsm_pool.node.node_agent import partition_admission as admission
from hsm_pool.node.node_agent.partition_admission import Admission
from hsm_pool.node.process_control import ownership, users
from hsm_pool.partition.firmware.slots import Slots
from tests.support import member_logs
from tests.support.file_systems import in_lower_layer, mounted
from tests.support.kernel import needs_mounts, needs_root
from tests.unit.node.node_agent.node_directory import node

pytestmark = pytest.mark.filterwarnings("ignore:.*fork.*:DeprecationWarning")

USERS = users.Users.beginning_at(61_000)
NEW = Admission(4, 4, done=False)
CHANGES = {"open", "os.rename", "os.mkdir", "os.chown", "os.chmod", "os.remove", "os.rmdir"}
"""The audit events of Python that can change a file."""


def create_node(directory):
    """Return the settings of a patched node, whose next replacement also deletes old directories."""
    settings = replace(node(directory, 17), firmware=FirmwareSettings("", "", str(directory / "firmware")))
    (directory / "partition.json").write_text("{}")
    (directory / "partition/lock").touch()
    member_logs.create(directory / "store")
    for name, number in itertools.product(("partition", "store"), (2, 3)):
        (directory / f"{name}.replaced-{number}/inner").mkdir(parents=True)
    (directory / "firmware/images/1").mkdir(parents=True)
    slots = Slots(directory / "firmware")
    slots.activate(1, b"before")
    slots.confirm(1)
    return settings


@contextmanager
def on_volumes(directory):
    with ExitStack() as stack:
        for name in ("partition", "store"):
            content = (directory / name).rename(directory / "content")
            (directory / name).mkdir()
            stack.enter_context(mounted(directory / name, "tmpfs", "mode=700"))
            shutil.copytree(content, directory / name, dirs_exist_ok=True)
            shutil.rmtree(content)
        yield


def contents(directory):
    return {path.relative_to(directory): path.read_bytes() for path in directory.rglob("*") if path.is_file()}


def start_machine(directory, *, as_root):
    """Set the owners as a pool's start does. Without root, the tests' own user owns everything."""
    if as_root:
        users._assign_node(directory, USERS)
    elif os.geteuid() == 0:
        users.chown_tree(directory, USERS.node_agent)


def run_agent(settings, *, as_root, killed_at=None):
    """Do what a starting agent does until it starts its children. Return whether it was killed."""
    if process_id := os.fork():
        code = os.waitstatus_to_exitcode(os.waitpid(process_id, 0)[1])
        assert code in {0, -signal.SIGKILL}
        return code != 0
    steps = itertools.count()

    def kill(event, _arguments):
        if event in CHANGES and next(steps) == killed_at:
            os.kill(os.getpid(), signal.SIGKILL)

    try:
        if os.geteuid() == 0:
            process_setup.switch_user(USERS.node_agent, ownership.CAPABILITIES if as_root else ())
        sys.addaudithook(kill)
        saved = admission.read(settings)
        if saved != replace(NEW, done=True):
            admission.apply(settings, saved if saved.number else NEW, USERS.node if as_root else None)
    except BaseException:  # noqa: BLE001 - the fork must not return to pytest
        traceback.print_exc()
        os._exit(1)
    os._exit(0)


@pytest.mark.slow
@pytest.mark.sampled("place", "as_root", "machine_restarts")
@pytest.mark.parametrize("machine_restarts", [False, pytest.param(True, marks=pytest.mark.full)])
@pytest.mark.parametrize(
    ("place", "as_root"),
    [
        (nullcontext, False),
        pytest.param(nullcontext, True, marks=[needs_root, pytest.mark.full]),
        pytest.param(in_lower_layer, False, marks=[needs_mounts, pytest.mark.full]),
        pytest.param(in_lower_layer, True, marks=[needs_mounts, pytest.mark.full]),
        pytest.param(on_volumes, False, marks=[needs_mounts, pytest.mark.full]),
        pytest.param(on_volumes, True, marks=[needs_mounts, pytest.mark.full]),
    ],
)
def test_the_next_agent_finishes_the_replacement(place, as_root, machine_restarts):
    for step in itertools.count():
        with tempfile.TemporaryDirectory() as name, ExitStack() as stack:  # other users cannot enter tmp_path
            directory = Path(name)
            settings = create_node(directory)
            old = {kind: contents(directory / kind) for kind in ("partition", "store")}
            stack.enter_context(place(directory))
            start_machine(directory, as_root=as_root)
            was_killed = run_agent(settings, as_root=as_root, killed_at=step)
            if machine_restarts:
                start_machine(directory, as_root=as_root)
            run_agent(settings, as_root=as_root)

            assert admission.read(settings) == replace(NEW, done=True), step
            counter = directory / "partition/incarnation"
            assert counter.read_text() == "17", step
            assert not as_root or counter.stat().st_uid == counter.parent.stat().st_uid == USERS.partition
            assert not list((directory / "store").iterdir())
            for kind in ("partition", "store"):
                assert not (directory / kind / "left-behind").exists()
                assert contents(directory / f"{kind}.replaced-4") == old[kind], step
                assert not (directory / f"{kind}.replaced-2").exists()
            assert not list(directory.glob("*.partial"))
            with closing(
                MemberLog(directory / "store.replaced-4", USERS.store_member if as_root else None)
            ) as log:
                assert log.check(None)
            assert not Slots(directory / "firmware").active().confirmed
        if not was_killed:
            break
    print(f"{step} steps")
    assert step > 20
