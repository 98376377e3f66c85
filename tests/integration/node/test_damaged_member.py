"""G1: each kind of damage to a member's files, beside a lagging machine.

Machine 0 is damaged. Machine 1 has the acknowledged writes but is off, and machine 2 lacks them.
"""

from __future__ import annotations

import itertools
import json
import os
import shutil
import struct

import pytest

from tests.support import etcd_releases
from tests.support.loopback_machines import ALL, LoopbackMachines, copy
from tests.support.member_logs import record_offsets
from tests.support.running_pool import until

pytestmark = [pytest.mark.pool, pytest.mark.needs("etcd-versions"), pytest.mark.timeout(900)]

LOG = "store/member/wal/*.wal"
DIRECTORIES = ("store", "store/member", "store/member/wal", "store/member/snap")
FILES = ("store/member/snap/db", "store/member/snap/*.snap", "store/member/wal/*.tmp", "store-member.json")
DAMAGE = [
    *itertools.product([LOG], ["deleted", "emptied", "cut-at-a-record", "cut-in-a-record", "older"]),
    *itertools.product(FILES, ["deleted", "emptied", "cut", "older"]),
    *itertools.product(DIRECTORIES, ["deleted", "emptied", "older"]),
]
ETCD_VERSIONS = ("3.4", "3.7")
CASES = [
    pytest.param(
        *(etcd, moment, target, way),
        marks=pytest.mark.full if (target, moment) == (LOG, "running") else pytest.mark.soak,
        id=f"{etcd}-{moment}-{target}-{way}",
    )
    for etcd, moment, (target, way) in itertools.product(ETCD_VERSIONS, ("stopped", "running"), DAMAGE)
]


@pytest.fixture(scope="module")
def machines_with(tmp_path_factory):
    """Return machines that are off. The cases of one etcd version share their preparation."""
    parent = tmp_path_factory.mktemp("damage")

    def machines_of(etcd):
        home = parent / etcd
        if not (home / "saved").exists():
            home.mkdir()
            prepare(home, etcd_releases.etcd(etcd))
            copy(home / "hsm", home / "saved")
        copy(home / "saved", home / "hsm")
        return LoopbackMachines(home)

    return machines_of


def node_of(machines):
    return machines.directory(0) / "nodes/0"


def prepare(home, etcd):
    with LoopbackMachines(home) as machines:
        node = node_of(machines)
        machines.create()
        machines.up(*ALL, options=f"--etcd {etcd}")
        machines.activate()
        write_until_snapshots(machines, 1)
        with machines.frozen(0):
            copy(node, home / "older")
        write_until_snapshots(machines, 2)
        machines.lose_power_while_lagging(2, before=lambda: await_noted_log(node))
        covered = {path for target, _ in DAMAGE for path in node.glob(target)}
        assert covered >= set((node / "store").rglob("*"))


def write_until_snapshots(machines, count):
    with machines.client() as client:
        client.create_key(f"busy-{count}", key_type="EC", curve="P-256")
        for number in range(2000):
            if len(list(node_of(machines).glob("store/member/snap/*.snap"))) >= count:
                return
            client.update_key(f"keys/busy-{count}", tags={"number": str(number)})
    pytest.fail("etcd takes no snapshot")


def log_size(node):
    (segment,) = node.glob(LOG)
    return record_offsets(segment.read_bytes())[-1]


def await_noted_log(node):
    """The threat model excludes the records that the agent has yet to note."""
    size = log_size(node)
    until(lambda: json.loads((node / "store-member.json").read_text())["log"][1] >= size, 30, "a new mark")


def damage(node, older, target, way):
    path = max(node.glob(target))
    if way in {"deleted", "older"}:
        for each in node.glob(target):
            shutil.rmtree(each) if each.is_dir() else each.unlink()
    if way == "older":
        copy(max(older.glob(target)), path)
    elif way == "emptied" and path.is_dir():
        for each in path.iterdir():
            shutil.rmtree(each) if each.is_dir() else each.unlink()
    elif way != "deleted":
        sizes = {
            "emptied": 0,
            "cut": len(path.read_bytes().rstrip(b"\0")) // 2,
            "cut-at-a-record": log_size(older),
            "cut-in-a-record": log_size(older) + 12,
        }
        os.truncate(path, sizes[way])


def await_verdict(machines):
    """Wait until the agent keeps member 0 down, etcd refuses to run, or machines 0 and 2 serve."""

    def verdict():
        node = machines.node(0)
        if node.store_disk_lost:
            return "lost"
        if node.failures.get("store_member", 0) >= 3:
            return "exits"
        return "serves" if machines.rows()[2]["fresh"] else None

    return until(verdict, 60, machines.status)


@pytest.mark.sampled(count=2)
@pytest.mark.parametrize(("etcd", "moment", "target", "way"), CASES)
def test_damage_costs_at_most_one_member(machines_with, etcd, moment, target, way):
    with machines_with(etcd) as machines, machines.checking_writes():
        node = node_of(machines)
        if moment == "running":
            machines.up(0, 1)
            machines.power_off(1)
            with machines.frozen(0):  # the agent renames its record into place
                damage(node, machines.home / "older", target, way)
            machines.run(f"mhsm kill 0 --what store --data-dir {machines.directory(0)}", codes=(0, 1))
            machines.boot(2)
        else:
            damage(node, machines.home / "older", target, way)
            machines.boot(0, 2)
        verdict = await_verdict(machines)
        print(f"verdict: {verdict}")
        if LOG.startswith(f"{target}/") or target == LOG:
            assert verdict == "lost"
        machines.boot(1)
        machines.await_states("SERVING")


@pytest.mark.full
@pytest.mark.sampled
@pytest.mark.parametrize("etcd", ETCD_VERSIONS)
def test_a_member_starts_with_a_torn_last_record(machines_with, etcd):
    with machines_with(etcd) as machines, machines.checking_writes():
        node = node_of(machines)
        (segment,) = node.glob(LOG)
        with segment.open("r+b") as file:
            file.seek(log_size(node))
            file.write(struct.pack("<Q", 4096) + b"only the first sector was written")
        for _ in range(2):  # the second start checks the mark that the first has set
            machines.boot(0, 2)
            assert await_verdict(machines) == "serves"
            await_noted_log(node)
            machines.power_off(0, 2)
        machines.up(*ALL)
