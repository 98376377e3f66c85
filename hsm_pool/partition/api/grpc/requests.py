"""Reads the request of a unary call after authentication and with a timeout.

A synchronous gRPC server assigns a thread to a call when the headers arrive, and then waits for the message
indefinitely. To avoid that wait, unary methods are registered as client-streaming methods, which look the
same on the wire. The handler of a streaming method starts immediately, so it can authenticate the caller
first and then read the message with a timeout.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator
from functools import cache
from typing import Any

import grpc
from google.protobuf.descriptor import Descriptor
from google.protobuf.message import Message

from hsm_pool import limits
from hsm_pool.common.network import request_bounds
from hsm_pool.errors import InvalidField, Overloaded, PayloadTooLarge, RequestLost
from hsm_pool.partition.api.grpc.call_watch import CallWatch
from hsm_pool.partition.api.grpc.descriptors import is_repeated
from hsm_pool.partition.api.grpc.quotas import Quotas
from mhsm.crypto.v1 import crypto_pb2


class RequestReader:
    """Reads the request message of each gRPC call on one listener. Thread-safe.

    Concurrent reads are limited in total and per principal, so a caller that withholds its requests blocks
    only its own calls.
    """

    def __init__(
        self,
        slots: int,
        slots_per_principal: int,
        seconds_max: float = limits.REQUEST_READ_SECONDS_MAX,
    ) -> None:
        self._quotas = Quotas(slots, slots_per_principal)
        self.watch = CallWatch(seconds_max)
        self.close = self.watch.close

    def read(self, principal: str, messages: Iterator[bytes], context: grpc.ServicerContext) -> bytes:
        """Read and return the call's serialized request.

        Raises:
            InvalidField: The client closed the stream without sending a request.
            Overloaded: Too many requests are being read, in total or for this principal.
            RequestLost: The request did not arrive in time, or the client disconnected.
        """
        if not self._quotas.take(principal, 1):
            raise Overloaded("too many open calls have not sent their requests yet").retry_after(
                limits.RETRY_SECONDS_MAX
            )
        watched = self.watch.begin(context)
        try:
            return next(messages)
        except StopIteration:
            if not watched.late and context.is_active():
                raise InvalidField("the call must contain a request message", field="") from None
        except grpc.RpcError:
            pass
        finally:
            self.watch.end(watched)
            self._quotas.release(principal, 1)
        raise RequestLost("the request message was not received: the client timed out or disconnected")


def parse_request(data: bytes, parse: Callable[[bytes], Any]) -> Any:
    """Parse a serialized request and enforce the size limits.

    Raises:
        InvalidField: The data is not a valid message, or a repeated field has too many items.
        PayloadTooLarge: The data exceeds the request size limit.
    """
    if len(data) > limits.REQUEST_BYTES_MAX:
        allowed = limits.DECRYPT_REQUEST_BYTES_MAX if _decrypts(data, parse) else limits.REQUEST_BYTES_MAX
        if len(data) > allowed:
            raise PayloadTooLarge(f"the request must be at most {allowed} bytes, got {len(data)}")
    try:
        message = parse(data)
    except Exception:  # noqa: BLE001 - the protobuf parser's own error
        raise InvalidField("the request is not a valid protobuf message for this method", field="") from None
    if len(data) > request_bounds.ITEMS_MAX and isinstance(message, Message):  # an item takes a byte
        _check_lists(message)
    return message


def _decrypts(data: bytes, parse: Callable[[bytes], Any]) -> bool:
    """Return whether ``data`` is a decrypt request, either unary or inside a StreamOperations message."""
    try:
        request = parse(data)
    except Exception:  # noqa: BLE001 - the protobuf parser's own error
        return False
    if isinstance(request, crypto_pb2.StreamOperationsRequest):
        return request.WhichOneof("operation") == "decrypt"
    return isinstance(request, crypto_pb2.DecryptRequest | crypto_pb2.DecryptWithIvRequest)


def _check_lists(request: Message) -> None:
    messages, values = [request], 0
    while messages:
        for field, value in messages.pop().ListFields():
            if is_repeated(field):
                values += len(value)
                if len(value) > request_bounds.ITEMS_MAX:
                    raise request_bounds.too_many_items(field.name)
                if values > request_bounds.VALUES_MAX:
                    raise request_bounds.too_many_values(field.name)
            if field.message_type and _may_hold_lists(field.message_type):
                messages.extend(value if is_repeated(field) else [value])


@cache
def _may_hold_lists(kind: Descriptor) -> bool:
    """Return whether a message type could contain repeated fields. A map's entry type does not count."""
    return not kind.GetOptions().map_entry and any(
        is_repeated(field) or field.message_type for field in kind.fields
    )
