"""G5, G7: the fabric plane's interceptor and guard, through a real listener."""

from __future__ import annotations

import json
from collections import Counter
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from typing import Any

import grpc
import pytest
from grpc_health.v1 import health_pb2, health_pb2_grpc
from prometheus_client import CollectorRegistry

from hsm_pool import errors, limits
from hsm_pool.partition.api.grpc.enclave_guard import CallRateLimiter, EnclaveGuard
from hsm_pool.partition.api.grpc.interceptor import PipelineInterceptor
from hsm_pool.partition.api.grpc.requests import RequestReader
from hsm_pool.partition.api.grpc.responses import UnreadResponses
from hsm_pool.partition.audit import query
from hsm_pool.partition.audit.log import AuditLog
from hsm_pool.partition.observability.calls import CallObserver
from hsm_pool.partition.observability.metrics import CallMetrics
from hsm_pool.partition.services.pipeline.authorization import Caller
from hsm_pool.partition.services.pipeline.operations import Kind
from mhsm.enclave.v1 import enclave_pb2, enclave_pb2_grpc
from tests.support.pipelines import pipeline_without_roles

CONTROLLER = Caller("spiffe://pool/fabric", Kind.FABRIC)
FLOOD = 50


class Obedient(enclave_pb2_grpc.EnclaveServiceServicer, health_pb2_grpc.HealthServicer):
    """Responds to every call that the interceptor allows."""

    def __init__(self) -> None:
        self.respond: Callable[[], enclave_pb2.GetStatusResponse] = enclave_pb2.GetStatusResponse

    def GetStatus(self, request: Any, context: Any) -> enclave_pb2.GetStatusResponse:  # noqa: ARG002, N802
        return self.respond()

    def Drain(self, request: Any, context: Any) -> enclave_pb2.DrainResponse:  # noqa: ARG002, N802
        return enclave_pb2.DrainResponse()


class Plane:
    """A fabric plane with a manual clock and an audit log."""

    def __init__(self, directory: Path) -> None:
        self.now = 100.0
        self.log = AuditLog(directory, "spiffe://pool/partition/0", 0)
        self._directory = directory
        self.reader, self.responses = RequestReader(1, 1), UnreadResponses()
        self.frequency = CallRateLimiter(0, self.log, lambda: self.now)
        interceptor = PipelineInterceptor(
            pipeline_without_roles(self.log),
            lambda _: CONTROLLER,
            CallObserver(CallMetrics(CollectorRegistry()), None),
            self.reader,
            self.responses,
            rate_limit=self.frequency.take,
            bare_errors=True,
        )
        self.server = grpc.server(ThreadPoolExecutor(1), interceptors=[interceptor, EnclaveGuard()])
        self.service = Obedient()
        enclave_pb2_grpc.add_EnclaveServiceServicer_to_server(self.service, self.server)
        health_pb2_grpc.add_HealthServicer_to_server(self.service, self.server)
        port = self.server.add_insecure_port("127.0.0.1:0")
        self.server.start()
        self.channel = grpc.insecure_channel(f"127.0.0.1:{port}")
        self.stub = enclave_pb2_grpc.EnclaveServiceStub(self.channel)

    def drains(self, calls: int) -> Counter[str]:
        """Send Drain commands and count the status codes."""
        request = enclave_pb2.DrainRequest(counter=1, expires_ms=1)
        return Counter(_code(lambda: self.stub.Drain(request, timeout=20)) for _ in range(calls))

    def status(self) -> str:
        return _code(lambda: self.stub.GetStatus(enclave_pb2.GetStatusRequest(), timeout=20))

    def watch(self) -> str:
        """Call a streaming method that no caller is allowed to use."""
        watch = health_pb2_grpc.HealthStub(self.channel).Watch
        return _code(lambda: list(watch(health_pb2.HealthCheckRequest(), timeout=20)))

    def records(self) -> list[dict[str, Any]]:
        found = [json.loads(line) for _, line in query.records_from(self._directory, 0)]
        return [entry for entry in found if entry["operationName"] != "AuditLogCreate"]


def _code(call: Any) -> str:
    try:
        call()
    except grpc.RpcError as error:
        return str(error.code().name)
    return "OK"


@pytest.fixture
def plane(tmp_path: Path) -> Iterator[Plane]:
    plane = Plane(tmp_path)
    yield plane
    plane.channel.close()
    plane.server.stop(None).wait()
    plane.reader.close()
    plane.log.close()


