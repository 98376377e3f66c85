"""Decides a node's condition from what its agent has observed. Does no I/O.

The controller may replace a node that reports DATA_LOST, MEMBER_HUNG or PARTITION_HUNG. Each of these
therefore needs positive evidence. A process that merely fails may have a cause that a replacement cannot
cure, such as a used port.
"""

from __future__ import annotations

from typing import Final, NamedTuple

from hsm_pool.common.health.node_condition import LocalState, NodeCondition
from hsm_pool.common.process import process_environment
from hsm_pool.node.etcd.disk_rule import Disk

HANG_SECONDS: Final = 60.0 * process_environment.timeout_factor()
"""How long a process must be silent before it counts as hung."""
_CHECK_SECONDS_MAX: Final = 10.0
"""The most that one check adds to a silence. A longer gap means that the agent itself did not run."""
EVIDENCE_SECONDS: Final = HANG_SECONDS / 2
"""How long the result of a check counts. The checks of a working agent are at most 20 s apart."""


class Silence(NamedTuple):
    """How long one process has not responded."""

    process_id: int | None = None
    has_responded: bool = False
    seconds: float = 0.0
    cpu_time_ns: int | None = None

    @property
    def is_hang(self) -> bool:
        return self.seconds >= HANG_SECONDS


class Probe(NamedTuple):
    """One check of a process."""

    process_id: int | None
    cpu_time_ns: int | None
    responds: bool
    is_reachable: bool
    """Whether its port accepts connections, and neither a certificate nor a clock explains the silence."""


def observe(silence: Silence, probe: Probe, elapsed_seconds: float) -> Silence:
    """Add a probe to a process's silence.

    A process that has never responded may be starting slowly, or waiting for its peers. It counts as silent
    only while it uses no CPU time.
    """
    if probe.process_id != silence.process_id:
        return Silence(probe.process_id, cpu_time_ns=probe.cpu_time_ns)
    stands_still = probe.cpu_time_ns is not None and probe.cpu_time_ns == silence.cpu_time_ns
    has_stalled = silence.has_responded and probe.is_reachable
    seconds = 0.0
    # Whatever has stopped the agent for so long, such as a stalled disk, may have stopped the process too.
    is_observed = elapsed_seconds < EVIDENCE_SECONDS
    if is_observed and not probe.responds and (stands_still or has_stalled):
        seconds = silence.seconds + min(elapsed_seconds, _CHECK_SECONDS_MAX)
    return Silence(probe.process_id, silence.has_responded or probe.responds, seconds, probe.cpu_time_ns)


class Facts(NamedTuple):
    disk: Disk
    local_state: LocalState = LocalState.VERIFIED
    """What the partition says about its own data. LOST also if damaged files keep it from starting."""
    member_works: bool | None = True
    """None if the member runs, but the partition does not say whether it works."""
    member_is_damaged: bool = False
    member_hangs: bool = False
    partition_hangs: bool = False
    is_held: bool = False
    can_be_replaced: bool = True
    """Whether the agent could finish a replacement."""


def condition_of(facts: Facts) -> NodeCondition:
    if facts.is_held:
        return NodeCondition.FAULT_HELD
    if facts.local_state is LocalState.SUSPECT or facts.disk.is_older_copy:
        return NodeCondition.NEEDS_OPERATOR
    if curable := curable_condition(facts):
        return curable if facts.can_be_replaced else NodeCondition.NEEDS_OPERATOR
    if facts.disk.is_lost or facts.member_works is False:
        return NodeCondition.MEMBER_DOWN
    return NodeCondition.HEALTHY if facts.member_works else NodeCondition.UNKNOWN


def curable_condition(facts: Facts) -> NodeCondition | None:
    if facts.local_state is LocalState.LOST:
        return NodeCondition.DATA_LOST
    if facts.partition_hangs:
        return NodeCondition.PARTITION_HUNG
    if facts.local_state is not LocalState.VERIFIED:
        # The partition may be about to find a rollback, or lack a lease because of a link or a clock.
        return None
    if facts.disk.is_lost or facts.member_is_damaged:
        return NodeCondition.DATA_LOST
    if facts.member_hangs:
        return NodeCondition.MEMBER_HUNG
    return None
