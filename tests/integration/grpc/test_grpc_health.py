"""Health Watch and List on the client listeners, and what a drain tells standard clients."""

from __future__ import annotations

import json
import threading
import time
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack
from pathlib import Path
from types import SimpleNamespace

import grpc
import pytest
from grpc_health.v1 import health_pb2, health_pb2_grpc

from hsm_pool import limits
from hsm_pool.client.transport.channels import credentials
from hsm_pool.errors import InvalidField, KeyNotUsable
from hsm_pool.partition.services.pipeline import call as call_module
from hsm_pool.partition.services.pipeline.load_shedding import THREADS
from mhsm.keys.v1 import keys_pb2, keys_pb2_grpc
from tests.support.fabric_access import in_process_fabric
from tests.support.rest_client import token_of
from tests.support.running_pool import until
from tests.support.stock_grpc import (
    FOUR_BYTES,
    OWN_CONNECTION,
    RANDOM,
    SECONDS,
    partition_channel,
    published_channel,
    reason,
)

pytestmark = pytest.mark.slow

STATUS = "/mhsm.pool.v1.PoolService/GetPartitionStatus"
SERVING, NOT_SERVING = health_pb2.HealthCheckResponse.SERVING, health_pb2.HealthCheckResponse.NOT_SERVING


@pytest.fixture(scope="module", autouse=True)
def _long_send_timeout():
    """Prevent the partitions from cancelling a Watch stream when the test process stalls during a send."""
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(limits, "HEALTH_SEND_SECONDS_MAX", SECONDS)
        yield


def watch(channel, **options):
    return health_pb2_grpc.HealthStub(channel).Watch(
        health_pb2.HealthCheckRequest(), timeout=SECONDS, **options
    )


def await_status(stream, wanted):
    """Read up to a status; a lease can lapse for a moment on a busy machine."""
    while next(stream).status != wanted:
        pass


def server_tls(pool):
    return grpc.ssl_channel_credentials(Path(pool.connection.client_ca_file).read_bytes())


@pytest.fixture
def fabric(api_pool):
    fabric = in_process_fabric(api_pool)
    yield fabric
    for index in range(3):
        fabric.resume(index)
    fabric.close()
    api_pool.await_states(["SERVING"] * 3)


