"""Runs the real rules of automatic healing, those of the node agent and the controller, on the model."""

from __future__ import annotations

from collections.abc import Iterator

from fabric_controller import observe, repair_rule
from fabric_controller.work import Work
from hsm_pool.common.health.node_condition import NodeCondition
from hsm_pool.node.node_agent.condition_rule import Facts, condition_of
from tests.simulation.model.disks.cluster import ALL, PEERS, Cluster, Node


def repairs(cluster: Cluster) -> Iterator[int]:
    """Yield each node that the controller may decide to replace.

    An agent reports a hang only after a while, so in the worst case, only that node's hang is known.
    """
    for index in ALL:
        conditions = [_condition(node, knows_hangs=each == index) for each, node in enumerate(cluster.nodes)]
        views = tuple(_view(cluster, each, conditions) for each in ALL)
        repair = repair_rule.assess(observe.PoolSnapshot(views), Work()).start
        if repair and repair.partition == index:
            yield index


def _condition(node: Node, *, knows_hangs: bool) -> NodeCondition:
    if node.agent is None:
        return NodeCondition.UNKNOWN
    member_hangs = node.is_hung and knows_hangs
    facts = Facts(
        node.agent,
        member_works=node.runs_member and not member_hangs,
        member_hangs=member_hangs,
        partition_hangs=node.is_paused and knows_hangs,
    )
    return condition_of(facts)


def _view(cluster: Cluster, index: int, conditions: list[NodeCondition]) -> observe.PartitionView:
    if not cluster.nodes[index].responds:
        return observe.PartitionView(index, failure=observe.Failure("UNAVAILABLE"))
    known = {peer: observe.Condition[conditions[peer].name] for peer in PEERS[index] if conditions[peer]}
    has_lease = bool(cluster.elections())  # through any member
    return observe.PartitionView(
        index, observe.Status(observe.State.SERVING, has_lease, 0, 3, conditions=known)
    )
