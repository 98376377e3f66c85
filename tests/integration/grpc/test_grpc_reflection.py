"""Both versions of reflection describe every service that they list, and the error details."""

from __future__ import annotations

import grpc
import pytest
from google.protobuf.descriptor_pb2 import FileDescriptorProto
from google.protobuf.descriptor_pool import DescriptorPool
from grpc_reflection.v1alpha.reflection_pb2 import ServerReflectionRequest, ServerReflectionResponse

from hsm_pool.client.transport.channels import credentials
from tests.support.every_method import REGIONS, SERVICES

ERROR_TYPES = ("google.rpc.Status", "google.rpc.ErrorInfo", "google.rpc.RetryInfo")


@pytest.fixture(params=["v1", "v1alpha"])
def ask(request, api_pool):
    connection = api_pool.connection
    with grpc.secure_channel(connection.partitions[0].endpoint, credentials(connection, "application")) as to:
        method = to.stream_stream(
            f"/grpc.reflection.{request.param}.ServerReflection/ServerReflectionInfo",
            ServerReflectionRequest.SerializeToString,
            ServerReflectionResponse.FromString,
        )
        yield lambda **fields: list(method(iter([ServerReflectionRequest(**fields)]), timeout=60))[-1]


def described(ask, symbol: str) -> DescriptorPool:
    """Build a descriptor pool from one response, which must include all imports."""
    response = ask(file_containing_symbol=symbol)
    assert not response.HasField("error_response"), symbol
    sent = map(FileDescriptorProto.FromString, response.file_descriptor_response.file_descriptor_proto)
    files, pool = {file.name: file for file in sent}, DescriptorPool()

    def add(name: str) -> None:
        for imported in files[name].dependency:
            add(imported)
        pool.Add(files[name])

    add(next(iter(files)))
    return pool


def test_every_listed_service_is_described(ask):
    listed = {service.name for service in ask(list_services="").list_services_response.service}
    # The regions' service shares the clients' port, but is internal and uses the peer plane's messages.
    assert listed == {name for name, (planes, _) in SERVICES.items() if "client" in planes} - {REGIONS}
    for name in listed:
        method = described(ask, name).FindServiceByName(name).methods[0]
        assert described(ask, method.full_name).FindServiceByName(name)


def test_error_details_and_reasons_are_described(ask):
    for name in ERROR_TYPES:
        assert described(ask, name).FindMessageTypeByName(name).fields
    assert ask(file_by_filename="mhsm/error/v1/reasons.proto").HasField("file_descriptor_response")


def test_internal_planes_are_not_described(ask):
    for name in ("mhsm.peer.v1.PeerService", "mhsm.node.v1.NodeService", "mhsm.record.v1.PoolHeader"):
        error = ask(file_containing_symbol=name).error_response
        assert error.error_code == grpc.StatusCode.NOT_FOUND.value[0]
