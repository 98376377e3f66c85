"""Decides in which order partitions with concurrent writes commit, without I/O.

Partitions that commit at the same time lose transactions to each other. They therefore commit in turns, in
the order of their indexes.

A partition takes turns only under *contention*: a peer has committed while it had a write in progress itself.
A single client never causes that, because it writes again only after every partition has applied its last
write. No partition waits for a peer that missed its last turn, so a dead or idle peer costs one wait.

A batch that is slow to evaluate would still lose to every quick one. A partition therefore reports its
consecutive losses in its renewals, and the others give it *precedence*.

No guarantee depends on the waits.
"""

from __future__ import annotations

from dataclasses import dataclass
from typing import Final

from hsm_pool import limits

TURN_SECONDS: Final = 0.05
"""How long after a transaction the others wait for the partition whose turn it is."""
CONTENTION_SECONDS: Final = 0.25
"""How long the partitions take turns after the last sign of contention."""
LOSSES_MIN: Final = 2
"""One loss is usual when partitions write at the same time, and the next attempt often wins."""
PRECEDENCE_SECONDS: Final = 1.0
"""How long a batch waits for peers, and how long a report counts. A live peer repeats it twice as often."""


@dataclass(frozen=True, slots=True)
class _Claim:
    losses: int
    expires_at: float


class Turns:
    """Not thread-safe."""

    def __init__(self, index: int) -> None:
        self._index = index
        self.is_writing = False
        """Whether this partition has a write that is queued, in flight or not yet confirmed."""
        self.losses = 0
        """How many transactions in a row this partition's current batch has lost."""
        self._claims: dict[int, _Claim] = {}
        """The precedence of each partition that has repeatedly lost, until it commits or withdraws it."""
        self._last_written: dict[int, int] = {}
        """The sequence of each partition's latest transaction."""
        self._contended_until = 0.0
        """When taking turns ends, unless another partition commits again while this one is writing."""
        self._writers: set[int] = set()
        """The partitions that used their last turn."""
        self._last_writer = index
        """The partition that committed the latest transaction. The next index has the next turn."""
        self._written_at = 0.0
        """When that transaction was observed here."""

    def observe_transaction(self, writer: int, sequence: int, now: float) -> None:
        if self.is_writing and writer != self._index:
            self._contended_until = now + CONTENTION_SECONDS
        self._writers.difference_update(_between(self._last_writer, writer))
        self._writers.add(writer)
        self._last_writer = writer
        self._written_at = now
        self._last_written[writer] = sequence
        self._claims.pop(writer, None)
        if writer == self._index:
            self.losses = 0

    def observe_renewal(self, index: int, losses: int, applied_sequence: int, now: float) -> None:
        # A renewal can be stored after the transaction with which its sender has won.
        if losses >= LOSSES_MIN and applied_sequence >= self._last_written.get(index, 0):
            self._claims[index] = _Claim(losses, now + PRECEDENCE_SECONDS)
        else:
            self._claims.pop(index, None)

    def precedence_wait_seconds(self, now: float) -> float:
        """Return how much longer a peer has precedence, or 0. Two partitions never wait for each other."""
        ahead = (
            claim.expires_at - now
            for index, claim in self._claims.items()
            if (claim.losses, index) > (self.losses, self._index)
        )
        return max((0.0, *ahead))

    def wait_seconds(self, now: float) -> float:
        """Return how much longer this partition waits for its turn, or 0."""
        if self._writers.isdisjoint(_between(self._last_writer, self._index)):
            return 0.0
        return max(0.0, min(self._written_at + TURN_SECONDS, self._contended_until) - now)


def _between(first: int, last: int) -> list[int]:
    """Return the partitions whose turns come after ``first`` and before ``last``, which may be the same."""
    count = (last - first - 1) % limits.PARTITIONS
    return [(first + step) % limits.PARTITIONS for step in range(1, count + 1)]
