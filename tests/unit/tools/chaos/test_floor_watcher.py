"""The watcher detects fewer than two serving partitions, and does not mix up two moments (G5)."""

from __future__ import annotations

from collections.abc import Callable, Collection
from typing import Any

import pytest

from mhsm.enclave.v1 import enclave_pb2
from tests.support.fabric_access import DRAINED, SERVING, FloorWatcher
from tests.support.running_pool import until

pytestmark = pytest.mark.slow


class ScriptedPartitions:
    """Partitions with scripted responses, and a count of the polls."""

    def __init__(
        self,
        fresh: Callable[[int, int], bool],
        applied: Callable[[int], int],
        drained: Collection[int] = (),
    ) -> None:
        self._fresh, self._applied, self._drained = fresh, applied, drained
        self.looks = 0

    def status(self, index: int) -> enclave_pb2.GetStatusResponse:
        self.looks += 1
        fresh = self._fresh(index, self.looks)
        # Each reports three serving, as partitions did when they counted peers that only renew.
        return enclave_pb2.GetStatusResponse(
            state=DRAINED if index in self._drained else SERVING,
            fresh=fresh,
            applied_sequence=self._applied(self.looks),
            serving_count=3,
            incarnation=1,
        )


def fewest(partitions: ScriptedPartitions) -> int:
    fabric: Any = partitions
    watcher = FloorWatcher(fabric, interval_seconds=0.001)
    try:
        until(lambda: partitions.looks > 30, 30, "it looks")
    finally:
        watcher.close()
    return watcher.min_in_service


@pytest.mark.parametrize("serving", [{0, 1, 2}, {0, 2}, {1}, set()])
def test_the_watcher_counts_lease_holders_and_ignores_reported_counts(serving: set[int]) -> None:
    assert fewest(ScriptedPartitions(lambda index, _: index in serving, lambda _: 7)) == len(serving)


def test_consecutive_drains_are_not_counted_as_simultaneous() -> None:
    """Both lack a lease within one round, but a change was applied between their responses."""
    assert fewest(ScriptedPartitions(lambda index, _: index == 1, lambda look: look)) == 3


@pytest.mark.parametrize(("drained", "left"), [((), 3), ((2,), 2), ((0, 2), 1)])
def test_a_lease_that_ran_out_is_not_the_controllers_doing(drained: tuple[int, ...], left: int) -> None:
    """Partition 1 held a lease, and lost it to a slow machine while others were drained."""
    partitions = ScriptedPartitions(
        lambda index, look: index not in drained and (index != 1 or look < 9), lambda _: 7, drained
    )
    assert fewest(partitions) == left
