"""The order of the pipeline's steps, and what each kind of request leaves in the audit log."""

from __future__ import annotations

import json
import math
from collections.abc import Iterator
from pathlib import Path
from typing import Any
from unittest.mock import Mock

import pytest

from hsm_pool.errors import (
    AuditUnavailable,
    CommitUnknown,
    InvalidField,
    MHSMError,
    Overloaded,
    PermissionDenied,
)
from hsm_pool.partition.audit import query
from hsm_pool.partition.audit.log import AuditLog
from hsm_pool.partition.deadline import Deadline, WouldBlock
from hsm_pool.partition.services.pipeline.authorization import Caller
from hsm_pool.partition.services.pipeline.call import Call
from hsm_pool.partition.services.pipeline.error_translation import to_typed_error
from hsm_pool.partition.services.pipeline.load_shedding import CallQueues
from hsm_pool.partition.services.pipeline.operations import Kind, Load
from hsm_pool.partition.services.pipeline.pipeline import IncomingRequest, RequestFailed, RequestPipeline

SIGN = "/mhsm.crypto.v1.CryptoService/Sign"
RANDOM = "/mhsm.crypto.v1.CryptoService/GetRandomBytes"
STREAM = "/mhsm.crypto.v1.CryptoService/StreamOperations"
CALLER = Caller("spiffe://pool/client/one", Kind.CLIENT, principals=("client/one",))
STEPS = ["log", "capacity", "queue", "read", "release", "slot", "capacity", "roles", "handler", "audit"]


def request(method: str = SIGN, *, inline: bool = False) -> IncomingRequest:
    return IncomingRequest(CALLER, method, "127.0.0.1", Deadline(math.inf, inline=inline))


class Probe:
    """A pipeline with a real log and real queues. Records each step, and fails those in ``errors``."""

    def __init__(self, directory: Path) -> None:
        self._directory = directory
        self.steps: list[str] = []
        self.is_in_lane = self.blocks = False
        self.errors: dict[str, Exception] = {}
        self.log = AuditLog(directory, "spiffe://pool/partition/0", 0)
        self.queues = CallQueues()
        self._trace(self.log, "check", "log")
        self._trace(self.log, "append", "audit")
        self._trace(self.queues, "check", "queue")
        self._trace(self.queues, "slot", "slot")
        self.pipeline = RequestPipeline(
            0, self.log, lambda _: self._step("roles"), to_typed_error, self.queues, lambda _: None
        )

    def _step(self, name: str) -> None:
        self.steps.append(name)
        if name in self.errors:
            raise self.errors[name]

    def _trace(self, target: object, method: str, step: str) -> None:
        original = getattr(target, method)

        def traced(*arguments: Any, **named: Any) -> Any:
            self._step(step)
            return original(*arguments, **named)

        setattr(target, method, traced)

    def check_capacity(self) -> None:
        self._step("capacity")

    def read(self) -> None:
        self._step("read")

    def inline_deadline(self, deadline: Deadline) -> Deadline | None:
        return deadline._replace(inline=True) if self.is_in_lane else None

    def release_thread(self) -> None:
        self._step("release")

    def handler(self, call: Call) -> str:
        if self.blocks:
            call.deadline.may_block()
        self._step("handler")
        return "response"

    def error_of(self, incoming: IncomingRequest) -> MHSMError:
        with pytest.raises(RequestFailed) as failed:
            self.pipeline.execute(incoming, self.handler, body=self)
        return failed.value.error

    def audited(self) -> list[str]:
        records = [json.loads(line) for _, line in query.records_from(self._directory, 0)]
        return [record["resultSignature"] for record in records if record["identity"] == CALLER.uri]


@pytest.fixture
def probe(tmp_path: Path) -> Iterator[Probe]:
    created = Probe(tmp_path)
    yield created
    created.log.close()


def test_steps_run_in_order(probe: Probe) -> None:
    assert probe.pipeline.execute(request(), probe.handler, body=probe) == "response"
    assert probe.steps == STEPS
    assert probe.audited() == ["OK"]


