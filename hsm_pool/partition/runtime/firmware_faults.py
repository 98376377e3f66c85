"""Decides whether a fault in a partition's own code takes the partition out of service.

Clients retry a rejected write on the other partitions, whose code may have the same fault. So only a canary
leaves service after a failed read-back, and at most one partition can be a canary. Any other partition
reports the fault and keeps serving.
"""

from __future__ import annotations

import math
import threading
from collections.abc import Callable
from pathlib import Path

import structlog

from hsm_pool.common.settings import PartitionSettings
from hsm_pool.errors import FirmwareUnavailable
from hsm_pool.partition.deadline import Deadline, boot_time
from hsm_pool.partition.firmware import canary, failures, locations
from hsm_pool.partition.firmware.failures import Failure
from hsm_pool.partition.firmware.running import running
from hsm_pool.partition.firmware.slots import INSTALLED
from hsm_pool.partition.firmware.verdicts import Verdicts
from hsm_pool.partition.runtime import peer_client, peer_reads
from hsm_pool.partition.store.replica import Replica

_log = structlog.get_logger()
_RETRY_SECONDS = 5.0


class FirmwareFaults:
    """Thread-safe."""

    def __init__(self, settings: PartitionSettings, quarantine: Callable[[str], None]) -> None:
        self._settings = settings
        self._quarantine = quarantine
        self._lock = threading.Lock()
        self._decide_at = math.inf
        self._compare_at = 0.0
        self._is_withdrawn = False
        self.fault: Failure | None = None

    @property
    def reason(self) -> str:
        if self.fault is None:
            return ""
        index = self._settings.index
        return failures.describe(self.fault, running().version, index, is_withdrawn=self._is_withdrawn)

    def withdraw(self, fault: Failure) -> None:
        self.fault = fault
        self._is_withdrawn = True
        _log.critical("out of service", reason=self.reason)
        self._quarantine(self.reason)

    def note_faulty_write(self, reason: str) -> None:
        """Record a failed read-back. Only the first call waits for the peers."""
        with self._lock:
            if self.fault not in {None, Failure.UNREADABLE}:
                return
            self.fault = Failure.READ_BACK
            self._decide_at = 0.0
        _log.error("read-back failed", version=running().version, reason=reason)
        self.withdraw_if_canary()

    def withdraw_if_canary(self) -> None:
        """Act on a failed read-back. Call this periodically, because both peers must be serving."""
        with self._lock:
            if boot_time() < self._decide_at:
                return
            self._decide_at = math.inf
        try:
            is_canary = self._is_canary()
        except FirmwareUnavailable:
            self._decide_at = boot_time() + _RETRY_SECONDS
            return
        if is_canary:
            directory = Path(locations.settings_of(self._settings).directory)
            Verdicts(directory).record(running().measurement, Failure.READ_BACK)
            self.withdraw(Failure.READ_BACK)

    def compare_reads(self, replica: Replica, *, is_confirmed: bool) -> None:
        """Report a fault, which halts a patch, if a peer can read a version that this image cannot.

        One thread must call this periodically. The partition keeps serving its other objects.
        """
        if self.fault or running().version == INSTALLED or boot_time() < self._compare_at:
            return
        if not is_confirmed:
            replica.unreadable.count()  # searches some more objects
        snapshot = replica.snapshot
        names = peer_reads.failed_reads(snapshot, replica.unreadable.names()[-peer_reads.VERSIONS_MAX :])
        if not names:
            return
        self._compare_at = boot_time() + _RETRY_SECONDS
        if peer_reads.peer_can_read(self._settings, snapshot, names, Deadline.after(_RETRY_SECONDS)):
            with self._lock:
                self.fault = self.fault or Failure.UNREADABLE

    def is_suspect(self) -> bool:
        """Return whether the running code may have caused a quarantine, or raise FirmwareUnavailable."""
        return self._is_withdrawn or self._is_canary()

    def _is_canary(self) -> bool:
        if running().version == INSTALLED:
            return False
        return canary.is_canary(running().version, peer_client.firmware_versions(self._settings))
