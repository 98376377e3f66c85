"""Fixtures of the client's protocol tests."""

from __future__ import annotations

import asyncio
import inspect
from collections.abc import Callable, Iterator
from typing import Any

import pytest

from hsm_pool.client import calls
from hsm_pool.client.aio import AsyncPool
from hsm_pool.client.pool import Pool
from hsm_pool.client.transport import channels, handshakes, hedged_call, hedging
from tests.support.running_pool import CHANNEL_OPTIONS
from tests.unit.client.protocol_server import Servers


@pytest.fixture(scope="module")
def running_servers(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Servers]:
    servers = Servers(tmp_path_factory.mktemp("servers"))
    yield servers
    servers.stop()


@pytest.fixture
def servers(running_servers: Servers, monkeypatch: pytest.MonkeyPatch) -> Iterator[Servers]:
    monkeypatch.setattr(channels, "OPTIONS", CHANNEL_OPTIONS)
    monkeypatch.setattr(handshakes, "_LAG_SECONDS_MAX", 60.0)
    monkeypatch.setattr(handshakes, "_SLOW_SECONDS", 60.0)
    running_servers.reset()
    yield running_servers
    for partition in running_servers.partitions:
        partition.release.set()


@pytest.fixture
def long_timeouts(monkeypatch: pytest.MonkeyPatch) -> None:
    """Make routing depend only on responses, never on their latency."""
    for seconds in (calls.ATTEMPT_SECONDS, calls.CALL_SECONDS):
        for kind in seconds:
            monkeypatch.setitem(seconds, kind, 60.0)
    for name in ("INITIAL_DELAY_SECONDS", "DELAY_SECONDS_MIN"):
        monkeypatch.setattr(hedging, name, 60.0)


@pytest.fixture
def no_attempt_timeouts(long_timeouts: None, monkeypatch: pytest.MonkeyPatch) -> None:
    """Never let a short deadline expire during an attempt, which would raise a different error."""
    monkeypatch.setattr(hedged_call, "_ATTEMPT_SECONDS_MIN", 60.0)


@pytest.fixture(params=["sync", "asyncio"])
def open_client(
    request: pytest.FixtureRequest, servers: Servers
) -> Iterator[Callable[..., Callable[..., Any]]]:
    """Return open(**options) -> call(method, ...), for either client."""
    runner = asyncio.Runner()
    opened: list[Any] = []

    def open_(connection: Any = None, client: str = "application", **options: Any) -> Callable[..., Any]:
        async def make_async() -> AsyncPool:
            return AsyncPool(connection or servers.connection, client, **options)

        sync = request.param == "sync"
        pool: Any = (
            Pool(connection or servers.connection, client, **options) if sync else runner.run(make_async())
        )
        opened.append(pool)

        async def collect(method: str, *arguments: Any, **fields: Any) -> Any:
            result = getattr(pool, method)(*arguments, **fields)
            return [item async for item in result] if inspect.isasyncgen(result) else await result

        def call(method: str, *arguments: Any, **fields: Any) -> Any:
            if not sync:
                return runner.run(collect(method, *arguments, **fields))
            result = getattr(pool, method)(*arguments, **fields)
            return list(result) if inspect.isgenerator(result) else result

        return call

    yield open_
    for pool in opened:
        closing = pool.close()
        if closing is not None:
            runner.run(closing)
    runner.close()
