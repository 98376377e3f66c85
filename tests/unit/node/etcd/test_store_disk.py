"""G1: a store member that has had data never starts without it."""

from __future__ import annotations

import itertools
import json
import os
import shutil
from dataclasses import replace
from pathlib import Path

import pytest

from hsm_pool.common.health.disk_reports import PeerView
from hsm_pool.common.settings import NodeSettings
from hsm_pool.node.etcd import store_member
from hsm_pool.node.etcd.disk_rule import Admitted, Membership, MembersResponded, State, report_for
from hsm_pool.node.etcd.store_disk import StoreDisk
from hsm_pool.partition.runtime.peer_disks import PeerDisks
from tests.support import member_logs
from tests.unit.node.node_agent.node_directory import node


def settings_of(directory: Path) -> NodeSettings:
    return node(directory, 1)


def write_log(directory: Path) -> None:
    member_logs.create(directory / "store")
    segment = member_logs.segment_of(directory / "store")
    os.utime(segment, (0, segment.stat().st_size))  # the kernel's timestamps are too coarse for these tests


@pytest.mark.parametrize("admission", [0, 3])
def test_a_member_starts_on_an_empty_disk_once(tmp_path: Path, admission: int) -> None:
    """Including the initial member, which etcd rejects only if it reaches its peers; also after kill -9."""
    settings = settings_of(tmp_path)
    disk = StoreDisk(settings, admission)
    disk.apply(MembersResponded(admission, Membership.ADDED))
    disk.poll()
    assert (disk.may_start(), disk.joining, disk.creating_log) == (True, admission > 0, True)
    write_log(tmp_path)
    disk.poll()
    for again in (disk, StoreDisk(settings, admission)):
        assert (again.may_start(), again.joining, again.creating_log) == (True, False, False)
    shutil.rmtree(tmp_path / "store")
    for again in (disk, StoreDisk(settings, admission)):
        again.poll()
        assert (again.may_start(), again.current.is_lost, again.joining) == (False, True, False)


def test_a_new_member_begins_on_an_empty_disk(tmp_path: Path) -> None:
    settings = settings_of(tmp_path)
    write_log(tmp_path)
    disk = StoreDisk(settings, 0)
    disk.poll()
    shutil.rmtree(tmp_path / "store")
    disk.apply(Admitted(1))
    restarted = StoreDisk(settings, 1)
    assert not restarted.may_start(), "its directory may be a copy"
    restarted.apply(MembersResponded(1, Membership.ADDED))
    for again in (disk, restarted):
        again.poll()
        assert (again.may_start(), again.current.is_lost, again.joining) == (True, False, True)
    write_log(tmp_path)
    disk.poll()
    shutil.rmtree(tmp_path / "store")
    assert not disk.may_start()
    assert not StoreDisk(settings, 1).may_start()


class Machine:
    """Node 0 of three machines, and the stored state of the other two partitions."""

    def __init__(self, parent):
        self.parent = parent
        self.node = parent / "node"
        for name in ("node/pki", "1", "2"):
            (parent / name).mkdir(parents=True)
        settings = settings_of(self.node)
        member = replace(settings.store_member, peer_url="//a", initial_cluster="a=//a,b=//b,c=//c")
        self.settings = replace(settings, store_member=member)

    def start(self, *peers, admission=0, has_data=True):
        disk = StoreDisk(self.settings, admission)
        self.report(disk, *peers, has_data=has_data)
        return disk

    def report(self, disk, *peers, has_data=True):
        for _ in range(2):  # the first round compares, and the second stores a new version
            disk.follow_log()
            sent = {peer: report_for(disk.current, peer) for peer in (1, 2)}
            known = {peer: PeerDisks(self.parent / str(peer)).record(0, sent[peer]) for peer in peers}
            disk.observe_peers(sent, {peer: PeerView(known[peer], has_data) for peer in peers})

    def found_pool(self):
        disk = self.start(1, 2, has_data=False)
        write_log(self.node)
        assert disk.poll()
        self.report(disk, 1, 2)
        return disk

    def take_image(self):
        shutil.copytree(self.node, self.parent / "image")

    def restore_image(self):
        shutil.rmtree(self.node)
        (self.parent / "image").rename(self.node)


PEERS = [(), (1,), (2,), (1, 2)]


@pytest.mark.parametrize(
    ("peers", "has_data", "admission", "membership"),
    list(itertools.product([(), (1,)], [False, True], [0, 1], Membership)),
)
def test_an_empty_member_needs_a_new_pool_or_an_unused_id(tmp_path, peers, has_data, admission, membership):
    disk = Machine(tmp_path).start(*peers, admission=admission, has_data=has_data)
    disk.apply(MembersResponded(admission, membership))
    is_new_pool = bool(peers) and not has_data and admission == 0
    is_unused = (admission, membership) in {(0, Membership.INITIAL), (1, Membership.ADDED)}
    assert disk.may_start() == (is_new_pool or is_unused)
    if admission and membership is Membership.USED:
        assert report_for(disk.current, 1).used_admission == admission


def test_on_one_machine_an_empty_member_needs_consent_if_another_node_has_data(tmp_path):
    for name in ("0", "1/partition"):
        (tmp_path / name).mkdir(parents=True)
    (tmp_path / "1/partition/head").write_bytes(b"x")
    disk = StoreDisk(settings_of(tmp_path / "0"), 0)
    assert not disk.may_start()
    disk.apply(MembersResponded(0, Membership.INITIAL))
    assert disk.may_start()


