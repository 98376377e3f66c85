"""The verdicts of the comparison of clients."""

import pytest

from benchmarks.clients import compare


@pytest.mark.parametrize(
    ("name", "now", "is_met"),
    [("Pool writes", 96, True), ("Pool writes", 94, False), ("kill, ms", 50, True), ("kill, ms", 111, False)],
)
def test_a_lower_rate_or_a_longer_failover_misses_its_target(name, now, is_met):
    assert compare({name: [(now, 100)]})[name]["within_target"] is is_met
