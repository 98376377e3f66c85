"""Reads and advances the object clock of a testing pool."""

from __future__ import annotations

from dataclasses import dataclass
from typing import Any, Final

from hsm_pool.partition.core.access import roles
from hsm_pool.partition.core.commands import AdvanceClock
from hsm_pool.partition.core.state import pool_record
from hsm_pool.partition.deadline import Deadline
from hsm_pool.partition.runtime.jobs.scheduled_work import DueWork
from hsm_pool.partition.runtime.partition import Partition
from hsm_pool.partition.services.pipeline import mutations
from hsm_pool.partition.services.pipeline.call import Call

_WORK_SHARE: Final = 0.6
"""The share of a call's remaining time in which due actions are started. The rest lets the last finish."""


@dataclass(frozen=True, slots=True)
class ClockReading:
    """The time on the object clock, and how far it is ahead of real time."""

    now_ms: int
    offset_ms: int
    pending_actions: int = 0
    """After an advance: the due actions that did not finish in time."""


class ObjectClock:
    """The clock that stamps and expires keys, secrets, certificates and vaults."""

    def __init__(self, partition: Partition) -> None:
        self._partition = partition

    def read(self, call: Call) -> ClockReading:
        """Return the clock's time and offset."""
        serving = self._partition.serving()
        pool = serving.replica.read(roles.permitted(call.access(), pool_record), call.deadline)
        offset_ms = pool.value.clock_offset_ms
        return ClockReading(serving.real_time_ms() + offset_ms, offset_ms)

    def advance(self, call: Call, seconds: int, request: mutations.Request[Any]) -> ClockReading:
        """Move the clock forward on all partitions, then run the work that is due.

        Raises:
            InvalidField: The offset would exceed its limit.
        """
        serving = self._partition.serving()
        call.record.details = {"seconds": seconds}
        mutations.commit(serving, call, call.access(), AdvanceClock(1000 * seconds), request)
        # The background job may do the same work meanwhile. Each action is validated again at commit.
        work = DueWork(serving.replica, serving.committer, self._partition.key_generator)
        with call.deadline.idle():
            pending = work.run_all(serving.now_ms(), Deadline.after(_WORK_SHARE * call.deadline.remaining()))
        offset_ms = serving.replica.clock_offset_ms
        return ClockReading(serving.real_time_ms() + offset_ms, offset_ms, pending)
