"""Which jobs run the cases of a sweep."""

from __future__ import annotations

import threading
from concurrent.futures import ThreadPoolExecutor
from types import SimpleNamespace

import pytest

from hsm_pool.tools.sweep.cases import CleanRuns
from hsm_pool.tools.sweep.jobs import Jobs
from hsm_pool.tools.sweep.requests import Request, Run


def clean_runs(text):
    """Parse requests such as "Set:a". A bar separates two runs that differ."""
    runs = [Run(tuple(Request(*word.split(":")) for word in part.split())) for part in text.split("|")]
    return CleanRuns(runs[0], runs[-1])


@pytest.mark.parametrize(
    ("first", "other", "used"),
    [
        ("Get:a Set:b", "Get:a Set:b", {0, 1}),
        ("Get:a Set:b", "Set:b Get:a Get:a", {0, 1}),
        ("Set:p | Set:q", "Set:r | Set:s", {0, 1}),
        ("Get:a Set:key-1", "Get:a Set:key-2", {0}),
        ("Set:key-1", "Set:key-2 | Set:key-3", {0}),
        ("Get:a Set:a", "Get:a", {0}),
    ],
)
def test_cases_run_only_on_pools_that_get_the_requests_of_the_first(first, other, used):
    side_by_side = threading.Barrier(len(used))

    def job(index, text):
        def run_case(planned):
            side_by_side.wait(60)
            return planned, index

        return SimpleNamespace(clean=clean_runs(text), run_case=run_case)

    with ThreadPoolExecutor(2) as threads:
        results = list(Jobs([job(0, first), job(1, other)], threads).run_cases(range(8)))
    assert [planned for planned, _ in results] == list(range(8))
    assert {index for _, index in results} == used
