"""An attacker's view of the store: reads and writes the pool's etcd keys, bypassing the partitions."""

from __future__ import annotations

from collections.abc import Mapping
from typing import Self

import grpc

from hsm_pool.client.connection import Connection
from hsm_pool.tools.harness.local_pool import tls_credentials
from mhsm.etcd.v3 import rpc_pb2, rpc_pb2_grpc


class ChainAdvanced(Exception):
    """The head of the chain differs from the expected one; nothing was written."""


class StoreAccess:
    """Reads and writes raw keys, without the pool's prefix."""

    def __init__(self, connection: Connection, index: int = 0) -> None:
        self._prefix = connection.store["prefix"].encode()
        self._channel = grpc.secure_channel(
            connection.partitions[index].store_endpoint,
            tls_credentials(connection.store),
            options=[("grpc.max_receive_message_length", 256 * 1024 * 1024)],
        )
        self._kv = rpc_pb2_grpc.KVStub(self._channel)
        self.expected_head: bytes | None = None
        """If set, the next write is done only while this is the head of the chain."""
        self.maintenance = rpc_pb2_grpc.MaintenanceStub(self._channel)

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_: object) -> None:
        self._channel.close()

    def dump(self) -> dict[str, bytes]:
        """Return all keys and values under the pool's prefix."""
        end = self._prefix[:-1] + bytes([self._prefix[-1] + 1])
        response = self._kv.Range(rpc_pb2.RangeRequest(key=self._prefix, range_end=end), timeout=60)
        return {kv.key[len(self._prefix) :].decode(): kv.value for kv in response.kvs}

    def head(self) -> bytes:
        """Return only the head of the chain, which is faster than a dump."""
        response = self._kv.Range(rpc_pb2.RangeRequest(key=self._prefix + b"head"), timeout=60)
        return bytes(response.kvs[0].value)

    def records(self) -> dict[str, bytes]:
        """Return the sealed records."""
        return {key: value for key, value in self.dump().items() if key.startswith("record/")}

    def write(self, puts: Mapping[str, bytes], deletes: tuple[str, ...] = ()) -> None:
        """Write in one transaction, conditional only on ``expected_head`` if that is set.

        Raises:
            ChainAdvanced: The head is not the expected one.
        """
        request = rpc_pb2.TxnRequest()
        if self.expected_head is not None:
            request.compare.add(
                result=rpc_pb2.Compare.EQUAL,
                target=rpc_pb2.Compare.VALUE,
                key=self._prefix + b"head",
                value=self.expected_head,
            )
        for key, value in puts.items():
            put = rpc_pb2.PutRequest(key=self._prefix + key.encode(), value=value)
            request.success.add(request_put=put)
        for key in deletes:
            delete = rpc_pb2.DeleteRangeRequest(key=self._prefix + key.encode())
            request.success.add(request_delete_range=delete)
        if not self._kv.Txn(request, timeout=60).succeeded:
            raise ChainAdvanced
        self.expected_head = None

    def restore(self, snapshot: Mapping[str, bytes]) -> None:
        """Restore a dump, in batches within etcd's transaction limit."""
        gone = [key for key in self.dump() if key not in snapshot]
        items = list(snapshot.items())
        for start in range(0, len(items), 100):
            self.write(dict(items[start : start + 100]))
        for start in range(0, len(gone), 100):
            self.write({}, tuple(gone[start : start + 100]))