def test_a_copy_of_a_used_identity_does_not_found_a_pool(tmp_path):
    machine = Machine(tmp_path)
    store_member.mark_identity_used(machine.node)
    assert machine.start(1, has_data=False).may_start()
    write_log(machine.node)
    store_member.mark_identity_used(machine.node)
    shutil.rmtree(machine.node / "store")
    disk = machine.start(1, has_data=False)
    assert (disk.may_start(), disk.current.is_lost) == (False, True)


@pytest.mark.parametrize("change", ["write", "replacement"])
@pytest.mark.parametrize(("witnesses", "responding"), list(itertools.product(PEERS, PEERS)), ids=str)
def test_an_image_is_rejected_by_any_peer_that_saw_a_later_change(tmp_path, change, witnesses, responding):
    machine = Machine(tmp_path)
    disk = machine.found_pool()
    machine.take_image()
    if change == "write":
        write_log(machine.node)
    else:
        disk.apply(Admitted(1))
    machine.report(disk, *witnesses)
    machine.restore_image()

    disk = machine.start(*responding)
    has_voted = disk.may_start()
    assert has_voted == bool(responding and not set(responding) & set(witnesses))
    machine.report(disk, 1, 2)
    assert (disk.current.state is State.REJECTED) == bool(witnesses)
    assert report_for(disk.current, 1).newest_partition == (witnesses[0] if has_voted and witnesses else None)
    assert machine.start().current.is_lost == bool(witnesses)


@pytest.mark.parametrize(
    "content",
    [
        None,
        b"",
        b"[]",
        b'{"admission": "0"}',
        b'{"admission": 0, "counter": -1}',
        b'{"admission": 0, "log": [0, "", 0]}',
    ],
)
def test_a_member_with_data_starts_without_a_readable_record(tmp_path, content):
    machine = Machine(tmp_path)
    machine.found_pool()
    record = machine.node / "store-member.json"
    record.unlink()
    if content is not None:
        record.write_bytes(content)
    assert machine.start(1).may_start()
    assert machine.start(2).may_start()


@pytest.mark.parametrize("restarts_agent", [False, True])
@pytest.mark.parametrize("damage", ["deleted", "cut"])
def test_a_member_stays_down_until_its_log_is_back(tmp_path, damage, restarts_agent):
    machine = Machine(tmp_path)
    disk = machine.found_pool()
    write_log(machine.node)
    machine.report(disk)
    segment = member_logs.segment_of(machine.node / "store")
    content = segment.read_bytes()
    segment.unlink()
    if damage == "cut":
        segment.write_bytes(content[: len(content) // 2])
    if restarts_agent:
        disk = machine.start(1)
    assert not disk.may_start()
    assert report_for(disk.current, 1).lost
    segment.write_bytes(content)
    disk.may_start()
    machine.report(disk, 1)
    assert disk.may_start()


def test_a_counter_that_cannot_be_stored_is_not_reported(tmp_path):
    machine = Machine(tmp_path)
    disk = machine.found_pool()
    before = report_for(disk.current, 1)
    record = machine.node / "store-member.json"
    record.unlink()
    record.mkdir()
    write_log(machine.node)
    machine.report(disk, 1)
    assert report_for(disk.current, 1) == before
    assert disk.may_start()


def test_a_rejection_is_stored(tmp_path):
    machine = Machine(tmp_path)
    disk = machine.found_pool()
    for is_last in (False, True):
        write_log(machine.node)
        machine.report(disk, 1)
        if not is_last:
            machine.take_image()
    machine.restore_image()
    machine.start(1)
    stored = json.loads((machine.node / "store-member.json").read_text())
    assert stored == {"admission": 0, "counter": 2, "rejected": True, "newest_partition": None, "log": None}


def test_on_one_machine_a_log_may_be_older_than_the_record(tmp_path):
    """The files in a copy of a running pool differ in age."""
    settings = settings_of(tmp_path)
    write_log(tmp_path)
    disk = StoreDisk(settings, 0)
    segment = member_logs.segment_of(tmp_path / "store")
    copied = segment.read_bytes()
    write_log(tmp_path)
    disk.follow_log()
    segment.write_bytes(copied)
    assert StoreDisk(settings, 0).may_start()


def test_a_node_of_an_external_cluster_needs_no_log(tmp_path):
    disk = StoreDisk(replace(settings_of(tmp_path), store_member=None), 0)
    disk.follow_log()
    assert (disk.may_start(), disk.current.is_lost) == (True, False)


@pytest.mark.parametrize("is_intact", [True, False])
def test_a_start_keeps_only_the_newest_repair_copy(tmp_path: Path, is_intact: bool) -> None:
    settings = settings_of(tmp_path)
    write_log(tmp_path)
    disk = StoreDisk(settings, 0)
    copies = [member_logs.segment_of(tmp_path / "store", n).with_suffix(".wal.broken") for n in range(3)]
    for copy in copies:
        copy.touch()
    if not is_intact:
        member_logs.segment_of(tmp_path / "store").unlink()
    assert disk.may_start() == is_intact
    assert [copy.exists() for copy in copies] == [not is_intact, not is_intact, True]


@pytest.mark.parametrize("moved", ["store", "store/member/wal", member_logs.segment_of(Path("store")), ""])
def test_a_running_members_log_is_lost_unless_it_moved_with_its_node(tmp_path: Path, moved: str) -> None:
    directory = tmp_path / "node"
    directory.mkdir()
    disk = StoreDisk(settings_of(directory), 0)
    write_log(directory)
    assert disk.poll(member_runs=True)
    (directory / moved).rename(tmp_path / "elsewhere")
    assert disk.poll(member_runs=True) == disk.current.is_lost == bool(moved)
    (tmp_path / "elsewhere").rename(directory / moved)
    assert disk.poll(member_runs=True) == bool(moved)
    assert disk.current.state is State.TRUSTED
