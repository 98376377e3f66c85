"""The events of the search, and the damage that the threat model lists as undetectable.

Only node 0 is damaged, which loses nothing because the nodes are interchangeable. Whether damage is excused
depends on what has happened, and not on the rule's counters, so a faulty rule cannot excuse itself.
"""

from __future__ import annotations

from collections.abc import Iterator
from enum import Enum
from itertools import permutations
from typing import NamedTuple

from hsm_pool.node.etcd.disk_rule import State
from tests.simulation.model.disks import cluster as raft
from tests.simulation.model.disks import controller
from tests.simulation.model.disks.cluster import ALL, PEERS, Agents, Cluster, Files, Log, Node, put

_Age = tuple[int, int]
_NO_LOG: _Age = (-1, 0)
_REACHED = ((), (1,), (2,), (1, 2))


class Undetectable(Enum):
    """The values are the titles under "An older image of a disk" in threat-model.md."""

    UNWITNESSED = "An image that no witness exposes"
    RECENT = "The last second of the log"
    NO_RECORD = "An older log without its record"
    NEW_POOL = "An empty disk in what looks like a new pool"
    ONE_MACHINE = "An older log on one machine"


class Bounds(NamedTuple):
    """How often each event can still occur. Starts, replication and the agents' messages are unlimited."""

    writes: int = 0
    elections: int = 0
    """Elections whose entry reaches no follower at first."""
    stops: int = 0
    pauses: int = 0
    hangs: int = 0
    replacements: int = 0
    repairs: int = 0
    """Replacements on which the controller decides by itself."""
    damages: int = 0
    """0 or 1. Each kind is tried."""
    images_of_all: int = 0
    """0 or 1. Each node is copied at some time, and then all three copies are restored."""


class Suspicion(NamedTuple):
    """An older disk, which is undetectable unless the first peers that respond include a witness."""

    kind: Undetectable
    witnesses: frozenset[int]


class World(NamedTuple):
    cluster: Cluster
    left: Bounds
    images: tuple[Files | None, ...] = (None,) * 3
    reported: tuple[_Age, ...] = (_NO_LOG,) * 3
    """The age of node 0's log when its agent last ran (index 0), and when it last reached each peer."""
    damaged: frozenset[int] = frozenset()
    suspicion: Suspicion | None = None
    excuse: Undetectable | None = None
    harm: str = ""
    """What a replacement has done that it must not."""

    def spend(self, name: str) -> World:
        return self._replace(left=self.left._replace(**{name: getattr(self.left, name) - 1}))


Step = tuple[str, World]


def _age(log: Log | None) -> _Age:
    return (log.member_id, log.mark.size_bytes) if log else _NO_LOG


