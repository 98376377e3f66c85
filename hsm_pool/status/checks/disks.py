"""Checks the store's alarms, and finds the newest data if the pool's disks are lost or disagree."""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from dataclasses import replace
from typing import Final

from hsm_pool.client.command_lines import words
from hsm_pool.common.health.node_condition import NodeCondition
from hsm_pool.errors import Cause
from hsm_pool.status.checks import repairs
from hsm_pool.status.checks.nodes import is_cut_off
from hsm_pool.status.findings import Code, Effect, Finding, Manual, Step
from hsm_pool.status.observations import Observations
from hsm_pool.status.rows import PartitionStatus

_LOST: Final = (
    "the data of its store member is lost, outdated or not from the pool's cluster: "
    "the member is not used until it is replaced"
)
_MAJORITY: Final = 2
_DEFRAGMENT: Final = Step(
    words("etcdctl defrag --cluster --command-timeout=120s"),
    "with the cluster's endpoints and certificates:",
    manual=Manual.REVIEW,
)
_DISARM: Final = (
    Step(text="free space in the external etcd cluster, and compact its history", manual=Manual.SPACE),
    _DEFRAGMENT,
    Step(words("etcdctl alarm disarm"), manual=Manual.REVIEW),
)
_AWAIT_DISARM: Final = (
    Step(words("mhsm status --watch"), "the partitions try to free space and disarm it:", manual=Manual.WAIT),
    Step(words("mhsm help trouble"), "if the alarm remains, raise the quota", manual=Manual.SPACE),
)
_FREE_SPACE: Final = Step(
    words("mhsm help trouble"), "raise the quota, or delete and purge unused keys", manual=Manual.SPACE
)


def alarms(observed: Observations) -> Iterator[Finding]:
    rows = observed.rows
    if any(row.cause == Cause.STORE_CORRUPT.name for row in rows):
        text = "find and stop the corrupt member before you disarm etcd's alarm"
        step = Step(words("mhsm help trouble"), text, manual=Manual.REVIEW)
        yield Finding(Code.STORE_CORRUPT, Cause.STORE_CORRUPT.value, observed.node_effect, None, (step,))
    elif any(row.store_alarm for row in rows):
        message = "etcd has reached its quota: its NOSPACE alarm blocks all writes, including lease renewals"
        # The partitions disarm the alarm of their own members.
        steps: tuple[Step, ...] = _DISARM if observed.health.has_external_store else _AWAIT_DISARM
        effect = Effect.WRITES_FAIL if observed.serving else Effect.ALL_CALLS_FAIL
        yield Finding(Code.STORE_ALARM, message, effect, None, steps)
    elif any(row.store_full for row in rows):
        message = "the store is nearly full: writes that add data are rejected"
        # The partitions defragment only their own members.
        steps = (_FREE_SPACE, _DEFRAGMENT) if observed.health.has_external_store else (_FREE_SPACE,)
        yield Finding(Code.STORE_FULL, message, Effect.WRITES_FAIL, None, steps)


def rolled_back_store(observed: Observations) -> Iterator[Finding]:
    ahead = [row for row in observed.rows if row.ahead_of_store and row.index not in observed.health.forked]
    if not ahead or _disks_to_accept(observed):  # without a majority, the store has no data yet
        return
    node = _newest(ahead).index
    message = (
        f"partition {node} has applied the newest data: "
        "the store and any backup taken now can lack acknowledged changes"
    )
    steps: tuple[Step, ...] = ()
    if observed.is_one_machine:
        # In a copy of a running pool, the files that were copied last can be ahead of the store.
        if repairs.others_suffice(observed, node):
            text = (
                "this is expected in a copy of a running pool; otherwise keep the data directory as "
                f"evidence. To accept the loss of the changes that only partition {node} has seen:"
            )
            steps = (
                repairs.fabric(
                    observed,
                    words("mhsm-fabric replace {} --yes", node),
                    text,
                    discards_data=True,
                    manual=None,
                ),
            )
    elif len(ahead) < len(observed.rows):
        loss = "its disk lacks any write that the other partitions have acknowledged since the rollback"
        steps = repairs.disk_recovery(
            observed, [node], f"do not replace partition {node}, but note that {loss}; "
        )
    effect = Effect.STALE_DATA if observed.serving else Effect.ALL_CALLS_FAIL
    yield Finding(Code.STORE_ROLLED_BACK, message, effect, node, steps)


