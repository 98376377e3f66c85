"""The waits by which the partitions' committers avoid competing for the head of the chain.

The rules are in ``core.cluster.turns``. Every wait has a limit.
"""

from __future__ import annotations

import threading
from collections.abc import Callable

from hsm_pool import limits
from hsm_pool.partition.core.cluster.turns import LOSSES_MIN, PRECEDENCE_SECONDS, TURN_SECONDS, Turns
from hsm_pool.partition.deadline import boot_time
from hsm_pool.partition.store.lease import Lease
from hsm_pool.partition.store.monitor import Monitor
from mhsm.record.v1 import record_pb2

_ROUND_SECONDS_MAX = limits.PARTITIONS * TURN_SECONDS


class TurnTaking:
    def __init__(self, monitor: Monitor, index: int, lease: Lease, renewal_due: threading.Event) -> None:
        self._monitor = monitor
        self._lease = lease
        self._renewal_due = renewal_due
        self._turns = Turns(index)

    @property
    def losses(self) -> int:
        return self._turns.losses

    def report_losses(self, losses: int) -> None:
        """Tell the peers how many transactions in a row the current batch has lost; 0 if it has ended."""
        with self._monitor:
            if max(losses, self._turns.losses) >= LOSSES_MIN:
                self._renewal_due.set()
            self._turns.losses = losses

    def set_writing(self, *, is_writing: bool) -> None:
        with self._monitor:
            self._turns.is_writing = is_writing

    def await_commit_turn(self) -> None:
        """Wait for the peers that are ahead in the order, and for those that keep losing."""
        self._wait(self._turns.wait_seconds, _ROUND_SECONDS_MAX)
        self._wait(self._turns.precedence_wait_seconds, PRECEDENCE_SECONDS)

    def _wait(self, delay: Callable[[float], float], seconds_max: float) -> None:
        """Wait until ``delay``, a function of the time and of the observed events, returns 0."""

        def is_over() -> bool:
            return self._lease.stopped or not delay(boot_time())

        with self._monitor:
            until = boot_time() + seconds_max
            while not is_over() and (now := boot_time()) < until:
                self._monitor.wait_for(is_over, max(0.001, min(delay(now), until - now)))

    def observe_transaction(self, writer: int, sequence: int) -> None:
        self._turns.observe_transaction(writer, sequence, boot_time())

    def observe_renewal(self, renewal: record_pb2.Renewal) -> None:
        index = renewal.partition_index
        self._turns.observe_renewal(index, renewal.lost_transactions, renewal.applied_sequence, boot_time())
