"""The .proto sources of the public gRPC API and of everything that it imports."""

from __future__ import annotations

import importlib.util
from collections.abc import Iterator
from pathlib import Path

from google.protobuf import text_format
from google.protobuf.descriptor import FileDescriptor
from google.protobuf.descriptor_pb2 import (
    DescriptorProto,
    FieldDescriptorProto,
    FileDescriptorProto,
    ServiceDescriptorProto,
)

from hsm_pool.partition.api.grpc.descriptors import client_files
from mhsm.payment.v1 import payment_pb2

_CHECKOUT = Path(__file__).resolve().parents[2] / "proto"


def proto_sources() -> dict[str, bytes]:
    """Return the .proto files of the public gRPC API and their imports, as contents keyed by import path."""
    files = client_files(payment_pb2.DESCRIPTOR)
    return {file.name: _source(file) for file in sorted(files, key=lambda file: file.name)}


def _source(file: FileDescriptor) -> bytes:
    """Return the source of a .proto file.

    The file is read from the directory of its generated Python module, or from the project's source checkout.
    If it is in neither place, it is reconstructed from its descriptor. That is needed for the files of the
    protobuf runtime and grpcio-health-checking, which ship descriptors but no sources.
    """
    spec = importlib.util.find_spec(file.name.removesuffix(".proto").replace("/", ".") + "_pb2")
    if spec and spec.origin and (installed := Path(spec.origin).with_name(Path(file.name).name)).is_file():
        return installed.read_bytes()
    if file.name.startswith("mhsm/"):
        return (_CHECKOUT / file.name).read_bytes()
    return "\n".join(_file_lines(FileDescriptorProto.FromString(file.serialized_pb))).encode()


def _file_lines(file: FileDescriptorProto) -> Iterator[str]:
    """Yield the lines of a .proto file, reconstructed from its descriptor.

    This supports only the syntax that is used by the third-party files that the pool's API imports.
    """
    yield "// Generated from the descriptor in the installed Python package, which has no comments."
    yield 'syntax = "proto3";\n'
    yield f"package {file.package};\n"
    yield from (f'import "{name}";' for name in file.dependency)
    for option in text_format.MessageToString(file.options).splitlines():
        yield f"option {option.replace(': ', ' = ', 1)};"
    for message in file.message_type:
        yield ""
        yield from _message_lines(message)
    for service in file.service:
        yield ""
        yield from _service_lines(service)
    yield ""


def _message_lines(message: DescriptorProto) -> Iterator[str]:
    yield f"message {message.name} {{"
    for enum in message.enum_type:
        yield f"  enum {enum.name} {{"
        yield from (f"    {value.name} = {value.number};" for value in enum.value)
        yield "  }"
    maps = {entry.name: entry for entry in message.nested_type if entry.options.map_entry}
    for field in message.field:
        if entry := maps.get(field.type_name.rpartition(".")[2]):
            kind = f"map<{', '.join(map(_type_name, entry.field))}>"
        else:
            kind = ("repeated " if field.label == field.LABEL_REPEATED else "") + _type_name(field)
        yield f"  {kind} {field.name} = {field.number};"
    yield "}"


def _service_lines(service: ServiceDescriptorProto) -> Iterator[str]:
    yield f"service {service.name} {{"
    for method in service.method:
        request = ("stream " if method.client_streaming else "") + method.input_type
        response = ("stream " if method.server_streaming else "") + method.output_type
        yield f"  rpc {method.name}({request}) returns ({response});"
    yield "}"


def _type_name(field: FieldDescriptorProto) -> str:
    return field.type_name or FieldDescriptorProto.Type.Name(field.type).removeprefix("TYPE_").lower()
