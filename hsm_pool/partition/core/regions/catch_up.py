"""Decides how long the primary's scheduled work waits for the extension's earlier changes.

After a start or an advance of the test clock, a purge or rotation can be due although the extension has
recovered or deleted the key. The wait is limited, because the extension may be down. After it, the conflict
rules protect the key.
"""

from __future__ import annotations

from typing import Final

from hsm_pool.partition.core.regions import journal
from hsm_pool.partition.core.state import View, pool_record

SILENCE_SECONDS: Final = 5.0
WAIT_SECONDS_MAX: Final = 20.0


class CatchUp:
    """Not thread-safe. Times are monotonic seconds."""

    def __init__(self) -> None:
        self._is_starting = False
        self._clock_offset_ms: int | None = None
        self._received = 0
        self._began_at = 0.0
        self._progressed_at = 0.0

    def note_start(self) -> None:
        """Wait even if the stored record is up to date: it says nothing about the time since the stop."""
        self._is_starting = True

    def must_wait(self, view: View, now: float) -> bool:
        region = journal.region_of(view)
        offset_ms = pool_record(view).clock_offset_ms
        if region is None or (region.caught_up_offset_ms >= offset_ms and not self._is_starting):
            self._is_starting = False
            self._clock_offset_ms = None
            return False
        if offset_ms != self._clock_offset_ms:
            self._began_at = now
        if (offset_ms, region.received) != (self._clock_offset_ms, self._received):
            self._progressed_at = now
        self._clock_offset_ms = offset_ms
        self._received = region.received
        if now < min(self._progressed_at + SILENCE_SECONDS, self._began_at + WAIT_SECONDS_MAX):
            return True
        self._is_starting = False
        return False
