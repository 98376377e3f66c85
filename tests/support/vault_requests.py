"""A request for each gRPC method that can name a vault."""

from __future__ import annotations

import json
import uuid
from typing import Any

import grpc
from google.protobuf.descriptor import MethodDescriptor
from google.protobuf.message import Message
from google.protobuf.message_factory import GetMessageClass

from mhsm.certificates.v1 import certificates_pb2
from mhsm.crypto.v1 import crypto_pb2
from mhsm.keys.v1 import keys_pb2
from mhsm.secrets.v1 import secrets_pb2

POLICY = {"issuer": {"name": "Self"}, "key_props": {"kty": "EC"}, "x509_props": {"subject": "CN=x"}}
FILLED: dict[str, Any] = {
    "algorithm": "ES256",
    "backup": b"x",
    "cancellation_requested": True,
    "certificates": [b"x"],
    "digests": [bytes(32)],
    "curve": keys_pb2.CURVE_P256,
    "items": [{}],
    "key_type": keys_pb2.KEY_TYPE_EC,
    "keys": [bytes(32)],
    "material": {"octets": bytes(32)},
    "policy_json": json.dumps(POLICY),
    "request_id": str(uuid.uuid4()),
    "target_attestation_token": "x",
    "value": b"x",
    "wrapped_key": bytes(40),
    "wrapped_keys": [bytes(40)],
}
"""The fields that a request needs besides a name, so that only its caller can cause a rejection."""
STREAMED = {
    "Sign": "sign",
    "Verify": "verify",
    "Encrypt": "encrypt",
    "Decrypt": "decrypt",
    "WrapKey": "wrap_key",
    "UnwrapKey": "unwrap_key",
}
"""The operations that a stream message can carry, and their fields."""
NAMING_VAULTS: list[MethodDescriptor] = [
    method
    for file in (keys_pb2, crypto_pb2, secrets_pb2, certificates_pb2)
    for service in file.DESCRIPTOR.services_by_name.values()
    for method in service.methods
    if method.name not in {"GetRandomBytes", "StreamOperations", "StreamCalls"}
]
"""All methods except GetRandomBytes, which vaults lack; stream operations are tested separately."""


def named(method: MethodDescriptor, vault: str, state: str) -> Message:
    """Return a request that names an object in a vault."""
    kind = method.containing_service.name.removesuffix("Service").lower() + "s"
    kind = "issuers" if "Issuer" in method.name else "keys" if kind == "cryptos" else kind
    name = f"vaults/{vault}/{kind}/{state}-{kind}"
    known = {**FILLED, "vault": vault, "name": name, "issuer": {"name": name, "provider": "Test"}}
    known["key_id"] = f"{state}-{kind}"
    fields = method.input_type.fields_by_name
    assert not {"vault", "name", "issuer"}.isdisjoint(fields), method.name
    request: Message = GetMessageClass(method.input_type)(
        **{field: value for field, value in known.items() if field in fields}
    )
    return request


def error_of(
    channel: grpc.Channel, method: MethodDescriptor, request: Message, *, streamed: bool
) -> tuple[int, str]:
    """Return the status code and message of a call, sent as a unary call or as a stream message."""
    service = f"/{method.containing_service.full_name}"
    if streamed:
        message = crypto_pb2.StreamOperationsRequest(**{STREAMED[method.name]: request})
        stream = channel.stream_stream(f"{service}/StreamOperations")
        (data,) = stream(iter([message.SerializeToString()]), timeout=60)
        error = crypto_pb2.StreamOperationsResponse.FromString(data).error
        return error.code, error.message
    try:
        channel.unary_unary(f"{service}/{method.name}")(request.SerializeToString(), timeout=60)
    except grpc.RpcError as error:
        return error.code().value[0], error.details()
    return 0, ""
