"""The change checker distinguishes a stale use of a key from a legitimate one (G2)."""

from __future__ import annotations

import time

import pytest

from hsm_pool.tools.chaos.checkers.changes import ChangeLog


class At:
    """A manually set clock."""

    def __init__(self, monkeypatch: pytest.MonkeyPatch) -> None:
        self.now = 0.0
        monkeypatch.setattr(time, "monotonic", lambda: self.now)


@pytest.fixture
def log(monkeypatch: pytest.MonkeyPatch) -> ChangeLog:
    """Usable at first, disabled between 10 and 12, and enabled from 20 on with no response yet."""
    clock = At(monkeypatch)
    log = ChangeLog(usable=True)
    clock.now = 10
    log.change(usable=False)
    clock.now = 12
    log.changed()
    clock.now = 20
    log.change(usable=True)
    return log


@pytest.mark.parametrize(
    ("invoked_at", "returned_at", "may_be_used", "may_be_refused"),
    [
        (1, 2, True, False),
        (1, 11, True, True),
        (11, 11.5, True, True),
        (12, 15, True, True),
        (12.1, 15, False, True),
        (13, 21, True, True),
        (30, 31, True, True),
    ],
)
def test_g2_a_use_is_explained_by_a_state_that_was_in_force(
    log: ChangeLog, invoked_at: float, returned_at: float, may_be_used: bool, may_be_refused: bool
) -> None:
    at = {"invoked_at": invoked_at, "returned_at": returned_at}
    assert log.explains(used=True, **at) == may_be_used
    assert log.explains(used=False, **at) == may_be_refused


def test_g2_after_the_response_only_the_new_state_counts(
    log: ChangeLog, monkeypatch: pytest.MonkeyPatch
) -> None:
    At(monkeypatch).now = 25
    log.changed()
    assert not log.explains(used=False, invoked_at=26, returned_at=27)
    assert log.explains(used=True, invoked_at=26, returned_at=27)
