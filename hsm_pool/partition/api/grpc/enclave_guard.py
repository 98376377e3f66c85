"""Strict validation of the gRPC messages exchanged with the untrusted fabric controller.

A message may contain only the fields and values that the controller's API (the enclave contract) declares.
This stops the controller from learning anything about keys or clients (guarantee G5).

Each call passes two interceptors. The first is the request pipeline's. It checks :class:`CallRateLimiter`
before anything else, so that excess calls are cheap to reject, and it strips every error down to its status
code.

The second is :class:`EnclaveGuard`. It rejects undeclared metadata, oversized messages, unknown fields,
undefined enum values and out-of-range integers. It validates responses in the same way, which limits how much
data a bug in a service could leak to the controller.
"""

from __future__ import annotations

import threading
from collections import Counter
from collections.abc import Callable
from typing import Any, Final

import grpc
from google.protobuf.descriptor import FieldDescriptor
from google.protobuf.message import Message
from google.protobuf.unknown_fields import UnknownFieldSet

from hsm_pool import limits
from hsm_pool.errors import AuditUnavailable, InvalidField, Overloaded
from hsm_pool.partition.api.grpc.descriptors import is_repeated
from hsm_pool.partition.api.grpc.interceptor import GrpcCall
from hsm_pool.partition.audit.log import AuditLog
from hsm_pool.partition.audit.record import Operation
from hsm_pool.partition.deadline import boot_time
from hsm_pool.partition.firmware.image import VERSION_MAX
from hsm_pool.partition.services.pipeline import operations
from hsm_pool.partition.services.pipeline.authorization import Caller
from hsm_pool.partition.services.pipeline.operations import Kind

_SAFE_INTEGER_MAX: Final = 2**53 - 1
"""The largest integer that every JSON parser represents exactly (RFC 8259, section 6)."""

BOUNDS: Final[dict[str, tuple[int, int]]] = {
    "counter": (1, _SAFE_INTEGER_MAX),
    "expires_ms": (1, _SAFE_INTEGER_MAX),
    "applied_sequence": (0, 2**51 - 1),  # with more, a response would have room for a key
    "serving_count": (0, 3),
    "incarnation": (0, 2**32 - 1),
    "version": (0, VERSION_MAX),
    "firmware_version": (0, VERSION_MAX),
    "index": (0, 2),
}
"""Lowest and highest value of each integer field of the enclave interface, by its name."""

METADATA_ALLOWED: Final = frozenset({"user-agent"})
"""Metadata keys that a call may carry. gRPC does not expose its own keys (deadline, encoding)."""

_INTEGERS = frozenset({FieldDescriptor.CPPTYPE_UINT32, FieldDescriptor.CPPTYPE_UINT64})
_STRINGS = frozenset({FieldDescriptor.CPPTYPE_STRING})
"""The protobuf C++ type that covers both string and bytes fields."""


class OutsideContract(Exception):
    """A message has a field or value that is not allowed in the fabric controller's gRPC API."""


def check(message: Message) -> None:
    """Check that a message and its nested messages contain only what the fabric controller's API allows.

    Raises:
        OutsideContract: The message has an unknown field, an out-of-range enum or integer, or a non-empty
            string (the health interface declares a string field, which must be empty).
    """
    if len(UnknownFieldSet(message)):
        raise OutsideContract
    for field in message.DESCRIPTOR.fields:
        value = getattr(message, field.name)
        if is_repeated(field):
            raise OutsideContract
        if field.cpp_type == FieldDescriptor.CPPTYPE_MESSAGE:
            check(value)
        elif field.cpp_type == FieldDescriptor.CPPTYPE_ENUM:
            if field.enum_type is None or value not in field.enum_type.values_by_number:
                raise OutsideContract
        elif field.cpp_type in _INTEGERS:
            lowest, highest = BOUNDS[field.name]
            if not lowest <= value <= highest:
                raise OutsideContract
        elif field.cpp_type in _STRINGS:
            if value:
                raise OutsideContract
        elif field.cpp_type != FieldDescriptor.CPPTYPE_BOOL:
            raise OutsideContract


