"""Checks that the pool has one etcd cluster and one history."""

from __future__ import annotations

from collections.abc import Iterator
from typing import Final

from hsm_pool.client.command_lines import words
from hsm_pool.common.health.member_health import MemberHealth
from hsm_pool.status.checks import repairs
from hsm_pool.status.findings import Code, Effect, Finding, Manual, Step
from hsm_pool.status.observations import Observations

_STOP_OTHER_CLUSTER: Final = Step(
    text="keep a snapshot of the other cluster, which may have writes that a release before 2.0 has "
    "acknowledged; then stop it, or add its member to the pool's cluster again without data",
    manual=Manual.REVIEW,
)
_ACCEPT_OTHER_CLUSTER: Final = Step(
    text="if you have moved the pool's data to that cluster on purpose, and the former one is stopped: stop "
    "the pool, delete nodes/*/partition/store-cluster.json, and start the pool",
    manual=Manual.FILES,
)
_START_OWN_CLUSTER: Final = Step(
    text="otherwise, start the pool's former cluster at its endpoints again", manual=Manual.REVIEW
)


def external_clusters(observed: Observations) -> Iterator[Finding]:
    members = observed.health.store_members if observed.health.has_external_store else ()
    if foreign := [each.endpoint for each in members if each.health is MemberHealth.FOREIGN]:
        message = f"the partitions do not use {', '.join(foreign)}, where another etcd cluster responds"
        has_own_cluster = any(each.health is MemberHealth.HEALTHY for each in members)
        steps = (_STOP_OTHER_CLUSTER,) if has_own_cluster else (_ACCEPT_OTHER_CLUSTER, _START_OWN_CLUSTER)
        yield Finding(Code.STORE_FORKED, message, observed.node_effect, None, steps)


def forked_partitions(observed: Observations) -> Iterator[Finding]:
    for node in observed.health.forked:
        message = (
            f"partition {node} has another history than the other partitions: each side may have "
            "acknowledged writes and revocations that the other lacks"
        )
        effect = Effect.STALE_DATA if observed.serving else Effect.ALL_CALLS_FAIL
        yield Finding(Code.STORE_FORKED, message, effect, node, _steps(observed, node))


def _steps(observed: Observations, node: int) -> tuple[Step, ...]:
    if observed.rows[node].can_serve:
        if observed.health.has_external_store:
            return (_STOP_OTHER_CLUSTER,)
        text = "end the split: a node that starts keeps a member of another cluster down, with its data"
        machine = observed.machine_of(node)
        return (
            Step(words("mhsm down"), text, machine, manual=Manual.REVIEW),
            Step(words("mhsm up"), machine=machine, manual=Manual.REVIEW),
        )
    if not repairs.others_suffice(observed, node):
        text = "a recovery keeps the writes of only one side, so recover each side in a pool of its own; "
        return repairs.disk_recovery(observed, (row.index for row in observed.rows), text)
    source = f"DATA_DIRECTORY/nodes/{node}" if observed.is_one_machine else f"DIRECTORY_OF_MACHINE_{node}"
    keep = (
        f"to keep the writes of partition {node}, recover its disk in a separate pool. Copy the keys that "
        "only that pool has, and repeat its revocations here:"
    )
    discard = f"then replace the node, which discards the writes that only partition {node} has acknowledged:"
    return (
        Step(repairs.recovery_here(observed, source), keep, manual=Manual.OFFICERS),
        repairs.fabric(
            observed,
            words("mhsm-fabric replace {} --yes", node),
            discard,
            manual=Manual.REVIEW,
            discards_data=True,
        ),
    )


CHECKS: Final = (external_clusters, forked_partitions)
