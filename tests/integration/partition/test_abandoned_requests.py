"""A request whose caller has gone frees its slot and has no effect, over gRPC and REST."""

from __future__ import annotations

import http.client
import json
import math
import ssl
import uuid
from contextlib import ExitStack, closing, contextmanager

import pytest

from hsm_pool import limits
from hsm_pool.client import calls, stubs
from hsm_pool.client.tokens import development_token
from hsm_pool.data_directory import development_client
from hsm_pool.errors import KeyNotFound
from hsm_pool.partition.deadline import Deadline
from hsm_pool.partition.services.pipeline.operations import Load
from tests.support.running_pool import until


@pytest.fixture(scope="module")
def pool(make_api_pool, officers):
    pool = make_api_pool(testing=True)
    pool.activate(officers, 2)
    return pool


@contextmanager
def over_grpc(pool, name):
    with pool.client() as client:
        request = calls.create_key(name, key_type="oct", size_bits=256).request
        rpc = client._stub(stubs.key_service, 0).CreateKey.future(request, timeout=3600)
        yield
        rpc.cancel()


@contextmanager
def over_rest(pool, name):
    rest = pool.connection.rest
    token = development_token(pool.connection, development_client.NAME)["access_token"]
    headers = {"Authorization": f"Bearer {token}", "Content-Type": "application/json"}
    context = ssl.create_default_context(cafile=rest.ca_file)
    with closing(http.client.HTTPSConnection(rest.url.removeprefix("https://"), context=context)) as client:
        client.request("POST", f"/keys/{name}/create?api-version=7.5", json.dumps({"kty": "EC-HSM"}), headers)
        yield


@pytest.mark.parametrize("create_key", [over_grpc, over_rest])
def test_a_request_that_a_fault_delays_is_dropped(pool, create_key):
    name = uuid.uuid4().hex
    queues = pool.servers[0].services.queues
    with pool.client("administrator") as administrator:
        administrator.clear_faults()
        administrator.add_fault(latency="60s", name=name, count=1)
        with create_key(pool, name):
            until(lambda: administrator.list_faults()[0].injected, 30, "the delay")
            assert queues.counts(Load.MUTATION)[0]
    until(lambda: not queues.counts(Load.MUTATION)[0], 30, "the free slot")
    with pool.client() as client, pytest.raises(KeyNotFound):
        client.get_key(f"keys/{name}")


@pytest.mark.parametrize("create_key", [over_grpc, over_rest])
def test_a_queued_request_leaves_the_queue(pool, create_key, monkeypatch):
    monkeypatch.setattr(limits, "QUEUE_SECONDS_MAX", 3600)
    monkeypatch.setattr(limits, "MUTATION_SECONDS_MAX", 3600)
    queues = pool.servers[0].services.queues
    with ExitStack() as slots:
        for number in range(limits.MUTATIONS_RUNNING_MAX):
            slots.enter_context(queues.slot(f"other-{number}", Load.MUTATION, Deadline(math.inf)))
        with create_key(pool, "queued"):
            until(lambda: queues.counts(Load.MUTATION)[1], 30, "the queued request")
        until(lambda: not queues.counts(Load.MUTATION)[1], 30, "the empty queue")
    with pool.client() as client, pytest.raises(KeyNotFound):
        client.get_key("keys/queued")