def test_more_watchers_than_threads_are_all_notified_and_calls_still_work(api_pool, fabric):
    watchers = api_pool.servers[1]._grpc.health_watchers
    with ExitStack() as stack:
        channels = [stack.enter_context(partition_channel(api_pool, 1)) for _ in range(1 + THREADS // 100)]
        streams = []
        for number in range(THREADS + 1):
            streams.append(watch(channels[number % len(channels)]))
            await_status(streams[-1], SERVING)
        assert channels[0].unary_unary(STATUS)(b"", timeout=SECONDS)
        fabric.drain_now(1)
        for stream in streams:
            await_status(stream, NOT_SERVING)
        listed = health_pb2_grpc.HealthStub(channels[0]).List(health_pb2.HealthListRequest(), timeout=SECONDS)
        assert {name: entry.status for name, entry in listed.statuses.items()} == {"": NOT_SERVING}
        fabric.resume(1)
        for stream in streams:
            await_status(stream, SERVING)
    until(lambda: not len(watchers), SECONDS, "the release of all watchers")


def test_a_draining_partition_reports_not_serving_first_and_keeps_its_guarantees(
    api_pool, fabric, monkeypatch
):
    """During the grace period it serves, honors a disable (G2), and counts as out of service (G5)."""
    watchers = api_pool.servers[1]._grpc.health_watchers
    replica = api_pool.servers[1].partition.serving().replica
    grace = threading.Event()  # the grace period lasts until it is set
    stopping = SimpleNamespace(is_set=watchers._stopping.is_set, wait=lambda _: grace.wait(SECONDS))
    monkeypatch.setattr(watchers, "_stopping", stopping)
    with (
        api_pool.client(partition=0) as other,
        api_pool.client(partition=1) as draining,
        partition_channel(api_pool, 1) as channel,
        ThreadPoolExecutor(1) as background,
    ):
        other.create_key("grace", key_type="EC", curve="P-256")
        stream = watch(channel)
        await_status(stream, SERVING)
        drain = background.submit(fabric.drain_now, 1)
        try:
            until(lambda: replica.lease.leaving, SECONDS, "the drain's commit")
            await_status(stream, NOT_SERVING)
            assert len(draining.sign("keys/grace", "ES256", bytes(32))) == 64
            other.update_key("keys/grace", key_attributes=keys_pb2.KeyAttributes(enabled=False))
            with pytest.raises(KeyNotUsable):
                draining.sign("keys/grace", "ES256", bytes(32))
            assert fabric.drain(2) == "FAILED_PRECONDITION"
            assert not api_pool.servers[2].partition.serving().replica.lease.leaving
        finally:
            grace.set()
        drain.result()
        assert reason(channel.unary_unary(RANDOM).future(FOUR_BYTES, timeout=SECONDS)) == "PARTITION_DRAINED"


def test_errors_are_trailers_only_so_that_grpc_retries_them(api_pool, fabric):
    """With retries and without health checks, every third attempt reaches the drained partition."""
    fabric.drain_now(0)
    published = api_pool.connection.grpc
    config = {k: v for k, v in published["service_config"].items() if k != "healthCheckConfig"}
    options = [*published["channel_options"].items(), ("grpc.service_config", json.dumps(config))]
    tls = credentials(api_pool.connection, "application")
    with grpc.secure_channel(published["target"], tls, options) as channel:
        reasons = {reason(channel.unary_unary(RANDOM).future(FOUR_BYTES, timeout=SECONDS)) for _ in range(9)}
    assert reasons == {"OK"}


def test_a_create_without_a_request_id_is_rejected_so_no_retry_can_repeat_it(api_pool):
    request = keys_pb2.CreateKeyRequest(key_id="no-id", key_type="KEY_TYPE_EC", curve="CURVE_P256")
    with published_channel(api_pool) as channel:
        call = keys_pb2_grpc.KeyServiceStub(channel).CreateKey.future(request, timeout=SECONDS)
        assert reason(call) == InvalidField.reason
    assert "request_id" in call.details()


@pytest.mark.parametrize("token_on", ["channel", "call"])
def test_the_published_settings_work_with_a_token(api_pool, token_on):
    token = grpc.access_token_call_credentials(token_of(api_pool, "application")["access_token"])
    tls, of_call = server_tls(api_pool), token
    if token_on == "channel":
        tls, of_call = grpc.composite_channel_credentials(tls, token), None
    with published_channel(api_pool, tls) as channel:
        assert channel.unary_unary(STATUS)(b"", timeout=SECONDS, credentials=of_call, wait_for_ready=True)


def test_a_watcher_whose_token_has_expired_learns_nothing_more(api_pool, fabric, monkeypatch):
    token = grpc.access_token_call_credentials(token_of(api_pool, "application")["access_token"])
    endpoint = api_pool.connection.partitions[1].token_endpoint
    with grpc.secure_channel(endpoint, server_tls(api_pool), OWN_CONNECTION) as channel:
        assert reason(watch(channel, metadata=[("authorization", "Bearer forged")])) == "UNAUTHENTICATED"
        health = health_pb2_grpc.HealthStub(channel)
        request = health_pb2.HealthListRequest()
        until(
            lambda: reason(health.List.future(request, timeout=SECONDS, credentials=token)) == "OK",
            SECONDS,
            "the issuer's keys",
        )
        stream = watch(channel, credentials=token)
        await_status(stream, SERVING)
        monkeypatch.setattr(call_module, "time", SimpleNamespace(time=lambda: time.time() + 366 * 86_400))
        fabric.drain_now(1)
        with pytest.raises(grpc.RpcError):
            next(stream)
        assert reason(stream) == "UNAUTHENTICATED"


def test_the_controller_may_neither_watch_nor_list(fabric):
    listing = health_pb2_grpc.HealthStub(fabric.channels[0]).List.future(health_pb2.HealthListRequest())
    assert watch(fabric.channels[0]).code() is listing.code() is grpc.StatusCode.PERMISSION_DENIED


def test_a_lost_lease_and_a_quarantine_are_reported_and_a_stop_ends_the_stream(
    make_api_pool, officers, monkeypatch
):
    pool = make_api_pool()
    pool.activate(officers, 2)
    partition = pool.servers[2].partition
    with partition_channel(pool, 2) as channel:
        stream = watch(channel)
        await_status(stream, SERVING)
        with monkeypatch.context() as patch:
            patch.setattr(partition.serving().replica.lease, "remaining", lambda: 0.0)
            await_status(stream, NOT_SERVING)
        await_status(stream, SERVING)
        partition.quarantine("by a test")
        await_status(stream, NOT_SERVING)
        pool.down()
        assert reason(stream) == "PARTITION_STARTING"
