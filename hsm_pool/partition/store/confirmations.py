"""Saves to disk the last applied transaction, before a receipt or a lease renewal confirms it."""

from __future__ import annotations

import threading
from collections.abc import Callable

import structlog

from hsm_pool.partition.store import chain
from hsm_pool.partition.store.replica import Replica
from hsm_pool.partition.store.sealing import Tampered
from hsm_pool.partition.store.state_file import StateDirectory
from mhsm.record.v1 import record_pb2

_log = structlog.get_logger()


def as_puts(renewal: record_pb2.Renewal) -> dict[str, bytes]:
    return {f"{chain.FRESH_PREFIX}{renewal.partition_index}": renewal.SerializeToString(deterministic=True)}


class Confirmations:
    """Thread-safe: both the renewer and the follower confirm. ``send_receipt`` must not block."""

    def __init__(
        self,
        replica: Replica,
        state: StateDirectory,
        on_faulty_write: Callable[[str], None],
        send_receipt: Callable[[bytes], None],
    ) -> None:
        self._replica = replica
        self._state = state
        self._on_faulty_write = on_faulty_write
        self._send_receipt = send_receipt
        self._lock = threading.Lock()
        self._counter = 0
        """The number of this process's latest renewal. It never decreases."""
        self._disk_writable = True
        """False from a failed save until the next successful one, so that the failure is logged once."""
        self._saved_sequence = 0
        """The transaction that was last synced to the state file, or 0 before this process has saved one."""

    def next_renewal(self) -> record_pb2.Renewal | None:
        """Return a renewal that may be sent, or None if it is invalid or the local disk cannot be written."""
        with self._lock:
            self._counter += 1
            renewal = self._replica.renewals.build(self._counter)
            if not self._save_head():  # it is at least as new as the renewal's
                return None
        try:
            self._replica.renewals.parse(renewal.SerializeToString())
        except Tampered:  # once stored, it would quarantine every partition
            self._on_faulty_write("a lease renewal did not read back as written")
            return None
        return renewal

    def send_receipt(self) -> None:
        """Confirm the last applied transaction directly to the peers."""
        with self._lock:
            self._save_head()

    def _save_head(self) -> bool:
        """Save the last applied position in the hash chain, and send its receipt; return whether it is saved.

        This must happen before anything reports the position, so that a later start can detect a
        rollback of the store (guarantee G6, tamper detection).

        If the disk is full or failing, the partition loses its lease. The process keeps running, because it
        may hold the last copy of the pool's keys.
        """
        snapshot = self._replica.snapshot
        head = snapshot.head
        if head.sequence == self._saved_sequence:
            return True
        try:
            self._state.write_head(snapshot.keys, head.sequence, head.digest)
        except OSError as error:
            if self._disk_writable:
                _log.error("lease not renewed: the local disk cannot be written", reason=error.strerror)
            self._disk_writable = False
            return False
        self._saved_sequence = head.sequence
        self._disk_writable = True
        self._send_receipt(self._replica.receipts.build(snapshot))
        return True
