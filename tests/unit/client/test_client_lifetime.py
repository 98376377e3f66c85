"""A client across event loops, forks and token expiries."""

from __future__ import annotations

import asyncio
import copy
import dataclasses
import pickle
import subprocess
import sys
import threading
from types import SimpleNamespace
from unittest.mock import AsyncMock, Mock

import pytest
from azure.core.credentials import AccessToken, AccessTokenInfo

from hsm_pool.client.aio import AsyncPool
from hsm_pool.client.calls import VersionedBytes
from hsm_pool.client.errors import PoolClosed
from hsm_pool.client.pool import Pool
from hsm_pool.client.transport import token_cache
from hsm_pool.client.transport.token_cache import TokenCache
from hsm_pool.errors import InvalidField, Unauthenticated
from tests.support.running_pool import CHANNEL_OPTIONS, until

PROGRAM = f"""
import asyncio, os, pathlib, signal, sys, threading
from hsm_pool.client import aio, pool, waiting
from hsm_pool.client.transport import channels

def other_threads_sleep():
    try:
        threads = [path.read_text() for path in pathlib.Path("/proc/self/task").glob("*/status")]
    except OSError:  # a thread has just exited
        return False
    return sum("(sleeping)" not in status for status in threads) == 1

def in_child(action):
    # gRPC's threads may still be finishing a call or exiting, and a fork is unsafe until they are done.
    assert waiting.wait_until(other_threads_sleep, 30, 0.005)
    if os.fork() == 0:
        signal.alarm(60)
        try:
            print(len(action()), flush=True)
        except RuntimeError as error:
            print(error, flush=True)
        os._exit(0)
    assert os.wait()[1] == 0

channels.OPTIONS = {CHANNEL_OPTIONS!r}
"""
SYNC_FORKS = """
client = pool.Pool.connect(sys.argv[1])
for _ in range(2):
    in_child(lambda: client.random_bytes(4))
    client.random_bytes(4)
client._unary = lambda *_: in_child(lambda: client.random_bytes(4))
client.random_bytes(4)
"""
ASYNC_FORKS = """
client = aio.AsyncPool.connect(sys.argv[1])
in_child(lambda: asyncio.run(client.random_bytes(4)))
asyncio.run(client.random_bytes(4))
in_child(lambda: asyncio.run(client.random_bytes(4)))
"""
NEW_CLIENT_FORKS = """
client = aio.AsyncPool.connect(sys.argv[1])
with asyncio.Runner() as runner:
    for step in (client.random_bytes(4), client.close()):
        runner.run(step)
        in_child(lambda: asyncio.run(aio.AsyncPool.connect(sys.argv[1]).random_bytes(4)))
"""
EXITING_THREAD_FORKS = """
class ExitsOnceJoined(threading.Timer):
    def join(self, timeout):
        if timeout > 0:
            self.cancel()
        super().join(timeout)

async def call():
    async with aio.AsyncPool.connect(sys.argv[1]) as client:
        return await client.random_bytes(4)

aio._THREAD_EXIT_SECONDS = 60
asyncio.run(call())
thread = ExitsOnceJoined(60, print)
thread.name = "_poll_wrapper"
thread.daemon = True
thread.start()
in_child(lambda: asyncio.run(call()))
"""


@pytest.mark.slow
@pytest.mark.parametrize(
    ("forks", "expected"),
    [
        (SYNC_FORKS, "4\n4\na Pool must have no calls in progress"),
        (ASYNC_FORKS, "4\nan AsyncPool must be used only in the process"),
        (
            NEW_CLIENT_FORKS,
            (
                "an AsyncPool cannot be used in a process that was forked while grpc.aio was in use; "
                "fork before the first call of any AsyncPool, or use the start method 'spawn'\n4\n"
            ),
        ),
        (EXITING_THREAD_FORKS, "4\n"),
    ],
    ids=["sync", "asyncio", "new-client", "just-closed"],
)
def test_a_client_in_a_forked_child_works_or_names_the_rule(servers, forks, expected):
    servers.write_connection_file()
    command = [sys.executable, "-c", PROGRAM + forks, str(servers.directory)]
    result = subprocess.run(command, capture_output=True, text=True, timeout=120, check=False)
    assert result.returncode == 0, result.stderr
    assert result.stdout.startswith(expected)


def test_a_signature_can_be_pickled_and_copied():
    signature = VersionedBytes(b"signature", "keys/signer/versions/1")
    for result in (pickle.loads(pickle.dumps(signature)), copy.deepcopy(signature)):  # noqa: S301
        assert result == signature
        assert result.key_name == signature.key_name


@pytest.mark.parametrize("error", [PoolClosed(), InvalidField("why", field="name")])
def test_an_error_can_be_pickled(error):
    result = pickle.loads(pickle.dumps(error))  # noqa: S301
    assert (type(result), str(result), vars(result)) == (type(error), str(error), vars(error))


def test_the_first_call_binds_a_client_to_its_loop(servers):
    pool = AsyncPool(servers.connection)
    assert asyncio.run(pool.random_bytes(4)) == bytes(4)
    with pytest.raises(RuntimeError, match="event loop of its first call"):
        asyncio.run(pool.random_bytes(4))
    asyncio.run(pool.close())


@pytest.fixture
def clock(monkeypatch):
    clock = SimpleNamespace(time=Mock(return_value=0))
    monkeypatch.setattr(token_cache, "real_clock", clock)
    return clock.time


def token_of(cache):
    if request := cache.pending():
        request.result(60)
        cache.require_token(request)
    return dict(cache.metadata())["authorization"].removeprefix("Bearer ")


