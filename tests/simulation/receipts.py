"""The network for receipts. It loses, delays, repeats and reorders them, and adds some that prove nothing."""

from __future__ import annotations

from collections import Counter
from collections.abc import Callable, Sequence
from dataclasses import replace
from functools import partial
from typing import Any

from tests.simulation.scheduler import Scheduler


class ReceiptNetwork:
    """``partitions`` returns objects with an ``index``, and an optional ``machine`` and ``replica``."""

    def __init__(
        self, scheduler: Scheduler, partitions: Callable[[], Sequence[Any]], counts: Counter[str]
    ) -> None:
        self._scheduler = scheduler
        self._partitions = partitions
        self._counts = counts
        draw = scheduler.draw
        shares = draw.choice([[0.0], [0.0], [0.0, 0.2], [0.0, 0.0, 1.0]])
        self._lost = [[draw.choice(shares) for _ in range(3)] for _ in range(3)]
        """For each direction of each link."""
        self._misleading_share = draw.choice([0.0, 0.5])

    def send(self, sender: Any, receipt: bytes) -> None:
        draw = self._scheduler.draw
        for peer in self._partitions():
            if peer is sender:
                continue
            if draw.random() < self._lost[sender.index][peer.index]:
                self._counts["receipts lost"] += 1
            else:
                self._deliver(peer, receipt)
            if peer.replica and draw.random() < self._misleading_share:
                self._counts["misleading receipts"] += 1
                self._deliver(sender, self._misleading(peer.replica.receipts, sender.replica.snapshot))

    def _misleading(self, receipts: Any, snapshot: Any) -> bytes:
        """Return a receipt in a peer's name, whether or not its current process has applied the snapshot."""
        head = snapshot.head
        match self._scheduler.draw.choice(
            ["diverged history", "replaced process", "earlier key", "wrong MAC"]
        ):
            case "replaced process":
                return replace(receipts, incarnation=receipts.incarnation - 1).build(snapshot)
            case "earlier key" if head.epoch > 1:
                return receipts.build(replace(snapshot, head=replace(head, epoch=1)))
            case "wrong MAC":
                return receipts.build(snapshot)[:-32] + bytes(32)
        return receipts.build(replace(snapshot, head=replace(head, digest=bytes(32))))

    def _deliver(self, partition: Any, receipt: bytes) -> None:
        draw = self._scheduler.draw

        def arrive() -> None:  # possibly at a later incarnation
            if partition.machine and partition.replica:
                self._counts["receipts delivered"] += 1
                observe = partial(self._observe, partition.replica, receipt)
                self._scheduler.spawn(partition.machine, observe, "receipt")

        self._scheduler.after(draw.expovariate(5 if draw.random() < 0.05 else 5000), arrive)
        if draw.random() < 0.2:
            self._scheduler.after(draw.expovariate(0.5), arrive)

    def _observe(self, replica: Any, receipt: bytes) -> None:
        """Check G2 directly, because a client rarely reads in the moment after a wrong release."""
        replica.receipts.observe(receipt)
        stable = replica.peers.stable_sequence
        for peer in self._partitions():
            if peer.machine and peer.replica:
                with self._scheduler.uninterrupted(peer.machine):
                    is_stale = peer.replica.lease.remaining() and peer.replica.snapshot.head.sequence < stable
                assert not is_stale, f"a write is stable before a lease holder has applied it: {peer}"
