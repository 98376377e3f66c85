"""Lets a test advance the pool's clock and inject faults into requests."""

from __future__ import annotations

from datetime import UTC, datetime, timedelta
from typing import Unpack

from hsm_pool.client.builders.testing_calls import FaultFields
from hsm_pool.client.pool import Pool

__all__ = ["Clock", "Faults"]


class Clock:
    """The clock that the pool uses to decide when keys, secrets, certificates and deleted vaults expire.

    Advancing it does not affect access tokens or the test process, which continue to use real time.
    """

    def __init__(self, administrator: Pool) -> None:
        self._pool = administrator

    def now(self) -> datetime:
        """Return the current time on this clock."""
        return self._pool.get_clock().now.ToDatetime(UTC)

    def advance(self, duration: timedelta | str) -> datetime:
        """Move the clock forward by a duration such as "31d", and return the new time.

        This method returns after the pool has completed the rotations, renewals and purges that became due.
        """
        return self._pool.advance_clock(duration).now.ToDatetime(UTC)


class Faults:
    """Injects faults into requests: error responses, delays or dropped connections."""

    def __init__(self, administrator: Pool) -> None:
        self._pool = administrator
        self._delays_roles = False

    def delay_roles(self, duration: timedelta | str) -> None:
        """Make new role assignments take effect only after at most "10m" on the pool's clock."""
        self._delays_roles = True
        self._pool.set_role_delay(duration)

    def add(self, **fault: Unpack[FaultFields]) -> None:
        """Inject a fault into later requests, for example ``add(status=429, count=2)``.

        The arguments are the same as those of ``Pool.add_fault``.
        """
        self._pool.add_fault(**fault)

    def fail_over(self, vault: str) -> None:
        """Make the vault with this name read-only, as after a regional failover."""
        self._pool.fail_over_vault(vault)

    def fail_back(self, vault: str) -> None:
        """Make the vault with this name writable again. :meth:`clear` does so too."""
        self._pool.fail_back_vault(vault)

    def injected(self) -> int:
        """Return how many requests the faults have affected since the last :meth:`clear`."""
        return sum(fault.injected for fault in self._pool.list_faults())

    def clear(self) -> None:
        """Remove all faults, and the delay that :meth:`delay_roles` set."""
        self._pool.clear_faults()
        if self._delays_roles:
            self._pool.set_role_delay("0s")
            self._delays_roles = False