def lost_disks(observed: Observations) -> Iterator[Finding]:
    lost = [row.index for row in observed.rows if row.store_disk_lost]
    for node in lost:
        message = f"partition {node}: {_LOST}"
        yield Finding(
            Code.DISK_LOST, message, observed.node_effect, node, repairs.replacement(observed, node)
        )
    if not lost or observed.serving:
        return
    intact = [row for row in observed.rows if not row.store_disk_lost]
    if known := [row for row in intact if row.saved_sequence and not row.ahead_of_store]:
        row = _newest(known)
        message = (
            f"of the intact disks that respond, that of partition {row.index} is the newest "
            f"(transaction {row.saved_sequence})"
        )
        yield Finding(Code.DISK_LOST, message, Effect.ALL_CALLS_FAIL)
    for row in filter(is_cut_off, intact):
        message = f"partition {row.index} does not respond, and may have the only copy of the newest data"
        yield Finding(Code.PARTITION_UNREACHABLE, message, Effect.ALL_CALLS_FAIL, row.index)


def lost_majority(observed: Observations) -> Iterator[Finding]:
    rows = observed.rows
    lost = [row for row in rows if row.store_disk_lost]
    named = ", ".join(str(row.index) for row in lost)
    steps = repairs.disk_recovery(observed, (row.index for row in rows))
    if outdated := _disks_to_accept(observed):
        message = f"the disks of partitions {named} are outdated, so etcd has no majority"
        yield Finding(Code.DISKS_OUTDATED, message, Effect.ALL_CALLS_FAIL, outdated[0], steps)
    elif len(lost) >= _MAJORITY and not observed.serving:
        # An outdated disk that does not respond, or is about to, would complete a majority.
        if observed.is_one_machine or all(row.responds for row in lost):
            message = f"the disks of partitions {named} are lost, so the pool cannot be repaired"
            yield Finding(Code.POOL_LOST, message, Effect.ALL_CALLS_FAIL, None, steps)
    elif all(row.has_bad_data for row in rows):
        message = "all partitions are quarantined, which neither a restart nor a replacement repairs"
        yield Finding(Code.POOL_LOST, message, Effect.ALL_CALLS_FAIL, None, steps)


def with_unexplained_failures(observed: Observations, findings: list[Finding]) -> list[Finding]:
    """Add a way out for each node whose agent reports a lasting problem, unless a check has found its cause.

    The evidence does not prove that a replacement helps, so a person decides.
    """
    result = list(findings)
    for row in observed.rows:
        node = row.index
        causes = [each for each in findings if each.node == node or each.code is Code.PORT_UNREACHABLE]
        if not row.can_serve or repairs.is_damaged(row) or any(each.steps for each in causes):
            continue
        if node in observed.health.stranded_members and repairs.others_suffice(observed, node):
            message = f"etcd member {node} has been out of the working cluster for more than a minute"
            text = (
                f"unless nodes/{node}/logs/store.log shows a cause outside the member, replace the node. "
                "In a copy of a running pool, this member can have changes that the others lack; they are "
                f"then only in nodes/{node}/store.replaced-N:"
            )
            result.append(_replace_after_review(observed, node, Code.MEMBER_DOWN, message, text))
        elif observed.health.node_conditions.get(node) is NodeCondition.DATA_LOST:
            message = (
                f"partition {node}: a file in nodes/{node}/partition or nodes/{node}/store was deleted or "
                "is damaged, so the node will not survive a restart"
            )
            result.append(_replace_after_review(observed, node, Code.DISK_LOST, message, ""))
    return result


def _replace_after_review(observed: Observations, node: int, code: Code, message: str, text: str) -> Finding:
    steps = tuple(replace(step, manual=Manual.REVIEW) for step in repairs.replacement(observed, node, text))
    return Finding(code, message, observed.node_effect, node, steps)


def _disks_to_accept(observed: Observations) -> list[int]:
    """If three machines lack an intact majority, return the newest outdated disks that would complete one."""
    missing = _MAJORITY - sum(not row.store_disk_lost for row in observed.rows)
    outdated = [row for row in observed.rows if row.store_disk_lost and row.saved_sequence]
    if observed.is_one_machine or observed.serving or not 0 < missing <= len(outdated):
        return []
    outdated.sort(key=lambda row: row.saved_sequence or 0, reverse=True)
    return [row.index for row in outdated[:missing]]


def _newest(rows: Sequence[PartitionStatus]) -> PartitionStatus:
    return max(rows, key=lambda row: row.saved_sequence or 0)


CHECKS: Final = (alarms, rolled_back_store, lost_disks, lost_majority)
