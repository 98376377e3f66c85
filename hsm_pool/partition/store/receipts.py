"""Builds and checks receipts, with which a partition tells its peers directly what it has applied.

That statement stays true, so it needs no consensus, and may be late, repeated or lost. A receipt can end a
wait for its sender, and nothing else. It never grants a lease.
"""

from __future__ import annotations

from dataclasses import dataclass

from google.protobuf.message import DecodeError

from hsm_pool.partition.core.cluster.freshness import Position, Receipt
from hsm_pool.partition.store.applied import AppliedState
from hsm_pool.partition.store.monitor import Monitor
from hsm_pool.partition.store.peers import Peers
from hsm_pool.partition.store.renewals import Renewals
from hsm_pool.partition.store.sealing import Tampered
from hsm_pool.partition.store.snapshot import Snapshot
from mhsm.record.v1 import record_pb2

_LABEL = b"mhsm/receipt/v1"
_MAC_BYTES = 32


@dataclass(frozen=True, slots=True)
class Receipts:
    """Has no state of its own. Thread-safe."""

    monitor: Monitor
    index: int
    incarnation: int
    applied: AppliedState
    peers: Peers
    renewals: Renewals

    def build(self, snapshot: Snapshot) -> bytes:
        """Return the receipt for an applied snapshot, whose head the caller must have synced to disk."""
        head = snapshot.head
        content = record_pb2.Receipt(
            partition_index=self.index,
            incarnation=self.incarnation,
            sequence=head.sequence,
            head_digest=head.digest,
            epoch=head.epoch,
        ).SerializeToString()
        return content + snapshot.keys.mac(head.epoch, _LABEL, content)

    def observe(self, value: bytes) -> None:
        """Process a peer's receipt. An invalid one counts as lost: its key may not have arrived here yet."""
        content = value[:-_MAC_BYTES]
        try:
            message = record_pb2.Receipt.FromString(content)
            self.applied.snapshot.keys.check_mac(
                message.epoch, _LABEL, content, value[-_MAC_BYTES:], "a receipt"
            )
        except (DecodeError, Tampered):
            return
        position = Position(message.sequence, message.head_digest, message.epoch)
        with self.monitor:
            self.peers.observe_receipt(message.partition_index, Receipt(message.incarnation, position))

    def observe_disconnect(self, index: int) -> None:
        """Ask a peer to confirm through etcd, without waiting until one of its receipts is overdue."""
        with self.monitor:
            self.peers.forget_receipts(index)
            self.renewals.request_if_awaited()
