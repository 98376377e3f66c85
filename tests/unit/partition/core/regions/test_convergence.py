"""Properties of the merge, and of two regions whose link delays, repeats, reorders and drops messages."""

from __future__ import annotations

import random

import pytest
from hypothesis import given
from hypothesis import strategies as st

from hsm_pool import limits
from hsm_pool.partition.core.model import (
    Write,
)
from hsm_pool.partition.core.regions.merge import merge, resolve
from tests.unit.partition.core.regions.schedules import run_schedule

pytestmark = pytest.mark.slow


def _write(field: str, by_primary: bool, number: int) -> Write:
    """A region has one write for each field and number, so the other properties follow from those."""
    chosen = random.Random(f"{field} {by_primary} {number}")
    return Write(
        field, by_primary, number, chosen.randrange(number), chosen.randrange(3), chosen.random() < 0.5
    )


states = st.lists(
    st.builds(_write, st.sampled_from(["enabled/1", "tags/1"]), st.booleans(), st.integers(1, 6))
)


@given(states, states, states)
def test_the_merge_is_commutative_associative_and_idempotent(a, b, c):
    assert merge(a, b) == merge(b, a)
    assert merge(merge(a, b), c) == merge(a, merge(b, c))
    assert merge(merge(a, b), b) == merge(a, b)


@given(states, st.randoms(use_true_random=False))
def test_any_order_and_repetition_of_writes_gives_the_same_values(writes, chance):
    arrivals = [*writes, *chance.sample(writes, len(writes) // 2)]
    chance.shuffle(arrivals)
    merged = ()
    for write in arrivals:
        merged = merge(merged, [write])
    assert resolve(merged) == resolve(merge(writes, []))


@pytest.mark.longer_with_soak
@pytest.mark.parametrize(("message_changes", "in_flight"), [(100, 1_000), (1, 1_000), (2, 2)])
def test_regions_converge_and_lose_no_version(message_changes, in_flight, seed, monkeypatch, request):
    """Guarantee G1 across regions. Small limits reach partial messages and cancelled tombstones."""
    monkeypatch.setattr(limits, "REGION_MESSAGE_CHANGES_MAX", message_changes)
    monkeypatch.setattr(limits, "REGION_CHANGES_IN_FLIGHT_MAX", in_flight)
    schedules = 20
    if request.config.getoption("--soak"):
        schedules = 3_000
    for number in range(schedules):
        run_schedule(random.Random(f"{seed} {number}"))