class Events:
    """Node 0's agent runs at any time, and loses any messages. The other two run after each event."""

    def __init__(self, agents: Agents, *, checks_members: bool = True) -> None:
        self.agents = agents
        self._checks_members = checks_members

    def new_pool(self, bounds: Bounds) -> World:
        return World(Cluster(), bounds)

    def running_pool(self, bounds: Bounds) -> World:
        """Return a pool in which all three members have the activation, and all agents have reported."""
        cluster = Cluster()
        for index in ALL:
            cluster = self.agents.start(cluster, index)
        cluster = raft.replicate(raft.write(self.settle(cluster, ALL), 1, 2), 1, 0)
        return self._run_agent(World(self.settle(cluster, ALL), bounds), PEERS[0])

    def settle(self, cluster: Cluster, indexes: tuple[int, ...] = PEERS[0]) -> Cluster:
        while True:
            before = cluster
            for index in indexes:
                if cluster.nodes[index].agent:
                    cluster = self.agents.run(cluster, index, PEERS[index])
            if cluster == before:
                return cluster

    def after(self, world: World) -> Iterator[Step]:
        steps = [*self._processes(world), *self._images(world)]
        if len(world.damaged) <= 1:
            steps += [*self._raft(world), *self._replacements(world)]
        if world.left.damages:
            steps += self._damages(world)
        for text, changed in steps:
            if changed != world:
                yield text, self._with_peers_settled(changed)

    def _with_peers_settled(self, world: World) -> World:
        cluster = self.settle(world.cluster)
        reported = world.reported
        for peer in PEERS[0]:
            if cluster.nodes[peer].files.admission != world.cluster.nodes[peer].files.admission:
                reported = put(reported, peer, _NO_LOG)  # a replaced partition forgets what it was told
                if suspicion := world.suspicion:
                    world = world._replace(
                        suspicion=suspicion._replace(witnesses=suspicion.witnesses - {peer})
                    )
        return world._replace(cluster=cluster, reported=reported)

    def _processes(self, world: World) -> Iterator[Step]:
        cluster = world.cluster
        for index, node in enumerate(cluster.nodes):
            if node.agent is None:
                yield f"node {index} starts", world._replace(cluster=self.agents.start(cluster, index))
                continue
            if world.left.stops:
                stopped = cluster.with_node(index, Node(node.files))
                yield f"node {index} stops", world.spend("stops")._replace(cluster=stopped)
            toggled = cluster.with_node(index, node._replace(is_paused=not node.is_paused))
            if node.is_paused:
                yield f"partition {index} resumes", world._replace(cluster=toggled)
            elif world.left.pauses:
                yield f"partition {index} is paused", world.spend("pauses")._replace(cluster=toggled)
            toggled = cluster.with_node(index, node._replace(is_hung=not node.is_hung))
            if node.is_hung:
                yield f"member {index} continues", world._replace(cluster=toggled)
            elif world.left.hangs and node.runs_member:
                yield f"member {index} hangs", world.spend("hangs")._replace(cluster=toggled)
        if cluster.nodes[0].agent:
            for reached in _REACHED:
                yield f"agent 0 runs, and reaches nodes {list(reached)}", self._run_agent(world, reached)

    def _run_agent(self, world: World, reached: tuple[int, ...]) -> World:
        cluster = self.agents.run(world.cluster, 0, reached)
        responding = [peer for peer in reached if cluster.nodes[peer].responds]
        world = world._replace(cluster=cluster)
        if world.left.damages and cluster.nodes[0].runs_member:
            reported = world.reported
            for index in (0, *responding):
                reported = put(reported, index, _age(cluster.log(0)))
            return world._replace(reported=reported)
        if world.suspicion and responding:
            kind, witnesses = world.suspicion
            if kind is Undetectable.NEW_POOL:
                witnesses |= set(filter(cluster.has_seen_a_write, responding))
            return world._replace(suspicion=None, excuse=kind if witnesses.isdisjoint(responding) else None)
        return world

    def _raft(self, world: World) -> Iterator[Step]:
        cluster = world.cluster
        for leader, voter in cluster.elections():
            if world.left.writes:
                written = world.spend("writes")._replace(cluster=raft.write(cluster, leader, voter))
                yield f"members {leader} (leader) and {voter} acknowledge a write", written
            if world.left.elections:
                elected = world.spend("elections")._replace(cluster=raft.elect(cluster, leader, voter))
                yield f"member {voter} elects member {leader}", elected
        for leader, follower in permutations(cluster.voters(), 2):
            replicated = world._replace(cluster=raft.replicate(cluster, leader, follower))
            yield f"member {follower} catches up with member {leader}", replicated

    def _replacements(self, world: World) -> Iterator[Step]:
        if world.left.replacements:
            for index in ALL:
                yield f"node {index} is replaced", self._replace(world, index, "replacements")
        if world.left.repairs:
            for index in controller.repairs(world.cluster):
                repaired = self._replace(world, index, "repairs")
                if harm := _harm_of_repair(world, index):
                    repaired = repaired._replace(harm=harm)
                yield f"the controller repairs node {index}", repaired

    def _replace(self, world: World, index: int, bound: str) -> World:
        replaced = raft.replace(world.cluster, index, checks_members=self._checks_members)
        if replaced is None:
            return world
        harm = "" if replaced.elections() else "a replacement stops a serving pool"
        return world.spend(bound)._replace(cluster=replaced, harm=harm)

    def _images(self, world: World) -> Iterator[Step]:
        copied = ()
        if world.left.damages:
            copied = (0,)
        if world.left.images_of_all:
            copied = ALL
        for index in copied:
            if world.images[index] is None:
                images = put(world.images, index, world.cluster.nodes[index].files)
                if all(images):
                    yield f"node {index} is copied, and all copies are restored", _restore_all(world, images)
                else:
                    yield f"node {index} is copied", world._replace(images=images)

    def _damages(self, world: World) -> Iterator[Step]:
        node = world.cluster.nodes[0]
        files = node.files
        image = world.images[0]
        damaged = World(world.cluster, world.left._replace(damages=0), damaged=frozenset({0}))

        def restore_disk(restored: Files, kind: Undetectable | None) -> World:
            changed = damaged._replace(cluster=world.cluster.with_node(0, Node(restored)))
            if kind is None:
                return changed
            if not self.agents.has_own_machine:
                return changed._replace(excuse=Undetectable.ONE_MACHINE if restored.log else None)
            witnesses = frozenset(peer for peer in PEERS[0] if world.reported[peer] > _age(restored.log))
            return changed._replace(suspicion=Suspicion(kind, witnesses))

        def restore_log(log: Log | None) -> World:
            cluster = world.cluster.with_files(0, log=log)
            if node.agent:  # the member restarts, but its agent does not
                cluster = self.agents.start_member(cluster, 0)
            excuse = None
            if world.reported[0] <= _age(log):
                excuse = Undetectable.RECENT
            if log and not self.agents.has_own_machine:
                excuse = Undetectable.ONE_MACHINE
            return damaged._replace(cluster=cluster, excuse=excuse)

        if image is None:
            yield (
                "node 0 is restored from its original directory",
                restore_disk(Files(), Undetectable.NEW_POOL),
            )
            if files.identity_is_used:
                yield "node 0 is restored from its identity", restore_disk(Files(identity_is_used=True), None)
            yield "the log of member 0 is deleted", restore_log(None)
            yield "the record of node 0 is deleted", restore_disk(files._replace(record=None), None)
        elif image.log:  # any earlier image is an empty disk
            yield "node 0 is restored from its copy", restore_disk(image, Undetectable.UNWITNESSED)
            yield "the log of member 0 is cut back to its copy", restore_log(image.log)
            yield "the record of node 0 is restored", restore_disk(files._replace(record=image.record), None)
            without_record = restore_disk(files._replace(log=image.log, record=None), None)
            excuse = Undetectable.NO_RECORD if self.agents.has_own_machine else Undetectable.ONE_MACHINE
            yield (
                "the log of member 0 is cut back, and its record deleted",
                without_record._replace(excuse=excuse),
            )


def _harm_of_repair(world: World, index: int) -> str:
    node = world.cluster.nodes[index]
    if node.agent is None:
        return "the controller replaces a silent machine"
    if not (node.is_paused or node.is_hung or index in world.damaged):
        return "the controller replaces an intact node"
    if node.agent.state is State.REJECTED and node.files.log:
        return "the controller replaces a disk that was rolled back"
    return ""


def _restore_all(world: World, images: tuple[Files, ...]) -> World:
    saved = world.cluster.acknowledged & {entry for image in images for entry in image.log.entries}
    cluster = Cluster(tuple(map(Node, images)), world.cluster.members, saved)
    return World(cluster, Bounds(), damaged=frozenset(ALL))
