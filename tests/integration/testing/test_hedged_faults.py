"""An injected denial reaches a caller whose client hedges."""

from __future__ import annotations

import asyncio
import inspect

import pytest

from hsm_pool.client import batch_calls, calls
from hsm_pool.client.aio import AsyncPool
from hsm_pool.client.pool import Pool
from hsm_pool.client.transport import hedging
from hsm_pool.errors import PermissionDenied, Unauthenticated
from hsm_pool.partition.services.testing import fault_injector
from tests.support.running_pool import until

pytestmark = pytest.mark.slow

AES = {"key_type": "oct", "size_bits": 256}
CALLS = {
    "KeyGet": lambda client: client.get_key("keys/target"),
    "KeyWrap": lambda client: client.wrap_key("keys/target", "A256KW", bytes(32)),
    "KeyCreate": lambda client: client.create_key("target", **AES),
}
ERRORS = {401: Unauthenticated, 403: PermissionDenied}


@pytest.fixture(scope="module")
def pool(make_api_pool, officers):
    testing_pool = make_api_pool(testing=True)
    testing_pool.activate(officers, 2)
    with testing_pool.client() as client:
        client.create_key("target", **AES)
    return testing_pool


@pytest.fixture
def administrator(pool, monkeypatch):
    """Hold back the first injected error until the client has given up on it, or another attempt has one."""
    error_of, delayed = fault_injector._error, []

    def late_error(fault, call):
        delayed.append(call)
        if delayed[0] is call:
            until(lambda: delayed[1:] or not call.deadline.is_caller_waiting(), 60, "a second attempt")
        return error_of(fault, call)

    monkeypatch.setattr(fault_injector, "_error", late_error)
    monkeypatch.setattr(hedging, "INITIAL_DELAY_SECONDS", 0.2)
    monkeypatch.setitem(calls.ATTEMPT_SECONDS, "mutation", 60.0)
    with pool.client("administrator") as client:
        yield client
        client.clear_faults()


async def outcome(send, client):
    result = send(client)
    return await result if inspect.isawaitable(result) else result


@pytest.mark.parametrize(("kind", "status"), [(Pool, 403), (AsyncPool, 401)])
@pytest.mark.parametrize("operation", CALLS)
def test_a_denial_whose_response_is_late_fails_exactly_one_call(pool, administrator, kind, status, operation):
    async def run():
        client = kind(pool.connection, timeout_seconds=60)
        try:
            with pytest.raises(ERRORS[status]):
                await outcome(CALLS[operation], client)
            await outcome(CALLS[operation], client)
        finally:
            await outcome(kind.close, client)

    administrator.add_fault(status=status, count=1, operations=operation)
    asyncio.run(run())
    assert [fault.injected for fault in administrator.list_faults()] == [1]


def test_a_denial_fails_exactly_one_write_of_a_retried_batch(pool, administrator, monkeypatch):
    administrator.add_fault(status=403, count=1, operations="KeyCreate")
    monkeypatch.setitem(calls.ATTEMPT_SECONDS, "mutation", 1.0)  # a batch is not hedged
    names = ("first", "second", "third")
    with pool.client() as client:
        with pytest.raises(PermissionDenied):
            list(batch_calls.write_all(client, [calls.create_key(name, **AES) for name in names]))
        assert sum(key.name.split("/")[1] in names for key in client.list_keys()) == 2


def test_a_denial_is_not_hidden_by_an_attempt_over_a_stream(pool, administrator, monkeypatch):
    monkeypatch.setattr(hedging, "DELAY_SECONDS_MIN", 0.2)
    with pool.client() as client:

        def has_all_streams():
            for _ in range(60):
                CALLS["KeyWrap"](client)
            return all(stream._exchange and stream._exchange._state.accepted for stream in client._streams)

        until(has_all_streams, 60, "a stream to each partition")
        administrator.add_fault(status=403, count=1, operations="KeyWrap")
        with pytest.raises(PermissionDenied):
            CALLS["KeyWrap"](client)
