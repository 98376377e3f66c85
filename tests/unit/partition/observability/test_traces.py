"""G3, G8: spans reach a collector with the caller's trace context and no other caller data."""

from __future__ import annotations

import threading
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor

import grpc
import pytest
from opentelemetry.proto.collector.trace.v1 import trace_service_pb2_grpc
from prometheus_client import CollectorRegistry

from hsm_pool.common.settings import TraceSettings
from hsm_pool.partition.observability import traces
from hsm_pool.partition.observability.calls import HTTP, CallObserver
from hsm_pool.partition.observability.metrics import CallMetrics
from hsm_pool.partition.observability.traces import Tracing
from tests.unit.partition.observability.trace_collector import (
    NOT_SAMPLED,
    PARENT_ID,
    SAMPLED,
    TRACE_ID,
    Collector,
)

SIGN = "/mhsm.crypto.v1.CryptoService/Sign"


@pytest.fixture
def collector(monkeypatch: pytest.MonkeyPatch) -> Iterator[tuple[Collector, str]]:
    monkeypatch.setattr(traces, "_EXPORT_SECONDS", 60)  # allows late exports on a busy machine
    server = grpc.server(ThreadPoolExecutor(2))
    collector = Collector()
    trace_service_pb2_grpc.add_TraceServiceServicer_to_server(collector, server)
    port = server.add_insecure_port("127.0.0.1:0")
    server.start()
    yield collector, f"127.0.0.1:{port}"
    server.stop(0).wait()


def traced(endpoint: str, *calls: tuple[list[tuple[str, str | bytes]], str]) -> None:
    tracing = Tracing(TraceSettings(endpoint), "0" * 32, 1)
    for metadata, code in calls:
        tracing.end(tracing.begin(SIGN, metadata), code)
    tracing.close()


def test_a_span_continues_the_callers_trace(collector: tuple[Collector, str]) -> None:
    receiver, endpoint = collector
    secret = ("authorization", "Bearer canary-token")
    traced(endpoint, ([secret, ("traceparent", SAMPLED), ("baggage", "canary=1")], "OK"))
    (span,) = receiver.spans()
    assert (span.trace_id.hex(), span.parent_span_id.hex()) == (TRACE_ID, PARENT_ID)
    assert span.name == SIGN.removeprefix("/")
    attributes = {entry.key: entry.value.string_value for entry in span.attributes}
    assert attributes == {
        "rpc.system.name": "grpc",
        "rpc.method": SIGN.removeprefix("/"),
        "rpc.response.status_code": "OK",
    }
    assert not any(b"canary" in request.SerializeToString() for request in receiver.requests)


def test_a_caller_may_ask_for_no_trace(collector: tuple[Collector, str]) -> None:
    receiver, endpoint = collector
    traced(endpoint, ([("traceparent", NOT_SAMPLED)], "OK"), ([], "INTERNAL"))
    (span,) = receiver.spans()
    assert span.status.code == 2, "an internal error is an error of the span"


@pytest.mark.parametrize(
    "metadata",
    [
        [],
        [("traceparent", "")],
        [("traceparent", "x" * 10_000)],
        [("traceparent", SAMPLED + "-more")],
        [("traceparent", SAMPLED.upper())],
        [("traceparent", SAMPLED), ("traceparent", SAMPLED)],
        [("traceparent", f"00-{'0' * 32}-{PARENT_ID}-01")],
        [("traceparent", b"\xff")],
    ],
)
def test_invalid_trace_context_is_ignored(
    collector: tuple[Collector, str], metadata: list[tuple[str, str | bytes]]
) -> None:
    """G8: the call is served and begins a trace of its own."""
    receiver, endpoint = collector
    traced(endpoint, (metadata, "OK"))
    (span,) = receiver.spans()
    assert span.trace_id.hex() != TRACE_ID
    assert span.parent_span_id == b""


@pytest.mark.full
def test_missing_collector_causes_no_leak_and_no_hang_on_close() -> None:
    before = threading.active_count()
    tracing = Tracing(TraceSettings("127.0.0.1:1"), "0" * 32, 0)
    for _ in range(10_000):
        tracing.end(tracing.begin(SIGN, []), "OK")
    tracing.close()
    assert threading.active_count() <= before


def test_a_span_names_the_api_that_received_the_call(collector: tuple[Collector, str]) -> None:
    receiver, endpoint = collector
    tracing = Tracing(TraceSettings(endpoint), "0" * 32, 1)
    observer = CallObserver(CallMetrics(CollectorRegistry()), tracing)
    observer.end(observer.begin(SIGN, list, HTTP))
    tracing.close()
    (span,) = receiver.spans()
    assert {entry.key: entry.value.string_value for entry in span.attributes}["rpc.system.name"] == "http"
