"""Visits every reachable state, breadth first, so that the history of a violation is a shortest one."""

from __future__ import annotations

from collections import deque
from functools import cache
from typing import NamedTuple

from hsm_pool.node.etcd import disk_rule
from tests.simulation.model.disks import cluster as raft
from tests.simulation.model.disks.cluster import ALL, NOW_MS, Cluster, Node
from tests.simulation.model.disks.events import Events, Undetectable, World

_STATES_MAX = 5_000_000
_REPAIR_STEPS_MAX = 6


class Violation(AssertionError):
    def __init__(self, problem: str, history: list[str]) -> None:
        super().__init__("\n  ".join([f"{problem}, after:", *history]))
        self.history = history


class Result(NamedTuple):
    states: int
    losses: dict[Undetectable, list[str]]
    """A shortest history for each kind of undetectable damage that can lose a write."""


def explore(events: Events, first: World) -> Result:
    """Raise Violation if any other damage can lose a write, a replacement does harm, or no repair works."""
    parents: dict[World, tuple[World, str] | None] = {first: None}
    pending = deque([first])
    losses = {}
    repair = _Repair(events)

    def history(world: World) -> list[str]:
        steps = []
        while parent := parents[world]:
            world, text = parent
            steps.append(text)
        return steps[::-1]

    while pending:
        world = pending.popleft()
        if world.harm:
            raise Violation(world.harm, history(world))
        if len(world.damaged) <= 1 and world.cluster.can_lose_a_write():
            if world.excuse is None:
                raise Violation("a leader can be elected that lacks an acknowledged write", history(world))
            losses.setdefault(world.excuse, history(world))
            continue
        if problem := repair.problem(world):
            raise Violation(problem, history(world))
        for text, following in events.after(world):
            if following not in parents:
                parents[following] = (world, text)
                pending.append(following)
        assert len(parents) <= _STATES_MAX
    return Result(len(parents), losses)


class _Repair:
    """Ends all faults, and then does what the manual tells an operator to do."""

    def __init__(self, events: Events) -> None:
        self._events = events
        self._from_running = cache(self._from_running)

    def problem(self, world: World) -> str:
        cluster = world.cluster
        for index, node in enumerate(cluster.nodes):
            if node.agent is None:
                cluster = self._events.agents.start(cluster, index)
            else:
                cluster = cluster.with_node(index, node._replace(is_paused=False, is_hung=False))
        # A node that has yet to join counts as a second lost disk.
        without_data = world.damaged | {index for index in ALL if not world.cluster.holds_data(index)}
        return self._from_running(
            self._events.settle(cluster, ALL),
            world.damaged,
            has_majority=not world.damaged or len(without_data) == 1,
            may_lose=world.excuse is not None or world.suspicion is not None,
        )

    def _from_running(
        self, cluster: Cluster, damaged: frozenset[int], *, has_majority: bool, may_lose: bool
    ) -> str:
        for index in set(ALL) - damaged:
            if (has_majority or cluster.holds_data(index)) and index not in cluster.voters():
                return f"the member of the intact node {index} does not start"
        for _ in range(_REPAIR_STEPS_MAX):
            voters = cluster.voters()
            if len(voters) == len(ALL):
                newest = max(map(cluster.log, voters), key=lambda log: log.recency)
                is_complete = cluster.acknowledged.issubset(newest.entries)
                return "" if is_complete or may_lose else "the repair loses an acknowledged write"
            absent = [index for index in ALL if index not in voters]
            outdated = list(filter(cluster.holds_data, absent))
            if len(voters) == 2:
                cluster = raft.replace(cluster, absent[0])
            elif has_majority:
                break
            elif outdated:
                cluster = self._accept_loss(cluster, outdated)
            else:
                return ""  # two members have no data, so the manual says to recover in a new pool
            cluster = self._events.settle(cluster, ALL)
        states = [node.agent.state.name for node in cluster.nodes]
        return f"the pool cannot be repaired: its disks are {states}"

    def _accept_loss(self, cluster: Cluster, outdated: list[int]) -> Cluster:
        index = max(outdated, key=lambda each: cluster.log(each).recency)
        files = cluster.nodes[index].files
        files = files._replace(record=disk_rule.accept_loss(files.admission, 2 * NOW_MS))
        return self._events.agents.start(cluster.with_node(index, Node(files)), index)
