"""G5: the messages that the fabric plane's guard allows, in both directions."""

from __future__ import annotations

import pytest
from google.protobuf.message import Message
from grpc_health.v1 import health_pb2
from hypothesis import given
from hypothesis import strategies as st

from hsm_pool import limits
from hsm_pool.errors import InvalidField, Overloaded
from hsm_pool.partition.api.grpc import enclave_guard
from hsm_pool.partition.api.grpc.enclave_guard import OutsideContract, TokenBuckets, check
from mhsm.enclave.v1 import enclave_pb2

HIGHEST = 2**53 - 1
GOOD: list[Message] = [
    enclave_pb2.GetStatusRequest(),
    enclave_pb2.DrainRequest(counter=1, expires_ms=1),
    enclave_pb2.RestartRequest(counter=HIGHEST, expires_ms=HIGHEST),
    enclave_pb2.GetStatusResponse(
        state=enclave_pb2.PARTITION_STATE_QUARANTINED,
        fresh=True,
        applied_sequence=2**51 - 1,
        serving_count=3,
        incarnation=2**32 - 1,
        housekeeper=True,
    ),
    health_pb2.HealthCheckRequest(),
    health_pb2.HealthCheckResponse(status=health_pb2.HealthCheckResponse.SERVING),
]
BAD: list[Message] = [
    enclave_pb2.DrainRequest(),
    enclave_pb2.DrainRequest(counter=1),
    enclave_pb2.DrainRequest(counter=HIGHEST + 1, expires_ms=1),
    enclave_pb2.ResumeRequest(counter=1, expires_ms=HIGHEST + 1),
    enclave_pb2.GetStatusResponse(state=8),  # type: ignore[arg-type]
    enclave_pb2.GetStatusResponse(state=-1),  # type: ignore[arg-type]
    enclave_pb2.GetStatusResponse(serving_count=4),
    enclave_pb2.GetStatusResponse(incarnation=2**32),
    enclave_pb2.GetStatusResponse(applied_sequence=2**51),
    health_pb2.HealthCheckRequest(service="x"),
]


@pytest.mark.parametrize("message", GOOD, ids=lambda message: repr(message)[:40])
def test_messages_within_the_contract_pass(message: Message) -> None:
    check(message)
    assert len(message.SerializeToString()) <= limits.ENCLAVE_MESSAGE_BYTES_MAX


@pytest.mark.parametrize("message", BAD, ids=lambda message: repr(message)[:40])
def test_out_of_range_messages_are_rejected(message: Message) -> None:
    with pytest.raises(OutsideContract):
        check(message)


@given(
    st.sampled_from(GOOD),
    st.integers(20, 200),
    st.one_of(st.binary(max_size=30), st.integers(0, 2**64 - 1)),
)
def test_unknown_fields_are_refused(message: Message, number: int, value: bytes | int) -> None:
    """An unknown field could carry arbitrary data in either direction."""
    data = message.SerializeToString() + _field(number, value)
    changed = type(message).FromString(data)
    with pytest.raises(OutsideContract):
        check(changed)
    with pytest.raises(InvalidField):
        enclave_guard._parse_strictly(data, type(message).FromString)


def _varint(value: int) -> bytes:
    data = b""
    while value > 127:
        data += bytes([value & 127 | 128])
        value >>= 7
    return data + bytes([value])


def _field(number: int, value: bytes | int) -> bytes:
    if isinstance(value, int):
        return _varint(number << 3) + _varint(value)
    return _varint(number << 3 | 2) + _varint(len(value)) + value


@given(st.binary(max_size=100))
def test_arbitrary_bytes_parse_to_a_valid_message_or_are_rejected(data: bytes) -> None:
    for kind in (enclave_pb2.DrainRequest, enclave_pb2.GetStatusRequest, health_pb2.HealthCheckRequest):
        try:
            message = enclave_guard._parse_strictly(data, kind.FromString)
        except InvalidField:
            continue
        check(message)


def test_oversized_message_is_rejected_before_parsing() -> None:
    # A field that occurs many times is legal protobuf, but longer than any legitimate message.
    data = _field(1, 5) * 60
    with pytest.raises(InvalidField):
        enclave_guard._parse_strictly(data, enclave_pb2.DrainRequest.FromString)


def test_calls_are_counted_by_identity_and_refilled_steadily() -> None:
    now = [0.0]
    buckets = TokenBuckets(lambda: now[0])
    for _ in range(limits.ENCLAVE_CALLS_BURST):
        buckets.take("a")
    with pytest.raises(Overloaded):
        buckets.take("a")
    buckets.take("b")
    now[0] += 1.0
    for _ in range(limits.ENCLAVE_CALLS_PER_SECOND):
        buckets.take("a")
    with pytest.raises(Overloaded):
        buckets.take("a")
