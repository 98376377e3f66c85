"""Asks the other etcd members how large the database is that a new member would receive.

Like :mod:`membership`, it works with any firmware, and runs in a short-lived child process.
"""

from __future__ import annotations

import sys
from collections.abc import Iterable
from contextlib import suppress
from typing import Final

import grpc

from hsm_pool.common.network import inner_channels
from hsm_pool.common.process import interpreter
from hsm_pool.common.settings import Identity, StoreMemberSettings

_CALL_SECONDS: Final = 2.0


def command(member: StoreMemberSettings, endpoints: Iterable[str]) -> list[str]:
    """Return a command that prints the result of :func:`query`."""
    tls = member.client_identity
    return interpreter.module_command(__name__, tls.certificate_file, tls.key_file, tls.ca_file, *endpoints)


def query(identity: Identity, endpoints: Iterable[str]) -> int:
    """Return the bytes of the largest database file, or 0 if no member responds."""
    from mhsm.etcd.v3 import rpc_pb2, rpc_pb2_grpc  # the node agent does not need these modules

    credentials = inner_channels.credentials(identity)
    largest = 0
    for endpoint in endpoints:
        with inner_channels.open_channel(endpoint, credentials) as channel, suppress(grpc.RpcError):
            stub = rpc_pb2_grpc.MaintenanceStub(channel)
            largest = max(largest, stub.Status(rpc_pb2.StatusRequest(), timeout=_CALL_SECONDS).db_size)
    return largest


if __name__ == "__main__":
    print(query(Identity(*sys.argv[1:4]), sys.argv[4:]))
