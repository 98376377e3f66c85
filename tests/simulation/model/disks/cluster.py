"""Three nodes whose agents run the real ``disk_rule``, around a small model of Raft.

The model makes these simplifications:

- Each election takes one step, in which the new leader appends one entry. A member's term is also its vote.
- A member runs whenever its agent allows that. Lost messages stand for a member that has stopped.
- The cluster learns that a member ID is used as soon as that member takes part in Raft.
"""

from __future__ import annotations

from functools import cache, lru_cache
from itertools import permutations
from typing import NamedTuple

from hsm_pool.common.health.disk_reports import DiskVersion, PeerView
from hsm_pool.node.etcd import disk_rule
from hsm_pool.node.etcd.disk_rule import Disk, LogMark, Membership, Record, State

ALL = (0, 1, 2)
PEERS = ((1, 2), (0, 2), (0, 1))
NOW_MS = 1000
_TERMS_MAX = 64
_CACHED_RUNS_MAX = 200_000
_NO_VERSIONS = (DiskVersion(),) * 3


class Entry(NamedTuple):
    term: int
    leader: int


class Log(NamedTuple):
    member_id: int
    term: int = 0
    entries: tuple[Entry, ...] = ()

    @property
    def recency(self) -> tuple[int, int]:
        """A member votes only for a candidate whose log is at least as recent as its own."""
        return (self.entries[-1].term if self.entries else 0, len(self.entries))

    @property
    def mark(self) -> LogMark:
        """The size grows with each vote and entry. The checksum tells members apart."""
        return LogMark(0, self.term * _TERMS_MAX + self.recency[0], self.member_id)


class Files(NamedTuple):
    admission: int = 0
    log: Log | None = None
    record: Record | None = None
    identity_is_used: bool = False
    peer_versions: tuple[DiskVersion, ...] = _NO_VERSIONS


class Node(NamedTuple):
    files: Files = Files()
    agent: Disk | None = None
    """None while the node is stopped."""
    is_paused: bool = False
    """Whether the partition alone is paused."""
    is_hung: bool = False
    """Whether the etcd member runs, but takes no part in Raft."""

    @property
    def responds(self) -> bool:
        return self.agent is not None and not self.is_paused

    @property
    def runs_member(self) -> bool:
        return self.agent is not None and self.agent.may_start


class Member(NamedTuple):
    """An entry of etcd's member list."""

    member_id: int = 0
    has_started: bool = False


class Cluster(NamedTuple):
    nodes: tuple[Node, ...] = (Node(),) * 3
    members: tuple[Member, ...] = (Member(),) * 3
    acknowledged: frozenset[Entry] = frozenset()

    def with_node(self, index: int, node: Node) -> Cluster:
        return Cluster(put(self.nodes, index, node), self.members, self.acknowledged)

    def with_files(self, index: int, **changes) -> Cluster:
        node = self.nodes[index]
        return self.with_node(index, node._replace(files=node.files._replace(**changes)))

    def log(self, index: int) -> Log | None:
        return self.nodes[index].files.log

    def holds_data(self, index: int) -> bool:
        log = self.log(index)
        return log is not None and log.member_id == self.members[index].member_id

    def voters(self) -> list[int]:
        working = (index for index, node in enumerate(self.nodes) if node.runs_member and not node.is_hung)
        return list(filter(self.holds_data, working))

    def elections(self) -> list[tuple[int, int]]:
        """Return each possible leader, with a member that would vote for it."""
        pairs = permutations(self.voters(), 2)
        return [(a, b) for a, b in pairs if self.log(a).recency >= self.log(b).recency]

    def can_lose_a_write(self) -> bool:
        return not all(self.acknowledged.issubset(self.log(leader).entries) for leader, _ in self.elections())

    def has_seen_a_write(self, index: int) -> bool:
        log = self.log(index)
        return log is not None and not self.acknowledged.isdisjoint(log.entries)


def put(values: tuple, index: int, value) -> tuple:
    return (*values[:index], value, *values[index + 1 :])


def elect(cluster: Cluster, leader: int, voter: int) -> Cluster:
    term = max(cluster.log(leader).term, cluster.log(voter).term) + 1
    own = cluster.log(leader)
    cluster = _store(cluster, leader, Log(own.member_id, term, (*own.entries, Entry(term, leader))))
    return _store(cluster, voter, cluster.log(voter)._replace(term=term))


def replicate(cluster: Cluster, leader: int, follower: int) -> Cluster:
    """Return the same cluster if the sender leads no term, or the follower rejects or already has its log."""
    sent = cluster.log(leader)
    own = cluster.log(follower)
    is_leader = sent.entries[-1:] == (Entry(sent.term, leader),)
    if not is_leader or own.term > sent.term or own.entries[: len(sent.entries)] == sent.entries:
        return cluster
    return _store(cluster, follower, sent._replace(member_id=own.member_id))


def write(cluster: Cluster, leader: int, voter: int) -> Cluster:
    cluster = replicate(elect(cluster, leader, voter), leader, voter)
    return cluster._replace(acknowledged=cluster.acknowledged | {cluster.log(leader).entries[-1]})


def replace(cluster: Cluster, index: int, *, checks_members: bool = True) -> Cluster | None:
    """Give a node a new member ID. Return None unless the other two partitions serve and their members work.

    Without ``checks_members``, any majority is enough, even one that includes the member to be removed.
    """
    pair = next((pair for pair in cluster.elections() if index not in pair), None)
    if pair is None and not checks_members:
        pair = next(iter(cluster.elections()), None)
    if pair is None or not all(cluster.nodes[peer].responds for peer in PEERS[index]):
        return None
    cluster = write(cluster, *pair)
    return cluster._replace(members=put(cluster.members, index, Member(cluster.members[index].member_id + 1)))


