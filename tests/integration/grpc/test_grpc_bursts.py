"""G8: each call of a burst succeeds, or gets a typed error that a standard retry policy understands."""

from __future__ import annotations

import json
import threading
from collections import Counter
from concurrent.futures import Future
from contextlib import ExitStack, contextmanager
from types import SimpleNamespace

import grpc
import pytest
from google.rpc import error_details_pb2
from grpc_status import rpc_status

from hsm_pool import limits
from hsm_pool.errors import Overloaded, PartitionDrained, StoreFull
from hsm_pool.node.provisioning.grpc_settings import grpc_settings
from hsm_pool.partition.api.grpc.backlog import Backlog
from hsm_pool.partition.api.grpc.errors import final_status
from hsm_pool.partition.api.grpc.server import _CLIENT_OPTIONS
from hsm_pool.partition.services.pipeline.pipeline import RequestPipeline
from tests.support.running_pool import until
from tests.support.stock_grpc import FOUR_BYTES, OWN_CONNECTION, RANDOM, SECONDS, partition_channel, reason
from tests.support.thread_limit import no_new_threads

pytestmark = pytest.mark.slow


def check_retry_delay(call):
    info = error_details_pb2.RetryInfo()
    assert rpc_status.from_call(call).details[1].Unpack(info)
    pushback = int(dict(call.trailing_metadata())["grpc-retry-pushback-ms"])
    assert pushback == pytest.approx(info.retry_delay.ToMilliseconds(), abs=1)
    assert limits.RETRY_SECONDS_MIN <= pushback / 1000 <= limits.RETRY_SECONDS_MAX


@pytest.mark.parametrize("channels", [1, pytest.param(8, marks=pytest.mark.full)])
def test_a_thousand_calls_on_each_channel_succeed_or_are_overloaded(api_pool, channels):
    with ExitStack() as stack:
        opened = [stack.enter_context(partition_channel(api_pool, 0)) for _ in range(channels)]
        # Started before the connection is up, so that they all arrive together.
        calls = [
            channel.unary_unary(RANDOM).future(FOUR_BYTES, timeout=2 * SECONDS)
            for _ in range(1_000)
            for channel in opened
        ]
        reasons = Counter(map(reason, calls))
    # A starved machine can cost the partition its lease.
    assert reasons.keys() <= {"OK", "OVERLOADED", "NOT_FRESH"}, reasons
    assert reasons["OK"]
    for call in calls:
        if reason(call) == "OVERLOADED":
            check_retry_delay(call)


@contextmanager
def serving(handle, backlog, options=()):
    server = grpc.server(backlog, interceptors=[backlog], options=_CLIENT_OPTIONS)
    handlers = {"Call": grpc.unary_unary_rpc_method_handler(handle)}
    server.add_generic_rpc_handlers((grpc.method_handlers_generic_handler("test", handlers),))
    port = server.add_insecure_port("127.0.0.1:0")
    server.start()
    try:
        with grpc.insecure_channel(f"127.0.0.1:{port}", (*OWN_CONNECTION, *options)) as channel:
            yield channel.unary_unary("/test/Call")
    finally:
        server.stop(None).wait()


@pytest.mark.full
def test_calls_that_wait_more_than_30_seconds_for_the_listener_are_not_cancelled():
    release = threading.Event()

    class StalledBacklog(Backlog):
        def intercept_service(self, *arguments):
            release.wait(SECONDS)
            return super().intercept_service(*arguments)

    with serving(lambda *_: b"", StalledBacklog(1, 8)) as method:
        calls = [method.future(b"", timeout=SECONDS) for _ in range(5)]
        assert method.future(b"", timeout=32).code() is grpc.StatusCode.DEADLINE_EXCEEDED
        # gRPC removes old calls when another one arrives.
        assert method.future(b"", timeout=1).code() is grpc.StatusCode.DEADLINE_EXCEEDED
        release.set()
        assert Counter(map(reason, calls)) == {"OK": 5}


def submit(backlog, function):
    future = Future()
    backlog.submit(lambda: future.set_result(function()))
    return future