def test_calls_use_the_old_token_during_a_single_early_renewal(clock):
    release = threading.Event()

    def tokens():
        yield AccessToken("old", 3600)
        assert release.wait(60)
        yield AccessToken("new", 7200)

    credential = Mock(get_token=Mock(side_effect=tokens()))
    cache = TokenCache(credential, "scope")
    for clock.return_value in (0, 3299, 3300, 3301, 3302):
        assert token_of(cache) == "old"
    release.set()
    until(lambda: token_of(cache) == "new", 60, "the new token")
    assert credential.get_token.call_count == 2


def test_a_failed_renewal_fails_calls_only_after_the_expiry(clock):
    results = [AccessToken("old", 3600), OSError(), OSError("secret"), AccessToken("new", 7200)]
    cache = TokenCache(Mock(get_token=Mock(side_effect=results)), "scope")
    for clock.return_value in (0, 3300, 3301):
        assert token_of(cache) == "old"
        cache._request.result(60)
    clock.return_value = 3600
    for _ in range(3):
        with pytest.raises(Unauthenticated, match="OSError") as raised:
            token_of(cache)
        assert "secret" not in str(raised.value)
    clock.return_value = 3601
    assert token_of(cache) == "new"


def test_a_rejected_token_is_replaced_at_most_once_a_second(clock):
    results = [AccessToken("old", 3600), AccessToken("new", 3600)]
    cache = TokenCache(Mock(get_token=Mock(side_effect=results)), "scope")
    for clock.return_value, expected in ((0, "old"), (0.5, "old"), (1, "new")):
        assert token_of(cache) == expected
        cache.record_rejection()


def test_a_rejected_token_stays_in_use_while_the_credential_fails(clock):
    results = [AccessToken("old", 3600), OSError(), AccessToken("new", 3600)]
    cache = TokenCache(Mock(get_token=Mock(side_effect=results)), "scope")
    for clock.return_value, expected in ((0, "old"), (1, "old"), (2, "new")):
        assert token_of(cache) == expected
        cache.record_rejection()


@pytest.mark.needs("test")
def test_a_chain_of_credentials_keeps_its_principal_after_a_rejection(clock):
    from azure.identity import ChainedTokenCredential, CredentialUnavailableError

    def as_azure_cli(_, options):
        if options.get("claims"):
            raise CredentialUnavailableError("claims challenges are not supported")
        return AccessTokenInfo("developer", 3600)

    service = SimpleNamespace(get_token_info=lambda *_, **__: AccessTokenInfo("service", 3600))
    cache = TokenCache(ChainedTokenCredential(SimpleNamespace(get_token_info=as_azure_cli), service), "scope")
    for clock.return_value in range(30):
        assert token_of(cache) == "developer"
        cache.record_rejection()


@pytest.mark.parametrize("others", [{}, {"get_token": Mock()}])
def test_get_token_info_is_preferred_and_its_refresh_time_is_obeyed(clock, others):
    get_token_info = Mock(
        side_effect=[AccessTokenInfo("old", 3600, refresh_on=60), AccessTokenInfo("new", 7200)]
    )
    cache = TokenCache(SimpleNamespace(get_token_info=get_token_info, **others), "scope")
    for clock.return_value, requests in ((0, 1), (59, 1), (60, 2)):
        cache.metadata()
        cache.join()
        assert get_token_info.call_count == requests
    assert token_of(cache) == "new"
    cache.close()
    clock.return_value = 7200
    with pytest.raises(PoolClosed):
        token_of(cache)
    assert get_token_info.call_count == 2


@pytest.fixture
def connection(servers):
    entries = [dataclasses.replace(one, token_endpoint=one.endpoint) for one in servers.connection.partitions]
    return dataclasses.replace(servers.connection, partitions=tuple(entries))


@pytest.mark.parametrize("partition", [None, 0])
def test_a_blocked_credential_blocks_neither_the_loop_nor_the_timeout(
    servers, connection, open_client, partition
):
    credential = Mock(get_token=lambda _: servers.partitions[0].release.wait(60))
    call = open_client(connection, credential=credential, timeout_seconds=0.05, partition=partition)
    with pytest.raises(Unauthenticated, match="within the timeout"):
        call("random_bytes", 4)
    servers.partitions[0].release.set()


@pytest.mark.parametrize("is_asynchronous", [True, False])
def test_closing_ends_the_use_of_the_credential_and_the_calls_that_wait_for_it(connection, is_asynchronous):
    entered = threading.Event()
    call_ended = threading.Event()
    left = threading.Event()

    def get_token(_):
        entered.set()
        assert call_ended.wait(60)
        left.set()

    async def await_token(_):
        entered.set()
        try:
            await asyncio.Event().wait()
        finally:
            left.set()

    async def run():
        credential = SimpleNamespace(get_token=await_token if is_asynchronous else get_token)
        async with AsyncPool(connection, credential=credential, timeout_seconds=600) as pool:
            call = asyncio.create_task(pool.random_bytes(4))
            call.add_done_callback(lambda _: call_ended.set())
            assert await asyncio.to_thread(entered.wait, 60)
        assert left.is_set()
        with pytest.raises(PoolClosed):
            await call

    asyncio.run(run())


@pytest.mark.parametrize(
    ("options", "message"),
    [
        ({"credential": Mock(), "token": "t"}, "not both"),
        ({"credential": "t"}, "get_token"),
        ({"credential": AsyncMock()}, "AsyncPool"),
    ],
)
def test_an_unusable_credential_is_rejected_at_once(connection, options, message):
    with pytest.raises(TypeError, match=message):
        Pool(connection, **options)
