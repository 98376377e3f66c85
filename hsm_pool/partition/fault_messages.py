"""Converts injected test faults to and from protobuf messages, for both storage and the gRPC API."""

from __future__ import annotations

from hsm_pool.partition.core.model import ConnectionReset, CountedCall, Fault, FaultsRecord
from mhsm.record.v1 import record_pb2
from mhsm.testing.v1 import testing_pb2


def encode_fault(fault: Fault) -> testing_pb2.Fault:
    return testing_pb2.Fault(
        id=fault.fault_id,
        status=fault.status,
        retry_after_seconds=fault.retry_after_seconds,
        latency_ms=fault.latency_ms,
        connection_reset=testing_pb2.ConnectionReset.ValueType(fault.connection_reset),
        count=fault.count,
        rate=fault.rate,
        seed=fault.seed,
        operations=fault.operations,
        vault=fault.vault,
        matched=fault.matched,
        injected=fault.injected,
        failover=fault.failover,
        skip=fault.skip,
        name=fault.name,
        response_latency_ms=fault.response_latency_ms,
        hold=fault.hold,
    )


def decode_fault(message: testing_pb2.Fault) -> Fault:
    """Convert a protobuf message to the injected test fault that it describes.

    Raises:
        ValueError: ``connection_reset`` has an unknown value.
    """
    return Fault(
        fault_id=message.id,
        status=message.status,
        retry_after_seconds=message.retry_after_seconds,
        latency_ms=message.latency_ms,
        connection_reset=ConnectionReset(message.connection_reset),
        count=message.count if message.HasField("count") else None,
        rate=message.rate if message.HasField("rate") else None,
        seed=message.seed,
        operations=tuple(message.operations),
        vault=message.vault,
        matched=message.matched,
        injected=message.injected,
        failover=message.failover,
        skip=message.skip,
        name=message.name,
        response_latency_ms=message.response_latency_ms,
        hold=message.hold,
    )


def encode_faults(record: FaultsRecord) -> record_pb2.FaultsRecord:
    return record_pb2.FaultsRecord(
        faults=map(encode_fault, record.faults),
        last_id=record.last_id,
        reset_id=record.reset_id,
        counted_calls=(
            record_pb2.CountedCall(call_id=call.call_id, fault_id=call.fault_id)
            for call in record.counted_calls
        ),
    )


def decode_faults(message: record_pb2.FaultsRecord) -> FaultsRecord:
    calls = tuple(CountedCall(call.call_id, call.fault_id) for call in message.counted_calls)
    return FaultsRecord(tuple(map(decode_fault, message.faults)), message.last_id, message.reset_id, calls)
