"""Fixtures for the tests of requests that change several stores."""

from __future__ import annotations

import threading
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing

import pytest

from hsm_pool.cloud.resource_manager.deployments.history import Run
from hsm_pool.cloud.resource_manager.scope_guard import ScopeGuard
from tests.integration.resource_manager.consistency.harness import HookedCloud
from tests.unit.cloud.deployments import WAIT_SECONDS


@pytest.fixture(scope="module")
def pool(make_api_pool, officers, no_hedging):
    testing_pool = make_api_pool(testing=True)
    testing_pool.activate(officers, 2)
    return testing_pool


@pytest.fixture
def cloud(pool, tmp_path):
    with pool.client("administrator", timeout_seconds=60) as administrator:
        administrator.reset()
        hooked = HookedCloud(tmp_path, pool, administrator)
        with closing(hooked.documents):
            yield hooked


@pytest.fixture
def overtake(monkeypatch):
    """Run a function in another thread until it returns or waits for this thread. Returns its future."""
    paused = threading.Event()

    def announced(function):
        return lambda *arguments: (paused.set(), function(*arguments))[1]

    monkeypatch.setattr(ScopeGuard, "_wait", announced(ScopeGuard._wait))
    monkeypatch.setattr(Run, "stop", announced(Run.stop))

    def run(function):
        try:
            return function()
        finally:
            paused.set()

    with ThreadPoolExecutor(1) as threads:

        def start(function):
            paused.clear()
            future = threads.submit(run, function)
            assert paused.wait(WAIT_SECONDS)
            return future

        yield start
