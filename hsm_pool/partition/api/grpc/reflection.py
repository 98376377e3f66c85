"""gRPC server reflection for the client API. It does not describe the pool's internal services."""

from __future__ import annotations

from functools import cache
from typing import Any

import grpc
from google.protobuf import descriptor_pool, text_format
from google.protobuf.descriptor import ServiceDescriptor
from google.protobuf.descriptor_pb2 import FileDescriptorProto
from grpc_reflection.v1alpha import reflection, reflection_pb2

from hsm_pool.partition.api.grpc.descriptors import CLIENT_SERVICES, client_files

_SERVICES = ("grpc.reflection.v1.ServerReflection", reflection.SERVICE_NAME)


def _reflection_files() -> list[FileDescriptorProto]:
    """Return the file descriptors of the gRPC reflection service, versions v1 and v1alpha.

    grpcio-reflection ships only v1alpha. Version v1 is the same protocol in another package.
    """
    alpha = FileDescriptorProto.FromString(reflection_pb2.DESCRIPTOR.serialized_pb)
    renamed = text_format.MessageToString(alpha).replace("v1alpha", "v1")
    stable = text_format.Parse(renamed, FileDescriptorProto())
    stable.options.ClearField("deprecated")
    return [stable, alpha]


class _Descriptors:
    """Wraps a protobuf descriptor pool so that reflection can also look up a file by a method's name."""

    def __init__(self, pool: descriptor_pool.DescriptorPool) -> None:
        self._pool = pool

    def __getattr__(self, name: str) -> Any:
        return getattr(self._pool, name)

    def FindFileContainingSymbol(self, symbol: str) -> Any:  # noqa: N802
        try:
            return self._pool.FindFileContainingSymbol(symbol)
        except KeyError:
            return self._pool.FindMethodByName(symbol).containing_service.file


@cache
def _descriptors(*optional: ServiceDescriptor) -> _Descriptors:
    """Return the descriptors that gRPC reflection serves: the client API and the ``optional`` services.

    The result is shared by all listeners for clients.
    """
    pool = descriptor_pool.DescriptorPool()
    for file in client_files(*(service.file for service in optional)):
        pool.AddSerializedFile(file.serialized_pb)
    for described in _reflection_files():
        pool.Add(described)
    return _Descriptors(pool)


def add_to(server: grpc.Server, *optional: ServiceDescriptor) -> None:
    """Serve grpc.reflection.v1 and v1alpha on ``server``, describing the client API and optional services."""
    listed = [*(service.full_name for service in (*CLIENT_SERVICES, *optional)), *_SERVICES]
    handler: grpc.RpcMethodHandler[object, object] = grpc.stream_stream_rpc_method_handler(
        reflection.ReflectionServicer(listed, _descriptors(*optional)).ServerReflectionInfo,
        reflection_pb2.ServerReflectionRequest.FromString,
        reflection_pb2.ServerReflectionResponse.SerializeToString,
    )
    server.add_generic_rpc_handlers(
        [grpc.method_handlers_generic_handler(name, {"ServerReflectionInfo": handler}) for name in _SERVICES]
    )
