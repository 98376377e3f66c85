"""G7: every call leaves one audit record, whatever its outcome. The few exceptions are listed here.

The interceptor, the pipeline and the log are real. The handlers are stubs that accept any request.
"""

from __future__ import annotations

import json
from collections import Counter
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from types import SimpleNamespace
from typing import Any

import grpc
import pytest
from google.protobuf.empty_pb2 import Empty

from hsm_pool.errors import CommitUnknown, KeyNotFound
from hsm_pool.partition.api.grpc.interceptor import PipelineInterceptor
from hsm_pool.partition.api.grpc.requests import RequestReader
from hsm_pool.partition.api.grpc.responses import UnreadResponses
from hsm_pool.partition.audit.log import AuditLog
from hsm_pool.partition.audit.reader import LogReader
from hsm_pool.partition.observability.calls import CallObserver
from hsm_pool.partition.services.pipeline.authorization import Caller
from hsm_pool.partition.services.pipeline.operations import Kind, audit_name
from tests.support.operation_tables import PERMISSIONS, REFLECTION
from tests.support.pipelines import pipeline_without_roles

pytestmark = pytest.mark.slow

STREAMS = {*REFLECTION, "/mhsm.crypto.v1.CryptoService/StreamOperations"}
NOT_AUDITED = {
    "/grpc.health.v1.Health/Check",
    "/grpc.health.v1.Health/List",
    "/grpc.health.v1.Health/Watch",
    "/mhsm.pool.v1.PoolService/GetPartitionStatus",
    "/mhsm.audit.v1.AuditService/GetCheckpoint",
    "/mhsm.enclave.v1.EnclaveService/GetStatus",
    "/mhsm.node.v1.NodeService/GetAdmission",
    "/mhsm.peer.v1.PeerService/BeginHeal",
    "/mhsm.peer.v1.PeerService/Cosign",
    "/mhsm.peer.v1.PeerService/GetFindings",
    "/mhsm.peer.v1.PeerService/ForgetFindings",
    "/mhsm.peer.v1.PeerService/SetTransition",
    "/mhsm.peer.v1.PeerService/CheckVersions",
    "/mhsm.peer.v1.PeerService/WatchReceipts",
    "/mhsm.compat.v1.CompatService/ListFindings",
    "/mhsm.region.v1.RegionService/GetRegionStatus",
    "/mhsm.region.v1.RegionService/ExchangeChanges",
    "/mhsm.region.v1.RegionService/OfferHandover",
    "/mhsm.region.v1.RegionService/RequestHandover",
}
"""The exceptions in audit-format.md: health checks, status polls, and reading or cosigning checkpoints.

Adding a method here removes its calls from the audit log.
"""

URIS = {
    Kind.CLIENT: "spiffe://pool/client/one",
    Kind.PARTITION: "spiffe://pool/partition/1",
    Kind.FABRIC: "spiffe://pool/fabric",
    Kind.NODE_AGENT: "spiffe://pool/node/1",
}
OUTCOMES: dict[bytes, Callable[[], Exception]] = {
    b"refused": lambda: KeyNotFound("no such key"),
    b"unknown": lambda: CommitUnknown("sent, and not known"),
    b"internal": lambda: ValueError("of ours"),
}
METHODS = sorted(PERMISSIONS)


def _respond(request: bytes, _: Any) -> Empty:
    make_error = OUTCOMES.get(request)
    if make_error is not None:
        raise make_error()
    return Empty()


def _respond_to_stream(requests: Iterator[bytes], context: Any) -> Iterator[Empty]:
    for request in requests:
        yield _respond(request, context)


def _identify(context: grpc.ServicerContext) -> Caller:
    uri = str(dict(context.invocation_metadata())["caller"])
    (kind,) = (kind for kind in Kind if URIS[kind] == uri)
    return Caller(uri, kind, principals=("client/one",) if kind is Kind.CLIENT else ())