def test_rate_limited_calls_are_audited_once_a_second_with_a_count(plane: Plane) -> None:
    """Otherwise a flood of rejected calls would push all earlier records out of the audit log."""
    burst = limits.ENCLAVE_CALLS_BURST
    assert plane.drains(burst + FLOOD) == {"OK": burst, "RESOURCE_EXHAUSTED": FLOOD}
    refused = [entry for entry in plane.records() if entry["operationName"] == "FrequentCalls"]
    assert len(plane.records()) == burst + len(refused), "every accepted call is audited"
    assert [entry["properties"]["items"] for entry in refused] == [1]
    plane.now += 1.0
    assert plane.status() == "OK", "whatever call comes next brings the rest"
    first, rest = (entry for entry in plane.records() if entry["operationName"] == "FrequentCalls")
    assert rest["properties"]["items"] == FLOOD - 1
    assert (rest["identity"], rest["resultType"]) == (CONTROLLER.uri, "Failed")
    assert (rest["resultSignature"], rest["resultDescription"]) == ("RESOURCE_EXHAUSTED", "OVERLOADED")
    assert first["correlationId"] != rest["correlationId"]


def test_pending_rate_limited_calls_are_audited_at_shutdown(plane: Plane) -> None:
    """G7: the controller itself can stop the partition with a command right after the flood."""
    burst = limits.ENCLAVE_CALLS_BURST
    assert plane.drains(burst + FLOOD) == {"OK": burst, "RESOURCE_EXHAUSTED": FLOOD}
    plane.frequency.close()
    refused = [entry for entry in plane.records() if entry["operationName"] == "FrequentCalls"]
    assert sum(entry["properties"]["items"] for entry in refused) == FLOOD


def test_unauthorized_calls_are_rate_limited_like_commands(plane: Plane) -> None:
    """Every access denial is audited, so the rate limit must apply before authorization."""
    burst = limits.ENCLAVE_CALLS_BURST
    codes = Counter(plane.watch() for _ in range(burst + FLOOD))
    assert codes == {"PERMISSION_DENIED": burst, "RESOURCE_EXHAUSTED": FLOOD}
    assert len(plane.records()) == burst + 1


def test_commands_and_status_calls_have_separate_rate_limits(plane: Plane) -> None:
    """G5: a flood of commands does not make the partition look dead, and status polls block no commands."""
    plane.drains(limits.ENCLAVE_CALLS_BURST + 1)
    codes = Counter(plane.status() for _ in range(limits.ENCLAVE_CALLS_BURST + FLOOD))
    assert codes == {"OK": limits.ENCLAVE_CALLS_BURST, "RESOURCE_EXHAUSTED": FLOOD}
    plane.now += 1.0
    per_second = limits.ENCLAVE_CALLS_PER_SECOND
    assert plane.drains(per_second + 1) == {"OK": per_second, "RESOURCE_EXHAUSTED": 1}


@pytest.mark.parametrize(
    "reply",
    [
        enclave_pb2.GetStatusResponse(serving_count=4),
        enclave_pb2.GetStatusResponse(incarnation=2**32),
        enclave_pb2.GetStatusResponse(state=8),  # type: ignore[arg-type]
        enclave_pb2.GetStatusResponse.FromString(b"\xfa\x01\x05bytes"),
    ],
    ids=lambda reply: repr(reply)[:40],
)
def test_response_outside_the_contract_is_not_sent(
    plane: Plane, reply: enclave_pb2.GetStatusResponse
) -> None:
    """G3, G5: a bug in a service cannot give the controller more than the contract allows."""
    assert plane.status() == "OK"
    plane.service.respond = lambda: reply
    assert plane.status() == "INTERNAL"


@pytest.mark.parametrize(
    "error_type",
    [
        errors.CommandStale,
        errors.FloorOfTwo,
        errors.InvalidField,
        errors.NotFresh,
        errors.Overloaded,
        errors.PartitionStarting,
        errors.PermissionDenied,
    ],
)
def test_errors_carry_only_a_status_code(plane: Plane, error_type: type[errors.MHSMError]) -> None:
    """G5: no message, reason or details, even for codes for which gRPC has a default message."""

    def refuse() -> enclave_pb2.GetStatusResponse:
        error = error_type("a text that names a key")
        raise error

    plane.service.respond = refuse
    with pytest.raises(grpc.RpcError) as caught:
        plane.stub.GetStatus(enclave_pb2.GetStatusRequest(), timeout=20)
    assert caught.value.code().name == error_type.code
    assert not caught.value.details()
    assert not caught.value.trailing_metadata()
