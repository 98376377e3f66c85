"""Client-side errors, and the conversion of gRPC errors to typed errors.

::

    MHSMError
    └── ClientError
        ├── CallIndefinite      sent; whether it took effect is not known
        ├── PoolUnreachable     nothing was sent
        ├── PoolClosed          nothing was sent: this client was closed
        └── SignatureInvalid    a signature does not verify
"""

from __future__ import annotations

from collections.abc import Mapping
from typing import TYPE_CHECKING

import grpc

from hsm_pool.common.keys.key_kinds import with_azure_names
from hsm_pool.errors import BY_REASON, DOMAIN, MHSMError, Overloaded

if TYPE_CHECKING:
    from google.rpc import status_pb2


class ClientError(MHSMError):
    """Base class of errors that the client raises itself, without an ErrorInfo reason from the pool."""

    reason = ""


class CallIndefinite(ClientError):
    """The request was sent, but its outcome is unknown because it timed out or the connection broke."""

    code = "UNAVAILABLE"
    definite = False


class PoolUnreachable(ClientError):
    """No partition could be reached; nothing was sent."""

    code = "UNAVAILABLE"


class PoolClosed(ClientError):
    """The client was already closed, so the request was not sent."""

    code = "FAILED_PRECONDITION"

    def __init__(self) -> None:
        super().__init__("this client is closed")


class CallRefused(ClientError):
    """gRPC or the server rejected the request with a plain status code and no ErrorInfo reason."""

    code = "UNKNOWN"


class SignatureInvalid(ClientError):
    """The signature does not verify."""

    code = "INVALID_ARGUMENT"


_INDEFINITE = {
    grpc.StatusCode.DEADLINE_EXCEEDED,
    grpc.StatusCode.CANCELLED,
    grpc.StatusCode.UNKNOWN,
    grpc.StatusCode.INTERNAL,
}
_NOT_SENT = ("failed to connect", "connection refused", "handshake", "name resolution", "tls")


def from_rpc(error: grpc.RpcError) -> MHSMError:
    """Convert a gRPC error to the matching MHSMError.

    Protobuf enum names in the message are replaced with the Azure names that the client uses.
    """
    status = _status(error)
    typed = None if status is None else _typed(status)
    return typed or _from_code(error.code(), (error.details() or "").lower())


def from_status(status: status_pb2.Status) -> MHSMError:
    """Convert a google.rpc.Status that is embedded in a response message to the matching MHSMError."""
    code = next((code for code in grpc.StatusCode if code.value[0] == status.code), grpc.StatusCode.UNKNOWN)
    return _typed(status) or _from_code(code, status.message.lower())


def _typed(status: status_pb2.Status) -> MHSMError | None:
    from google.rpc import error_details_pb2

    info = error_details_pb2.ErrorInfo()
    for detail in status.details:
        if detail.Unpack(info) and info.domain == DOMAIN and info.reason in BY_REASON:
            rebuilt = rebuild(info.reason, with_azure_names(status.message), _metadata(info.metadata))
            return rebuilt.retry_after(_retry_seconds(status)) if isinstance(rebuilt, Overloaded) else rebuilt
    return None


def _from_code(code: grpc.StatusCode, details: str) -> MHSMError:
    if code is grpc.StatusCode.UNAVAILABLE:
        if any(word in details for word in _NOT_SENT):
            return PoolUnreachable("the partition could not be reached; nothing was sent")
        return CallIndefinite("the connection broke; the outcome is not known")
    if code is grpc.StatusCode.RESOURCE_EXHAUSTED and "concurrent" in details:
        return Overloaded("too many calls are in progress")
    if code in _INDEFINITE:
        return CallIndefinite(f"no response ({code.name.lower()}); the outcome is not known")
    return CallRefused(f"the call was refused ({code.name.lower()})")


def _metadata(sent: Mapping[str, str]) -> dict[str, str]:
    """Copy an error's metadata, renaming the protobuf field ``policy_json`` to the Python name ``policy``."""
    metadata = dict(sent)
    if metadata.get("field", "").startswith("policy_json."):
        metadata["field"] = metadata["field"].replace("policy_json", "policy", 1)
    return metadata


def _retry_seconds(status: status_pb2.Status) -> float:
    from google.rpc import error_details_pb2

    later = error_details_pb2.RetryInfo()
    for detail in status.details:
        if detail.Unpack(later):
            delay: float = later.retry_delay.seconds + later.retry_delay.nanos / 1e9
            return delay
    return Overloaded.retry_seconds


def rebuild(reason: str, message: str, metadata: dict[str, str]) -> MHSMError:
    kind = BY_REASON[reason]
    metadata.pop("definite", None)
    error = kind.__new__(kind)
    MHSMError.__init__(error, message, **metadata)
    return error


def _status(error: grpc.RpcError):  # type: ignore[no-untyped-def]
    from grpc_status import rpc_status

    try:
        return rpc_status.from_call(error)
    except (ValueError, AttributeError, TypeError):
        return None
