"""Plain grpcio channels, without our client and without retry code."""

from __future__ import annotations

import json
from typing import Any

import grpc
from google.rpc import error_details_pb2
from grpc_status import rpc_status

from hsm_pool.client.transport.channels import credentials
from tests.support.running_pool import PoolAccess

SECONDS = 60.0
RANDOM = "/mhsm.crypto.v1.CryptoService/GetRandomBytes"
FOUR_BYTES = b"\x08\x04"
OWN_CONNECTION = (("grpc.use_local_subchannel_pool", 1), ("grpc.enable_http_proxy", 0))


def published_channel(pool: PoolAccess, token_tls: grpc.ChannelCredentials | None = None) -> grpc.Channel:
    """Return a channel with the settings of connection.json; to the token listeners with ``token_tls``."""
    published = pool.connection.grpc
    options = {**published["channel_options"], "grpc.service_config": json.dumps(published["service_config"])}
    target = published["token_target" if token_tls else "target"]
    tls = token_tls or credentials(pool.connection, "application")
    return grpc.secure_channel(target, tls, [*options.items(), OWN_CONNECTION[0]])


def partition_channel(pool: PoolAccess, index: int, client: str = "application") -> grpc.Channel:
    """Return a channel to one partition, with default settings."""
    endpoint = pool.connection.partitions[index].endpoint
    return grpc.secure_channel(endpoint, credentials(pool.connection, client), OWN_CONNECTION)


def reason(call: Any) -> str:
    """Return "OK", the reason of a typed error, or the code and message of an untyped one."""
    if call.code() is grpc.StatusCode.OK:
        return "OK"
    status, info = rpc_status.from_call(call), error_details_pb2.ErrorInfo()
    if status is not None and status.details[0].Unpack(info):
        return info.reason
    return f"{call.code().name}: {call.details()}"
