"""G1: a store member that has had data never starts without it."""

from __future__ import annotations

import itertools
import shutil
from dataclasses import replace
from pathlib import Path

import pytest

from hsm_pool.common.disk_reports import PeerView
from hsm_pool.common.settings import NodeSettings
from hsm_pool.node.etcd import store_member
from hsm_pool.node.etcd.membership import Membership
from hsm_pool.node.etcd.store_disk import StoreDisk
from hsm_pool.partition.runtime.peer_disks import PeerDisks
from tests.unit.node.supervision.node_directory import node


def settings_of(directory: Path) -> NodeSettings:
    return node(directory, 1)


def log_of(directory: Path) -> Path:
    """Return the member's WAL directory, as etcd creates it."""
    return directory / "store" / "member" / "wal"


@pytest.mark.parametrize("admission", [0, 3])
def test_a_member_starts_on_an_empty_disk_once(tmp_path: Path, admission: int) -> None:
    """Including the initial member, which etcd rejects only if it reaches its peers; also after kill -9."""
    settings = settings_of(tmp_path)
    disk = StoreDisk(settings, admission)
    disk.observe_membership(admission, Membership.ADDED)
    disk.poll()
    assert (disk.may_start(), disk.joining, disk.creating_log) == (True, admission > 0, True)
    log_of(tmp_path).mkdir(parents=True)
    disk.poll()
    for again in (disk, StoreDisk(settings, admission)):
        assert (again.may_start(), again.joining, again.creating_log) == (True, False, False)
    shutil.rmtree(tmp_path / "store")
    for again in (disk, StoreDisk(settings, admission)):
        again.poll()
        assert (again.may_start(), again.lost, again.joining) == (False, True, False)


def test_a_new_member_begins_on_an_empty_disk(tmp_path: Path) -> None:
    settings = settings_of(tmp_path)
    log_of(tmp_path).mkdir(parents=True)
    disk = StoreDisk(settings, 0)
    disk.poll()
    shutil.rmtree(tmp_path / "store")
    disk.admit(1)
    restarted = StoreDisk(settings, 1)
    assert not restarted.may_start(), "its directory may be a copy"
    restarted.observe_membership(1, Membership.ADDED)
    for again in (disk, restarted):
        again.poll()
        assert (again.may_start(), again.lost, again.joining) == (True, False, True)
    log_of(tmp_path).mkdir(parents=True)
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
            disk.count_change()
            sent = {peer: disk.report_for(peer) for peer in (1, 2)}
            known = {peer: PeerDisks(self.parent / str(peer)).record(0, sent[peer]) for peer in peers}
            disk.observe_peers(sent, {peer: PeerView(known[peer], has_data) for peer in peers})

    def found_pool(self):
        disk = self.start(1, 2, has_data=False)
        log_of(self.node).mkdir(parents=True)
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
    disk.observe_membership(admission, membership)
    is_new_pool = bool(peers) and not has_data and admission == 0
    is_unused = (admission, membership) in {(0, Membership.INITIAL), (1, Membership.ADDED)}
    assert disk.may_start() == (is_new_pool or is_unused)
    if admission and membership is Membership.USED:
        assert disk.report_for(1).used_admission == admission


def test_on_one_machine_an_empty_member_needs_consent_if_another_node_has_data(tmp_path):
    for name in ("0", "1/partition"):
        (tmp_path / name).mkdir(parents=True)
    (tmp_path / "1/partition/head").write_bytes(b"x")
    disk = StoreDisk(settings_of(tmp_path / "0"), 0)
    assert not disk.may_start()
    disk.observe_membership(0, Membership.INITIAL)
    assert disk.may_start()


def test_a_copy_of_a_used_identity_does_not_found_a_pool(tmp_path):
    machine = Machine(tmp_path)
    store_member.mark_identity_used(machine.node)
    assert machine.start(1, has_data=False).may_start()
    log_of(machine.node).mkdir(parents=True)
    store_member.mark_identity_used(machine.node)
    shutil.rmtree(machine.node / "store")
    disk = machine.start(1, has_data=False)
    assert (disk.may_start(), disk.lost) == (False, True)


@pytest.mark.parametrize("change", ["restart", "write", "replacement"])
@pytest.mark.parametrize(("witnesses", "responding"), list(itertools.product(PEERS, PEERS)), ids=str)
def test_an_image_is_rejected_by_any_peer_that_saw_a_later_change(tmp_path, change, witnesses, responding):
    machine = Machine(tmp_path)
    disk = machine.found_pool()
    machine.take_image()
    if change == "restart":
        disk = machine.start()
    elif change == "write":
        (machine.node / "partition/head").write_bytes(b"x")
    else:
        disk.admit(1)
    machine.report(disk, *witnesses)
    machine.restore_image()

    disk = machine.start(*responding)
    has_voted = disk.may_start()
    assert has_voted == bool(responding and not set(responding) & set(witnesses))
    machine.report(disk, 1, 2)
    assert disk.rejected == bool(witnesses)
    assert disk.report_for(1).newest_partition == (witnesses[0] if has_voted and witnesses else None)
    assert machine.start().rejected == disk.rejected


@pytest.mark.parametrize(
    "content", [None, b"", b"[]", b'{"admission": "0"}', b'{"admission": 0, "counter": -1}']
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