class Calls:
    """Calls methods through an interceptor and reads the resulting audit records."""

    def __init__(self, channel: grpc.Channel, directory: Path) -> None:
        self._channel = channel
        self._directory = directory
        self._seen = 0
        self._reader = LogReader(self._directory)

    def call(self, method: str, kind: Kind, *requests: bytes) -> str:
        """Call a method and return the status code. A unary method gets only the first request."""
        who, sent = (("caller", URIS[kind]),), requests or (b"good",)
        try:
            if method in STREAMS:
                list(self._channel.stream_stream(method)(iter(sent), timeout=30, metadata=who))
            else:
                self._channel.unary_unary(method)(sent[0], timeout=30, metadata=who)
        except grpc.RpcError as error:
            name: str = error.code().name
            return name
        return "OK"

    def records(self) -> list[tuple[str, str, str]]:
        """Return the name, caller and status of each new record, excluding the log's own records."""
        new = [json.loads(line) for _, line in self._reader.records(self._seen)]
        self._seen += len(new)
        fields = ("operationName", "identity", "resultSignature")
        return [
            (entry[fields[0]], entry[fields[1]], entry[fields[2]])
            for entry in new
            if entry["operationName"] != "AuditLogCreate"
        ]


@pytest.fixture(scope="module")
def calls(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Calls]:
    directory = tmp_path_factory.mktemp("audit")
    log = AuditLog(directory, "spiffe://pool/partition/0", 0)
    reader, responses = RequestReader(8, 8), UnreadResponses()
    durations: Any = SimpleNamespace(observe=lambda *_: None)
    observer = CallObserver(durations, None)
    interceptor = PipelineInterceptor(pipeline_without_roles(log), _identify, observer, reader, responses)
    server = grpc.server(ThreadPoolExecutor(2), interceptors=[interceptor])
    for method in METHODS:
        _, service, name = method.split("/")
        one = grpc.unary_unary_rpc_method_handler(_respond, bytes, Empty.SerializeToString)
        handler = (
            grpc.stream_stream_rpc_method_handler(_respond_to_stream, bytes, Empty.SerializeToString)
            if method in STREAMS
            else one
        )
        server.add_generic_rpc_handlers((grpc.method_handlers_generic_handler(service, {name: handler}),))
    port = server.add_insecure_port("127.0.0.1:0")
    server.start()
    with grpc.insecure_channel(f"127.0.0.1:{port}") as channel:
        yield Calls(channel, directory)
    server.stop(None).wait()
    reader.close()
    responses.close()
    log.close()


@pytest.mark.parametrize("method", METHODS)
def test_each_call_leaves_one_record_with_its_operation_name(calls: Calls, method: str) -> None:
    """Covers success, rejection, unknown outcome, internal error and each unauthorized kind of caller."""
    name, audited = audit_name(method), method not in NOT_AUDITED
    calls.records()
    for kind in Kind:
        if kind not in PERMISSIONS[method]:
            assert calls.call(method, kind) == "PERMISSION_DENIED"
            assert calls.records() == [(name, URIS[kind], "PERMISSION_DENIED")], "polling calls too"
            continue
        assert calls.call(method, kind) == "OK"
        assert calls.records() == [(name, URIS[kind], "OK")] * audited
        for request, make_error in OUTCOMES.items():
            status = calls.call(method, kind, request)
            assert status == getattr(make_error(), "code", "INTERNAL")
            assert calls.records() == [(name, URIS[kind], status)] * audited


@pytest.mark.parametrize("method", sorted(STREAMS))
def test_a_stream_leaves_one_record_a_message(calls: Calls, method: str) -> None:
    name, who = audit_name(method), URIS[Kind.CLIENT]
    calls.records()
    assert calls.call(method, Kind.CLIENT, b"one", b"two", b"three") == "OK"
    assert calls.records() == [(name, who, "OK")] * 3
    assert calls.call(method, Kind.CLIENT, b"one", b"refused", b"never read") == "NOT_FOUND"
    assert calls.records() == [(name, who, "OK"), (name, who, "NOT_FOUND")]


def test_operation_names_identify_their_method() -> None:
    """No two methods share a name, except the two halves of a healing and the versions of reflection."""
    names = Counter(audit_name(method) for method in METHODS if method not in NOT_AUDITED)
    assert {name for name, count in names.items() if count > 1} == {"Heal", "ServerReflectionInfo"}
