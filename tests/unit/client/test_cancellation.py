"""anyio's timeouts, which Starlette and FastAPI use, work around every kind of asyncio call."""

from __future__ import annotations

import asyncio
import threading

import anyio
import pytest

from hsm_pool.client.aio import AsyncPool
from mhsm.crypto.v1 import crypto_pb2


async def read_stream(pool):
    async for _ in pool.stream([crypto_pb2.StreamOperationsRequest()]):
        pass


CALLS = {
    "read": lambda pool: pool.get_key("one"),
    "signature": lambda pool: pool.sign("one", "ES256", bytes(32)),
    "write": lambda pool: pool.purge_deleted_key("one"),
    "one partition": lambda pool: pool.partition_status(0),
    "stream": read_stream,
}


@pytest.mark.parametrize("partition", [None, 0])
@pytest.mark.parametrize("kind", CALLS)
def test_an_anyio_timeout_raises_timeout_error_and_ends_the_rpc(servers, long_timeouts, kind, partition):
    first = servers.partitions[0]
    ended = threading.Event()

    def hang(*arguments):
        arguments[-1].add_callback(ended.set)
        first.hang("", None, None)

    async def expire(scope):
        await asyncio.to_thread(first.entered.wait, 60)
        scope.deadline = anyio.current_time()

    async def handler(pool):
        with anyio.fail_after(None) as scope:
            timers.append(asyncio.create_task(expire(scope)))
            await CALLS[kind](pool)

    async def main():
        async with AsyncPool(servers.connection, partition=partition) as pool:
            with pytest.raises(TimeoutError):
                await handler(pool)
            assert await asyncio.to_thread(ended.wait, 60)

    timers = []
    first.script = hang
    first.stream_script = hang
    asyncio.run(main())