class TokenBuckets:
    """A token bucket rate limiter with one bucket per identity. Thread-safe."""

    def __init__(self, clock: Callable[[], float] = boot_time) -> None:
        self._clock = clock
        self._lock = threading.Lock()
        self._buckets: dict[str, tuple[float, float]] = {}

    def take(self, identity: str) -> None:
        """Take one token from the bucket of ``identity``."""
        now = self._clock()
        with self._lock:
            # The map stays small: one CA issues the identities, to three partitions and a controller.
            tokens, at = self._buckets.get(identity, (float(limits.ENCLAVE_CALLS_BURST), now))
            tokens = min(limits.ENCLAVE_CALLS_BURST, tokens + (now - at) * limits.ENCLAVE_CALLS_PER_SECOND)
            self._buckets[identity] = (max(0.0, tokens - 1), now)
        if tokens < 1:
            raise Overloaded("the caller has exceeded its limit of calls per second")


class CallRateLimiter:
    """Rate-limits the fabric controller's calls before their requests are read or audited. Thread-safe.

    Rejections are summarized in at most one audit record per second. If each rejection had its own record, a
    flood of rejected calls would push all other records out of the size-limited audit log. Status and health
    calls have separate buckets, so a partition does not appear to be down during a flood of commands.
    """

    def __init__(self, partition: int, audit_log: AuditLog, clock: Callable[[], float] = boot_time) -> None:
        self._partition = partition
        self._audit_log = audit_log
        self._clock = clock
        self._commands, self._polls = TokenBuckets(clock), TokenBuckets(clock)
        self._lock = threading.Lock()
        self._refused: Counter[str] = Counter()
        self._record_at = clock()

    def take(self, caller: Caller, method: str) -> None:
        """Count a call against the caller's rate limit."""
        # Health Watch and List are polled by clients only: here they are rejected, and that is audited.
        is_poll = operations.is_polled(method) and Kind.FABRIC in operations.OPERATIONS[method].callers
        try:
            if is_poll:
                self._polls.take(caller.uri)
            else:
                self._commands.take(caller.uri)
        except Overloaded:
            if not is_poll:
                with self._lock:
                    self._refused[caller.uri] += 1
            raise
        finally:
            # Any later call flushes the counts, so the end of a flood is audited too.
            self._audit_rejections()

    def close(self) -> None:
        """Write an audit record for the rate-limited calls that have not been audited yet.

        Call this after the last call ends and before the audit log closes.
        """
        self._audit_rejections(at_once=True)

    def _audit_rejections(self, *, at_once: bool = False) -> None:
        with self._lock:
            now = self._clock()
            if not self._refused or (now < self._record_at and not at_once):
                return
            self._record_at = now + limits.ENCLAVE_REFUSALS_RECORD_SECONDS
            refused, self._refused = self._refused, Counter()
        for identity, calls in refused.items():
            operation = Operation("FrequentCalls", identity, partition=self._partition, items=calls)
            operation.refused(Overloaded.code, Overloaded.reason)
            try:
                self._audit_log.append(operation.record())
            except AuditUnavailable:
                with self._lock:
                    self._refused[identity] += calls


class EnclaveGuard(grpc.ServerInterceptor):
    def intercept_service(self, continuation: Any, handler_call_details: Any) -> Any:
        handler = continuation(handler_call_details)
        # The permission table has no streaming methods, so the pipeline rejects them.
        if handler is None or handler.unary_unary is None:
            return handler
        parse = handler.request_deserializer

        def call(data: bytes, grpc_call: GrpcCall) -> Any:
            _check_metadata(grpc_call.context)
            reply = handler.unary_unary(_parse_strictly(data, parse), grpc_call)
            check(reply)
            return reply

        # Receive the raw bytes from the interceptor, so that they are parsed strictly here.
        return grpc.unary_unary_rpc_method_handler(call, lambda data: data, handler.response_serializer)


def _check_metadata(context: grpc.ServicerContext) -> None:
    for key, _ in context.invocation_metadata():
        if key not in METADATA_ALLOWED:
            raise InvalidField("the call must not carry metadata other than user-agent", field="")


def _parse_strictly(data: bytes, parse: Callable[[bytes], Message]) -> Message:
    """Parse a request from the fabric controller, and check that it has only allowed fields and values."""
    if len(data) > limits.ENCLAVE_MESSAGE_BYTES_MAX:
        raise InvalidField(f"the message must be at most {limits.ENCLAVE_MESSAGE_BYTES_MAX} bytes", field="")
    try:
        message = parse(data)
        check(message)
    except Exception:  # noqa: BLE001 - the protobuf parser's own error, or OutsideContract
        raise InvalidField(
            "the request is malformed or has a field or value that the enclave API does not allow", field=""
        ) from None
    return message
