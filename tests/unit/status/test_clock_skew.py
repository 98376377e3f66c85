"""The status names only clocks that are certainly wrong."""

import pytest

from hsm_pool.status.clock_skew import Reading, skew_seconds


@pytest.mark.parametrize(
    ("bounds", "expected"),
    [
        ([(0, 0), (0.9, 0.9), (0, 0)], [0, 0, 0]),
        ([(0, 0), (0, 0), (-60, -60)], [0, 0, -60]),
        ([(0, 0), (-5, 0.1), (0, 5)], [0, 0, 0]),
        ([(0, 0), (60, 61)], [-60, 60, None]),
        ([(60, 60)], [None, None, None]),
        ([(-1.5, -1.5), (0, 0), (1.5, 1.5)], [-1.5, 0, 1.5]),
    ],
    ids=["tolerated", "slow clock", "slow responses", "two clocks", "one clock", "three clocks"],
)
def test_skew(bounds, expected):
    readings = {index: Reading(*pair) for index, pair in enumerate(bounds)}
    assert [skew_seconds(readings, index) for index in range(3)] == expected
