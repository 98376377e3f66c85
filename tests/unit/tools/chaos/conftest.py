"""Lets the chaos checkers run against the in-process pool."""

from __future__ import annotations

import pytest

from hsm_pool.tools.chaos.under_test import PoolUnderTest


@pytest.fixture
def target(api_pool, monkeypatch):
    """The in-process pool, which has no processes or etcd to wait for."""
    monkeypatch.setattr(PoolUnderTest, "wait_until_healthy", lambda _: api_pool.await_states(["SERVING"] * 3))
    monkeypatch.setattr(PoolUnderTest, "has_all_nodes", lambda _: True)
    return PoolUnderTest(api_pool.directory)
