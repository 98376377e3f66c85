"""Checks that a key is usable exactly between its not-before and expiry dates (guarantee G2)."""

from __future__ import annotations

from typing import Final, NamedTuple

from hsm_pool import limits

__all__ = ["Validity"]

AHEAD_SECONDS_MAX: Final = 2 * limits.CLOCK_SKEW_SECONDS_MAX
BEHIND_SECONDS_MAX: Final = limits.LEASE_SECONDS + 2 * limits.CLOCK_SKEW_SECONDS_MAX
"""How far the pool time may be from the real time. It advances only with lease renewals."""


class Validity(NamedTuple):
    """A key's dates. All times are Unix seconds."""

    not_before: float
    expires: float

    def explains(self, *, used: bool, invoked_at: float, returned_at: float) -> bool:
        """Return whether a correct pool time during a call could have allowed or denied the key's use."""
        earliest = invoked_at - BEHIND_SECONDS_MAX
        latest = returned_at + AHEAD_SECONDS_MAX
        if used:
            return self.not_before <= latest and earliest < self.expires
        return earliest < self.not_before or self.expires <= latest
