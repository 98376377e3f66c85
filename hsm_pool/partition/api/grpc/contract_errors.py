"""Rewrites error messages for gRPC clients, so that they use the names from the .proto files.

The services are shared by the gRPC and REST APIs, so their errors use generic field and enum names.
"""

from __future__ import annotations

from collections.abc import Callable, Mapping
from functools import cache, wraps
from inspect import isfunction, isgeneratorfunction
from typing import Any, Final, TypeVar

from google.protobuf.descriptor import Descriptor
from google.protobuf.message import Message

from hsm_pool.common.keys.key_kinds import EnumMessage
from hsm_pool.common.network.rpc_errors import rebuild
from hsm_pool.errors import MHSMError

S = TypeVar("S", bound=type)

_FIELDS: Final[Mapping[str, tuple[str, ...]]] = {
    "items": ("digests", "keys", "wrapped_keys"),
    "digests": ("digest",),
    "policy": ("policy_json",),
    "pwd": ("password",),
    "x5c": ("certificates",),
    "value": ("certificates",),
    "material": ("value",),
    "networks": ("allowed_networks",),
    "policies": ("access_policies", "administrators"),
    "principal_id": ("administrators",),
    "name": ("key_id", "scope"),
    "key_id": ("name",),
}
"""Maps a field name used by the services to the names that the field can have in gRPC requests. Each request
type has at most one of those names.
"""


def contract_errors(service: S) -> S:
    """Wrap a service's unary methods so that their errors use the .proto files' field and enum names."""
    for name, method in list(vars(service).items()):
        if name[0].isupper() and isfunction(method) and not isgeneratorfunction(method):
            setattr(service, name, _translating(method))
    return service


def _translating(method: Callable[[Any, Message, Any], Message]) -> Callable[[Any, Message, Any], Message]:
    @wraps(method)
    def translating(service: Any, request: Message, call: Any) -> Message:
        try:
            return method(service, request, call)
        except MHSMError as error:
            message = error.message.contract if isinstance(error.message, EnumMessage) else error.message
            metadata = dict(error.metadata)
            if "field" in metadata:
                metadata["field"] = _field(metadata["field"], request)
            if (message, metadata) == (error.message, error.metadata):
                raise
            raise rebuild(error.reason, message, metadata) from None

    return translating


def _field(path: str, request: Message) -> str:
    first, dot, rest = path.partition(".")
    known = _field_names(request.DESCRIPTOR)
    return next((name for name in (first, *_FIELDS.get(first, ())) if name in known), first) + dot + rest


@cache
def _field_names(message: Descriptor) -> frozenset[str]:
    """Return the field names of a message type and of its nested messages, except those inside maps."""
    nested = (field.message_type for field in message.fields if field.message_type)
    inner = (_field_names(kind) for kind in nested if not kind.GetOptions().map_entry)
    return frozenset(message.fields_by_name).union(*inner)
