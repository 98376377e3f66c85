"""Pytest plugin for the marker ``sampled``: ``--full`` runs a sample of a table, and ``--soak`` all of it.

``sampled("site", "case.way", count=8)`` names the table's dimensions, as parameters or their attributes. The
sample has a case of every test function and of every value of each dimension, and at least ``count`` cases.
It includes the gate's cases, which are those without the marker ``full``. With ``others="full"``, the
gate runs the sample, and ``--full`` all cases.

Functions that share one marker, such as a module's, share one sample of their cases' IDs. The sample depends
only on the table and ``--seed``, so it is the same in every process, shard and resumed run.
"""

from __future__ import annotations

import random
from collections.abc import Hashable, Iterable, Mapping
from operator import attrgetter
from types import SimpleNamespace

import pytest


def choose(
    values: Mapping[str, set[Hashable]], required: Iterable[str], count: int, rng: random.Random
) -> set[str]:
    """Return the required cases, a few more that have all the other ``values``, and at least ``count``."""
    chosen = set(required)
    missing = set().union(*values.values()).difference(*(values[case] for case in chosen))
    others = sorted(values.keys() - chosen)
    rng.shuffle(others)
    while others and (missing or len(chosen) < count):
        case = max(others, key=lambda case: len(values[case] & missing))
        others.remove(case)
        chosen.add(case)
        missing -= values[case]
    return chosen


@pytest.hookimpl(tryfirst=True)  # before -k and the tier remove any case
def pytest_collection_modifyitems(config: pytest.Config, items: list[pytest.Item]) -> None:
    tables: dict[tuple[str, int], list[pytest.Function]] = {}
    for item in items:
        mark = item.get_closest_marker("sampled")
        if mark and not item.get_closest_marker(mark.kwargs.get("others", "soak")):
            tables.setdefault((str(item.path), id(mark)), []).append(item)
    for table in tables.values():
        _mark_sample(table, config.getoption("--seed"))


def _mark_sample(table: list[pytest.Function], seed: int) -> None:
    mark = table[0].get_closest_marker("sampled")
    values: dict[str, set[Hashable]] = {}
    for item in table:
        parameters = SimpleNamespace(**item.callspec.params)
        found = values.setdefault(item.callspec.id, set())
        found.add(item.originalname)
        found.update((name, repr(attrgetter(name)(parameters))) for name in mark.args)
    others = mark.kwargs.get("others", "soak")
    of_gate = [item.callspec.id for item in table if others == "soak" and not item.get_closest_marker("full")]
    rng = random.Random(f"{seed}/{min(item.nodeid for item in table)}")
    chosen = choose(values, of_gate, mark.kwargs.get("count", 1), rng)
    for item in table:
        if item.callspec.id not in chosen:
            item.add_marker(others)
        elif others == "soak":
            item.add_marker("longer_with_soak")