def _store(cluster: Cluster, index: int, log: Log) -> Cluster:
    members = put(cluster.members, index, Member(log.member_id, has_started=True))
    return cluster.with_files(index, log=log)._replace(members=members)


def _membership(cluster: Cluster, index: int, reached: tuple[int, ...]) -> Membership:
    if reached != PEERS[index] or not set(reached) <= set(cluster.voters()):
        return Membership.NO_MAJORITY
    if cluster.members[index].has_started:
        return Membership.USED
    return Membership.ADDED if cluster.members[index].member_id else Membership.INITIAL


class Agents:
    """What ``StoreDisk``, ``DiskWatch`` and ``AdmissionWatch`` do with the rule. Mutants override methods."""

    def __init__(self, *, has_own_machine: bool = True) -> None:
        self.has_own_machine = has_own_machine
        self._exchange = cache(self._exchange)
        self.run = lru_cache(_CACHED_RUNS_MAX)(self.run)

    def open_disk(self, found: disk_rule.Found) -> Disk:
        return disk_rule.open_disk(found)

    def follows_log(self, _node: Node) -> bool:
        return self.has_own_machine

    def is_intact(self, log: Log | None, mark: LogMark | None) -> bool:
        if log is None or mark is None:
            return log is not None
        return log.mark.checksum == mark.checksum and log.mark.size_bytes >= mark.size_bytes

    def start(self, cluster: Cluster, index: int) -> Cluster:
        files = cluster.nodes[index].files
        found = disk_rule.Found(
            files.admission,
            files.record,
            self.has_own_machine,
            has_log=self.is_intact(files.log, None),
            now_ms=NOW_MS,
            identity_is_used=files.identity_is_used,
            neighbors_have_data=not self.has_own_machine and bool(cluster.acknowledged),
        )
        agent = self.open_disk(found)
        node = Node(files._replace(record=agent.record or files.record), agent)
        return self.start_member(cluster.with_node(index, node), index)

    def start_member(self, cluster: Cluster, index: int) -> Cluster:
        node = self._check_log(cluster.nodes[index])
        if node.runs_member and node.files.log is None:
            # A joining member looks up its ID, and any other derives it from its settings.
            log = Log(cluster.members[index].member_id if node.agent.admission else 0)
            node = node._replace(files=node.files._replace(log=log, identity_is_used=self.has_own_machine))
        return cluster.with_node(index, node)

    def run(self, cluster: Cluster, index: int, reached: tuple[int, ...]) -> Cluster:
        """Let an agent work until nothing changes. Its messages reach only the nodes ``reached``."""
        while (after := self._round(cluster, index, reached)) != cluster:
            cluster = after
        return cluster

    def _round(self, cluster: Cluster, index: int, reached: tuple[int, ...]) -> Cluster:
        before = cluster.nodes[index]
        responding = [peer for peer in reached if cluster.nodes[peer].responds]
        known = tuple(
            (peer, cluster.nodes[peer].files.peer_versions[index], cluster.has_seen_a_write(peer))
            for peer in responding
        )
        node, updates = self._exchange(before, index, known)
        for peer, version in updates:
            versions = put(cluster.nodes[peer].files.peer_versions, index, version)
            cluster = cluster.with_files(peer, peer_versions=versions)
        if node.agent.needs_consent:
            membership = _membership(cluster, index, reached)
            node = _apply(node, disk_rule.MembersResponded(node.agent.admission, membership))
        number = cluster.members[index].member_id
        if number > max(node.agent.admission, node.agent.used_admission) and responding:
            membership = _membership(cluster, index, reached)
            if membership is Membership.ADDED:
                node = node._replace(
                    files=Files(number, None, node.files.record), is_paused=False, is_hung=False
                )
                node = _apply(node, disk_rule.Admitted(number))
            elif membership is Membership.USED:
                node = _apply(node, disk_rule.AdmissionUsed(number))
        if node == before:
            return cluster
        cluster = cluster.with_node(index, node)
        if node.runs_member and not (before.runs_member and node.files.log):
            return self.start_member(cluster, index)
        return cluster

    def _exchange(self, node: Node, index: int, known: tuple) -> tuple[Node, list]:
        """Return the node after one round of reports, and the versions that its peers now store."""
        log = node.files.log
        if node.agent.state is State.CREATING:
            node = self._check_log(node)
        mark = node.agent.log_mark
        if log and self.follows_log(node) and (mark is None or log.mark.size_bytes > mark.size_bytes):
            node = _apply(node, disk_rule.LogGrew(node.agent.admission, log.mark))
        sent = {peer: disk_rule.report_for(node.agent, peer) for peer in PEERS[index]}
        views = {
            peer: PeerView(max(stored, sent[peer].version), has_data) for peer, stored, has_data in known
        }
        for event in disk_rule.round_events(sent, views):
            node = _apply(node, event)
        return node, [(peer, sent[peer].version) for peer, stored, _ in known if sent[peer].version > stored]

    def _check_log(self, node: Node) -> Node:
        return _apply(node, disk_rule.LogChecked(self.is_intact(node.files.log, node.agent.log_mark)))


def _apply(node: Node, event: disk_rule.Event) -> Node:
    agent = disk_rule.step(node.agent, event)
    files = node.files
    # The agent writes only a record that has changed, so a deleted file stays deleted until then.
    if agent.record and agent.record != node.agent.record:
        files = files._replace(record=agent.record)
    return node._replace(files=files, agent=agent)
