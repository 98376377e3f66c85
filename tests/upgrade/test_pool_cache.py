"""A cached pool is exactly what the release wrote, or it is created again."""

from __future__ import annotations

import itertools
import os
import tempfile
import time

import pytest

from hsm_pool.node.provisioning import port_reservations
from tests.upgrade import pool_cache


@pytest.fixture
def open_pool(tmp_path, monkeypatch):
    """Open a fake pool. Its pool.json counts the creations, and its only port is 0, which is never in use."""
    monkeypatch.setattr(tempfile, "tempdir", str(tmp_path))
    monkeypatch.setattr(port_reservations, "PARENT", tmp_path)
    (tmp_path / "cache").mkdir()
    creations = itertools.count(1)

    def create(path):
        (path / "mhsm").mkdir(parents=True)
        (path / "mhsm/pool.json").write_text(str(next(creations)))
        (path / "mhsm/rest-port").write_text("0")

    return lambda: pool_cache.cached_pool(
        tmp_path / "cache/key.tgz", tmp_path / tempfile.mkdtemp() / "pool", create
    )


def creation_number(opening):
    with opening as path:
        return int((path / "mhsm/pool.json").read_text())


def test_a_pool_is_restored_to_its_path_without_later_changes(open_pool):
    with open_pool() as first:
        (first / "mhsm/pool.json").write_text("upgraded")
    with open_pool() as second:
        assert (second, (second / "mhsm/pool.json").read_text()) == (first, "1")


def test_a_pool_in_use_is_not_shared(open_pool):
    with open_pool():
        assert creation_number(open_pool()) == 2


def test_an_expired_pool_is_replaced(open_pool, tmp_path):
    creation_number(open_pool())
    created_at = time.time() - pool_cache.AGE_SECONDS_MAX - 1
    os.utime(tmp_path / "cache/key.tgz", (created_at, created_at))
    assert [creation_number(open_pool()) for _ in range(3)] == [2, 2, 2]


def test_a_pool_is_replaced_if_another_has_reserved_its_port(open_pool, tmp_path):
    creation_number(open_pool())
    (tmp_path / "pool.json").touch()
    with port_reservations.locked() as reservations:
        reservations.reserve(tmp_path, [0])
    assert creation_number(open_pool()) == 2


def test_the_key_depends_on_the_release_and_the_scripts(tmp_path, monkeypatch):
    monkeypatch.setattr(pool_cache, "ROOT", tmp_path)
    (tmp_path / "tests/upgrade").mkdir(parents=True)
    keys = set()
    for commit, script in itertools.product("aab", "xy"):
        (tmp_path / "tests/upgrade/make_content.py").write_text(script)
        keys.add(pool_cache.cache_key([commit]))
    assert len(keys) == 4
