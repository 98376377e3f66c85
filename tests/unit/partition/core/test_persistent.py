"""The persistent collections behave like the built-in ones, and updates leave earlier versions intact."""

from __future__ import annotations

import random

import pytest

from hsm_pool.partition.core import persistent
from hsm_pool.partition.core.persistent import OrderedMap, ShardedMap, SortedSet


@pytest.fixture(autouse=True)
def small_containers(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(persistent, "_FANOUT", 2)
    monkeypatch.setattr(persistent, "_CHUNK_ITEMS", 2)


def test_every_version_of_a_map_matches_a_dict() -> None:
    draw = random.Random(1)
    versions = [(ShardedMap[int, int](), OrderedMap[int, int](), dict[int, int]())]
    for step in range(400):
        sharded, ordered, model = draw.choice(versions[-3:])
        changes = {draw.randrange(20): draw.choice([None, step]) for _ in range(draw.randrange(12))}
        model = {key: value for key, value in (model | changes).items() if value is not None}
        versions.append((sharded.updated(changes), ordered.updated(changes), model))
    for sharded, ordered, model in versions:
        assert len(sharded) == len(ordered) == len(model)
        assert sorted(sharded) == sorted(model)
        assert [sharded.get(key) for key in range(20)] == [model.get(key) for key in range(20)]
        assert list(ordered.values()) == list(model.values())


def test_every_version_of_sorted_pairs_matches_a_sorted_set() -> None:
    draw = random.Random(2)
    pairs = [(first, second) for first in "abcde" for second in "vwxyz"]
    versions = [(SortedSet(), set[tuple[str, str]]())]
    for _ in range(300):
        actual, model = draw.choice(versions[-3:])
        toggled = set(draw.sample(pairs, draw.choice([1, 3, 20])) if draw.random() < 0.9 else model)
        versions.append((actual.updated(toggled - model, toggled & model), model ^ toggled))
    for actual, model in versions:
        for start in (("", ""), draw.choice(pairs), ("z", "")):
            assert list(actual.after(start)) == sorted(pair for pair in model if pair > start)