@pytest.mark.parametrize("step", ["log", "capacity", "queue", "read", "slot", "roles", "handler"])
def test_a_failed_step_skips_the_rest_and_is_audited(probe: Probe, step: str) -> None:
    """G7, G8. In particular, the body is not read if the queue is full."""
    error = probe.errors[step] = Overloaded("full")
    assert probe.error_of(request()) is error
    assert probe.steps == [*STEPS[: STEPS.index(step) + 1], "audit"]
    assert probe.audited() == ["RESOURCE_EXHAUSTED"]
    assert probe.queues.counts(Load.OPERATION)[0] == 0


@pytest.mark.parametrize(
    ("obstacle", "steps"),
    [
        ("", ["roles", "handler", "audit"]),
        ("a wait", ["roles", *STEPS[4:]]),
        ("a full queue", STEPS[4:]),
    ],
)
def test_a_call_in_the_lane_is_read_run_and_audited_once(
    probe: Probe, obstacle: str, steps: list[str]
) -> None:
    probe.is_in_lane, probe.blocks = True, obstacle == "a wait"
    if obstacle == "a full queue":
        probe.queues.begin_inline = Mock(side_effect=WouldBlock)
    assert probe.pipeline.execute(request(), probe.handler, body=probe) == "response"
    assert probe.steps == [*STEPS[:4], *steps]
    assert probe.audited() == ["OK"]


def test_a_call_in_the_lane_is_denied_before_it_is_parsed(probe: Probe) -> None:
    probe.is_in_lane, probe.errors["roles"] = True, PermissionDenied("no role")
    assert probe.error_of(request()) is probe.errors["roles"]
    assert "handler" not in probe.steps


def test_an_unknown_method_is_denied_before_its_body_is_read(probe: Probe) -> None:
    assert isinstance(probe.error_of(request("/new.Api/Method")), PermissionDenied)
    assert probe.steps == ["log", "audit"]


def test_a_failed_audit_write_replaces_every_outcome_except_an_unknown_one(probe: Probe) -> None:
    unavailable = probe.errors["audit"] = AuditUnavailable("disk full")
    assert probe.error_of(request()) is unavailable
    probe.errors["handler"] = InvalidField("name must not be empty", field="name")
    assert probe.error_of(request()) is unavailable
    unknown = probe.errors["handler"] = CommitUnknown("timed out")
    assert probe.error_of(request()) is unknown


def test_an_inline_request_that_would_block_is_not_audited(probe: Probe) -> None:
    probe.errors["handler"] = WouldBlock()
    with pytest.raises(WouldBlock):
        probe.pipeline.execute(request(inline=True), probe.handler)
    assert probe.audited() == []


@pytest.mark.parametrize("method", [SIGN, RANDOM])
def test_an_unauthorized_inline_caller_does_not_see_validation_errors(probe: Probe, method: str) -> None:
    denied = PermissionDenied("no role")
    probe.errors = {"roles": denied, "handler": InvalidField("alg is missing", field="alg")}
    assert probe.error_of(request(method, inline=True)) is denied


def test_a_batch_is_written_once(probe: Probe) -> None:
    batch: list[bytes] = []
    for _ in range(3):
        probe.pipeline.execute(request(inline=True), probe.handler, audit_batch=batch)
    probe.pipeline.flush(batch)
    probe.pipeline.flush(batch)
    assert probe.steps.count("audit") == 1
    assert probe.audited() == ["OK"] * 3


def test_a_stream_queues_and_audits_each_message(probe: Probe) -> None:
    with probe.pipeline.open_stream(request(STREAM)) as execute:
        assert probe.queues.open_streams() == 1
        for _ in range(2):
            assert execute(Deadline(math.inf), probe.handler) == "response"
    assert probe.steps == ["log", "roles", *["log", "slot", "handler", "audit"] * 2]
    assert probe.queues.open_streams() == 0


def test_a_rejected_stream_is_audited(probe: Probe) -> None:
    probe.errors["roles"] = PermissionDenied("no role")
    with pytest.raises(RequestFailed), probe.pipeline.open_stream(request(STREAM)):
        pytest.fail("the stream was opened")
    assert probe.audited() == ["PERMISSION_DENIED"]
