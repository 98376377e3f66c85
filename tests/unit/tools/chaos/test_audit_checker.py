"""G7: which audit records a chaos run reports missing, and which a power failure may lose."""

from __future__ import annotations

import pytest

from hsm_pool.tools.chaos.checkers.audit import Refused, missing

RECORDED = {("KeyCreate", "a"), ("KeyGet", "x")}


def test_audited_requests_are_not_reported_missing() -> None:
    assert missing(RECORDED, ["a"], [Refused("x", 1.0)]) == []


def test_completed_requests_without_a_record_are_reported_missing() -> None:
    lacking = [("KeyCreate", "b"), ("KeyCreate", "x"), ("KeyGet", "a"), ("KeyGet", "y")]
    assert missing(RECORDED, ["a", "b", "x"], [Refused(name, 1.0) for name in "axy"]) == lacking


@pytest.mark.parametrize(
    ("cut_at", "may_be_lost"), [(50.0, False), (100.0, True), (100.9, True), (102.0, False)]
)
def test_a_power_failure_may_lose_recent_denials_but_no_mutation(cut_at: float, may_be_lost: bool) -> None:
    lacking = missing(RECORDED, ["b"], [Refused("y", 100.0)], [cut_at])
    assert ("KeyCreate", "b") in lacking
    assert (("KeyGet", "y") not in lacking) == may_be_lost
