"""This partition's lease, which allows it to serve reads from its replica (guarantee G2).

The duration of a lease is measured from just before its renewal is sent. The partition may use the lease only
after the etcd watch has delivered that renewal, and after it has applied every transaction that committed
earlier. The rules are in :mod:`hsm_pool.partition.core.cluster.freshness`.
"""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import contextmanager

from hsm_pool import limits
from hsm_pool.partition.deadline import boot_time
from hsm_pool.partition.store.applied import MutationLog
from hsm_pool.partition.store.clock import PoolClock
from hsm_pool.partition.store.idleness import Idleness
from hsm_pool.partition.store.monitor import Monitor
from hsm_pool.partition.store.sealing import Tampered

_UNANSWERED_RENEWALS_MAX = 50


class Lease:
    def __init__(self, monitor: Monitor, idleness: Idleness, clock: PoolClock, log: MutationLog) -> None:
        self._monitor = monitor
        self._idleness = idleness
        self._clock = clock
        self._log = log
        self._fresh_until = 0.0
        """The boot time at which the lease ends, counted from when a renewal was sent; 0 without a lease."""
        self._sent: dict[int, float] = {}
        """When each renewal was sent, by its counter."""
        self._seen: dict[int, bytes] = {}
        """The head that etcd's response or the watch, whichever came first, reported for each renewal."""
        self._drain_deferred = False
        """While this is true, a committed drain sets ``leaving``, but the partition still serves."""
        self.drained = False
        """Whether this partition has stopped serving because it was drained."""
        self.leaving = False
        """Whether the pool's records mark this partition as drained; see :meth:`deferred_drain`."""
        self.stopped = False
        """Whether the partition is quarantined or shut down."""

    def remaining(self) -> float:
        """Return for how many seconds this partition may still serve; 0.0 when it may not."""
        return max(0.0, self._fresh_until - boot_time())

    def standby_remaining(self) -> float:
        """Return for how many more seconds this partition counts as available without holding a lease.

        The result is nonzero only while the pool sleeps, and shortly afterwards.
        """
        return 0.0 if self.withdrawn else self._idleness.standby_remaining()

    def is_available(self) -> bool:
        """Return whether this partition holds a lease, or is idle and expects to obtain one when needed."""
        return bool(self.remaining() or self.standby_remaining())

    @property
    def withdrawn(self) -> bool:
        """Whether this partition has given up its lease: it is drained, stopped, or cannot audit."""
        return self.drained or self.stopped or self._log.refuses

    def stop(self) -> None:
        """Stop serving for good. Waiting calls fail."""
        with self._monitor:
            self.stopped = True
            self.expire()
            self._monitor.notify_ready()

    @contextmanager
    def deferred_drain(self) -> Iterator[None]:
        """Keep serving until the ``with`` block ends, even if this partition is drained meanwhile.

        Delaying the drain is safe for two reasons.

        First, reads stay linearizable (guarantee G2). As long as this partition holds its lease, writes on
        other partitions wait until it has applied them, even if it is recorded as drained.

        Second, the pool still rejects any drain that would leave fewer than two serving partitions (guarantee
        G5). That check stops counting this partition as soon as its drain is committed.
        """
        with self._monitor:
            self._drain_deferred = True
        try:
            yield
        finally:
            with self._monitor:
                self._drain_deferred = False
                self.observe_drain(leaving=self.leaving)
                self._monitor.notify_ready()

    def observe_drain(self, *, leaving: bool) -> None:
        self.leaving = leaving
        self.drained = leaving and (self.drained or not self._drain_deferred)
        if self.drained:
            self.expire()

    def expire(self) -> None:
        self._fresh_until = 0.0

    def surrender(self) -> None:
        """End the lease, and prevent a renewal that is still in flight from restoring it."""
        self.expire()
        self._sent.clear()
        self._seen.clear()

    def renewal_sent(self, counter: int) -> None:
        self._sent[counter] = boot_time()
        for old in [sent for sent in self._sent if sent < counter - _UNANSWERED_RENEWALS_MAX]:
            del self._sent[old]
            self._seen.pop(old, None)

    def renewal_committed(self, counter: int, head_value: bytes | None) -> None:
        """Handle etcd's response to a renewal. ``head_value`` is the chain's head when it was committed."""
        with self._monitor:
            if counter in self._seen:
                self._extend(counter, head_value)
            else:
                self._seen[counter] = head_value or b""

    def renewal_delivered(self, counter: int, head_value: bytes) -> None:
        """Handle the watch event of a renewal. ``head_value`` is the head that this partition has applied."""
        if counter in self._seen:
            self._extend(counter, head_value)
        elif counter in self._sent:
            self._seen[counter] = head_value

    def _extend(self, counter: int, head_value: bytes | None) -> None:
        """Extend the lease, now that both etcd's response and the watch event have arrived."""
        if self._seen[counter] != head_value:
            raise Tampered(
                "the etcd watch delivered events out of order: a lease renewal arrived before "
                "transactions that were committed earlier"
            )
        del self._seen[counter]
        sent_at = self._sent.pop(counter, None)
        if sent_at is None or self.withdrawn or self._clock.is_off():
            return
        self._fresh_until = max(self._fresh_until, sent_at + limits.LEASE_SECONDS)
        self._monitor.notify_ready()
