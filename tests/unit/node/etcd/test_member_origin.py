"""G1, G2: a node tells its own member's files from those that etcd's procedures leave, with real members."""

from __future__ import annotations

import shutil
from contextlib import closing
from dataclasses import replace

import pytest

from hsm_pool.data_directory import node_settings
from hsm_pool.node.etcd import member_origin
from hsm_pool.node.etcd.member_origin import Foreign, Origin
from hsm_pool.node.etcd.store_disk import StoreDisk
from tests.support import etcd_by_hand as by_hand
from tests.support import etcd_releases
from tests.support.loopback_machines import copy
from tests.unit.node.etcd.members import Members

ALL = (0, 1, 2)
URLS = {number: [f"url-{number}"] for number in (1, 2, 3)}
VERSIONS = [
    "default",
    *(
        pytest.param(minor, marks=[pytest.mark.full, pytest.mark.needs("etcd-versions")])
        for minor in ("3.5", "3.6", "3.7")
    ),
]


@pytest.mark.parametrize(
    ("origin", "verdict"),
    [
        (Origin(), None),
        (Origin(1, pool_id="own", peer_urls=URLS), None),
        (Origin(4, peer_urls=URLS), None),  # a new member that is still receiving the log
        (Origin(1, peer_urls=URLS, is_restored=True), Foreign.RESTORED),
        (Origin(1, peer_urls=URLS, pool_id="other"), Foreign.OTHER_POOL),
        (Origin(2, peer_urls=URLS), Foreign.OTHER_NODE),
        (Origin(1, peer_urls=URLS, is_removed=True), Foreign.REMOVED),
        (Origin(1, peer_urls=URLS, was_alone=True), Foreign.ALONE),
    ],
    ids=lambda value: getattr(value, "name", None),
)
def test_the_verdict(origin, verdict):
    assert member_origin.judge(origin, "own", "url-1") is verdict


class Nodes:
    """Three stopped members that have stored a pool's key."""

    def __init__(self, directory, version):
        self.directory = directory
        self.binary = shutil.which("etcd") if version == "default" else etcd_releases.etcd(version)
        self.members = Members(directory)
        self.settings = [node_settings.agent(directory / "data", index) for index in ALL]

    def start(self):
        self.members.start(*ALL, binary=self.binary)
        for number in range(15):  # more than Members' snapshot count
            self.members.write(bytes([number]))

    def member(self, index):
        return replace(self.settings[index].store_member, binary=self.binary)

    def verdict(self, index, **changes):
        """Return the reason why the node's agent keeps its member down."""
        settings = replace(self.settings[index], **changes)
        origin = member_origin.read(self.directory / f"data/nodes/{index}/store")
        assert origin.member_id
        verdict = member_origin.judge(origin, settings.pool_id, self.member(index).peer_url)
        with closing(StoreDisk(settings, 0)) as disk:
            assert disk.may_start() == (verdict is None)
            assert disk.current.is_lost == (verdict is not None)
        return verdict


@pytest.fixture(params=VERSIONS)
def nodes(request, tmp_path):
    nodes = Nodes(tmp_path, request.param)
    with closing(nodes.members):
        nodes.start()
        yield nodes


@pytest.mark.slow
def test_a_member_does_not_start_with_another_nodes_data(nodes):
    nodes.members.kill(*ALL)
    by_hand.copy_store(nodes.member(1).data_directory, nodes.member(0))
    assert [nodes.verdict(index) for index in ALL] == [Foreign.OTHER_NODE, None, None]


@pytest.mark.slow
@pytest.mark.needs("etcdctl")
def test_a_member_does_not_start_with_the_result_of_a_procedure(nodes, tmp_path):
    member = nodes.member(0)
    by_hand.retry(member, "snapshot", "save", tmp_path / "snapshot.db")  # this also updates the database
    nodes.members.kill(*ALL)
    assert [nodes.verdict(index) for index in ALL] == [None] * 3
    assert nodes.verdict(0, pool_id="0" * 32) is Foreign.OTHER_POOL
    copy(member.data_directory, tmp_path / "intact")

    for with_cluster_flags in (False, True):
        by_hand.restore(tmp_path / "snapshot.db", member, with_cluster_flags=with_cluster_flags)
        assert nodes.verdict(0) is Foreign.RESTORED
    by_hand.copy_store(tmp_path / "intact", member)
    assert nodes.verdict(0) is None

    by_hand.force_new_cluster(member)
    assert nodes.verdict(0) is Foreign.ALONE
    with by_hand.running(member, "--snapshot-count=2"):  # as in a pool that has split long ago
        for number in range(10):
            by_hand.retry(member, "put", "key", number)
    assert nodes.verdict(0) is Foreign.ALONE
    with by_hand.running(member):
        by_hand.retry(member, "member", "add", "member-1", f"--peer-urls={nodes.member(1).peer_url}")
    assert nodes.verdict(0) is Foreign.ALONE


@pytest.mark.full
@pytest.mark.slow
@pytest.mark.needs("etcdctl")
@pytest.mark.sampled
def test_replacements_leave_every_other_member_able_to_start(nodes):
    """The files are read while the members run, so they are as a kill at that moment would leave them."""
    own = nodes.member(0)
    for index in (1, 2):
        member = nodes.member(index)
        nodes.members.kill(index)
        by_hand.retry(own, "member", "remove", by_hand.member_ids(own)[member.peer_url])
        assert nodes.verdict(0) is None
        by_hand.retry(own, "member", "add", member.name, f"--peer-urls={member.peer_url}")
        assert nodes.verdict(0) is None
        shutil.rmtree(member.data_directory)
        nodes.members.start(index, joining=True)
        by_hand.retry(member, "endpoint", "health")
        assert [nodes.verdict(each) for each in ALL] == [None] * 3
