"""A gRPC client that knows only the contract: requests and responses are JSON-style dictionaries."""

from __future__ import annotations

import uuid
from contextlib import ExitStack
from typing import Any

import grpc
from google.protobuf import json_format
from google.protobuf.descriptor import MethodDescriptor
from google.protobuf.message import Message
from google.protobuf.message_factory import GetMessageClass
from google.rpc import error_details_pb2
from grpc_status import rpc_status

from hsm_pool.client.transport.channels import credentials
from hsm_pool.partition.api.grpc.descriptors import CLIENT_SERVICES
from tests.support.every_method import BUSY
from tests.support.running_pool import PoolAccess, until

METHODS: dict[str, MethodDescriptor] = {
    method.name: method
    for service in CLIENT_SERVICES
    for method in service.methods
    if service.full_name.startswith("mhsm.")
}
"""The pool's client-facing methods by their short names, which are unique."""


class Rejected(Exception):
    """An error as it is on the wire."""

    def __init__(self, status: Any) -> None:
        info = error_details_pb2.ErrorInfo()
        assert status.details[0].Unpack(info)
        super().__init__(info.reason, status.message, dict(info.metadata))
        self.reason, self.message, self.field = info.reason, status.message, info.metadata.get("field", "")


def request_of(method: str, fields: dict[str, Any]) -> Any:
    """Build a request, with a new request id if it takes one."""
    kind = METHODS[method].input_type
    request_id = {"request_id": str(uuid.uuid4())} if "request_id" in kind.fields_by_name else {}
    return json_format.ParseDict(request_id | fields, GetMessageClass(kind)())


class StockClient(ExitStack):
    """Calls one partition as the application, or as the administrator where the application has no role."""

    def __init__(self, pool: PoolAccess) -> None:
        super().__init__()
        endpoint = pool.connection.partitions[0].endpoint
        self._channels = [
            self.enter_context(grpc.secure_channel(endpoint, credentials(pool.connection, name)))
            for name in ("application", "administrator")
        ]

    def __call__(self, method: str, /, **fields: Any) -> dict[str, Any]:
        response = self.send(method, request_of(method, fields))
        return json_format.MessageToDict(response, preserving_proto_field_name=True)

    def send(self, method: str, request: Message) -> Any:
        """Return the response; a stream gets this one request."""
        try:
            return self._send(self._channels[0], method, request)
        except Rejected as error:
            if error.reason != "PERMISSION_DENIED":
                raise
        return self._send(self._channels[1], method, request)

    def _send(self, channel: grpc.Channel, method: str, request: Message) -> Any:
        described = METHODS[method]
        call = channel.stream_stream(
            f"/{described.containing_service.full_name}/{method}",
            type(request).SerializeToString,
            GetMessageClass(described.output_type).FromString,
        )

        def attempt() -> list[Any]:
            try:
                responses = list(call(iter([request]), timeout=60))
                status = getattr(responses[0], "error", None) if described.server_streaming else None
                if method == "BatchWrite":
                    status = next((result.error for result in responses[0].results), None)
            except grpc.RpcError as error:
                status = rpc_status.from_call(error)
                assert status, error
            if status is None or not status.code:
                return responses
            if Rejected(status).reason in BUSY:
                return []
            raise Rejected(status)

        return until(attempt, 60, f"a response to {method}")[0]