def test_a_listener_reuses_the_thread_that_became_idle_last():
    backlog, releases = Backlog(2, 8), [threading.Event(), threading.Event()]
    calls = [
        submit(backlog, lambda event=event: event.wait(SECONDS) and threading.get_ident())
        for event in releases
    ]
    for count, event in enumerate(releases, 1):
        event.set()
        until(lambda count=count: len(backlog._idle) == count, SECONDS, "an idle thread")
    assert submit(backlog, threading.get_ident).result(SECONDS) == calls[1].result() != calls[0].result()


def test_a_call_whose_thread_cannot_start_is_overloaded():
    release = threading.Event()
    backlog = Backlog(4, 8)
    with serving(lambda *_: release.wait(SECONDS) and b"", backlog) as method, no_new_threads("call"):
        first = method.future(b"", timeout=SECONDS)
        until(lambda: backlog.unfinished, SECONDS, "the first call")
        second = method.future(b"", timeout=SECONDS)
        assert reason(second) == "OVERLOADED"
        check_retry_delay(second)
        release.set()
        assert reason(first) == "OK"
        until(lambda: reason(method.future(b"", timeout=SECONDS)) == "OK", SECONDS, "a free thread")


@pytest.mark.parametrize(
    ("method", "is_short"), [(RANDOM, True), ("/mhsm.keys.v1.KeyService/ListKeys", False)]
)
def test_only_short_methods_run_in_the_lane(method, is_short):
    backlog = Backlog(2, 8)
    backlog.intercept_service(lambda _: None, SimpleNamespace(method=method))
    assert submit(backlog, backlog.lane.has_current_thread).result(SECONDS) is is_short
    backlog.shutdown()


def test_a_partition_runs_a_short_call_in_the_lane(api_pool, monkeypatch):
    methods, run_inline = [], RequestPipeline._run_inline

    def recorded(pipeline, call, *arguments, **named):
        methods.append(call.rule.method)
        return run_inline(pipeline, call, *arguments, **named)

    monkeypatch.setattr(RequestPipeline, "_run_inline", recorded)
    with partition_channel(api_pool, 0) as channel:
        channel.unary_unary(RANDOM)(FOUR_BYTES, timeout=SECONDS)
    assert RANDOM in methods


def test_a_thread_survives_a_call_that_raises():
    backlog = Backlog(1, 8)
    backlog.submit(int, "x")
    assert submit(backlog, lambda: "next").result(SECONDS) == "next"


def test_calls_beyond_the_bound_of_a_listener_are_overloaded_while_all_threads_are_busy():
    release, ended = threading.Event(), threading.Semaphore(0)
    with serving(lambda *_: release.wait(SECONDS) and b"", Backlog(1, 3)) as method:
        calls = [method.future(b"", timeout=SECONDS) for _ in range(10)]
        for call in calls:
            call.add_done_callback(lambda _: ended.release())
        assert all(ended.acquire(timeout=SECONDS) for _ in range(7))
        release.set()
        assert Counter(map(reason, calls)) == {"OK": 3, "OVERLOADED": 7}
        check_retry_delay(next(call for call in calls if reason(call) != "OK"))
        until(lambda: reason(method.future(b"", timeout=SECONDS)) == "OK", SECONDS, "a free place")


@pytest.mark.parametrize(
    ("error", "attempts"),
    [(Overloaded("busy").retry_after(0.02), 2), (PartitionDrained("drained"), 2), (StoreFull("full"), 1)],
)
def test_the_published_policy_retries_only_transient_errors(error, attempts):
    seen = []

    def fail_once(_, context):
        seen.append(context)
        if len(seen) == 1:
            context.abort_with_status(final_status(error))
        return b""

    config = {"methodConfig": grpc_settings([{"endpoint": "127.0.0.1:1"}])["service_config"]["methodConfig"]}
    with serving(fail_once, Backlog(1, 8), [("grpc.service_config", json.dumps(config))]) as method:
        assert reason(method.future(b"", timeout=SECONDS)) == ("OK" if attempts > 1 else error.reason)
    assert len(seen) == attempts
