"""Numbers this partition's lease renewals, and saves to disk the transaction that each one confirms."""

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
    """Thread-safe: both the renewer and the committer send renewals."""

    def __init__(
        self, replica: Replica, state: StateDirectory, on_faulty_write: Callable[[str], None]
    ) -> None:
        self._replica = replica
        self._state = state
        self._on_faulty_write = on_faulty_write
        self._lock = threading.Lock()
        self._counter = 0
        """The number of this process's latest renewal. It never decreases."""
        self._disk_writable = True
        """False from a failed save until the next successful one, so that the failure is logged once."""
        self.saved_sequence = 0
        """The transaction that was last synced to the state file, or 0 before this process has saved one."""

    def next_renewal(self) -> record_pb2.Renewal | None:
        """Return a renewal that may be sent, or None if it is invalid or the local disk cannot be written."""
        with self._lock:
            self._counter += 1
            renewal = self._replica.renewals.build(self._counter)
            if not self._save_head(renewal.applied_sequence, renewal.head_digest):
                return None
        try:
            self._replica.renewals.parse(renewal.SerializeToString())
        except Tampered:  # once stored, it would quarantine every partition
            self._on_faulty_write("a lease renewal did not read back as written")
            return None
        return renewal

    def for_transaction(self) -> dict[str, bytes]:
        """Return the puts of the renewal that this partition's next transaction carries, if there is one.

        That renewal confirms the earlier transactions. It does not extend this partition's lease.
        """
        if not self._replica.turns.carries_confirmation():
            return {}
        renewal = self.next_renewal()
        # The transaction may overwrite a newer renewal. If it said "surrendered", older firmware that loads
        # it would overlook the lease that the newer renewal granted (guarantee G2).
        if renewal is None or renewal.surrendered:
            return {}
        return as_puts(renewal)

    def _save_head(self, sequence: int, digest: bytes) -> bool:
        """Save the last applied position in the hash chain to disk; return whether that succeeded.

        This must happen before a lease renewal reports the position, so that a later start can detect a
        rollback of the store (guarantee G6, tamper detection).

        If the disk is full or failing, the partition loses its lease. The process keeps running, because it
        may hold the last copy of the pool's keys.
        """
        if sequence == self.saved_sequence:
            return True
        try:
            self._state.write_head(self._replica.snapshot.keys, sequence, digest)
        except OSError as error:
            if self._disk_writable:
                _log.error("lease not renewed: the local disk cannot be written", reason=error.strerror)
            self._disk_writable = False
            return False
        self.saved_sequence = sequence
        self._disk_writable = True
        return True
