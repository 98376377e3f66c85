"""Disks for recovery tests, written from the history of an in-process pool."""

from __future__ import annotations

from hsm_pool.node.etcd.wal import crc32c
from hsm_pool.partition.backup import disk_copy
from mhsm.etcd.v3 import rpc_pb2, wal_pb2
from tests.support import member_logs


def copy_of(pool):
    return disk_copy.extract(pool.connection.pool_id, pool._store.load()[1])


def transactions(pool):
    """Return the requests that extended the pool's chain, as etcd logs them."""
    prefix = f"/mhsm/{pool.connection.pool_id}/".encode()
    requests = []
    head = b""
    for revision in list(pool._store._history):
        changes = {change.key.encode(): change.value for change in revision.changes}
        if b"head" not in changes:
            continue
        request = wal_pb2.InternalRaftRequest()
        request.txn.compare.add(key=prefix + b"head", value=head)
        for key, value in changes.items():
            if value is None:
                request.txn.success.add(request_delete_range=rpc_pb2.DeleteRangeRequest(key=prefix + key))
            else:
                request.txn.success.add(request_put=rpc_pb2.PutRequest(key=prefix + key, value=value))
        requests.append(request)
        head = changes[b"head"]
    return requests


def put_all(pool_id, values):
    """Return one request that stores a pool's whole content."""
    request = wal_pb2.InternalRaftRequest()
    for key, value in values.items():
        put = rpc_pb2.PutRequest(key=f"/mhsm/{pool_id}/{key}".encode(), value=value)
        request.txn.success.add(request_put=put)
    return request


def write_log(store, requests, indexes=None, *, terms=None, commit=0):
    """Create a member that has only a log. By default, it has one term and no commit index."""
    indexes = indexes or range(1, len(requests) + 1)
    terms = terms or [1] * len(requests)
    messages = [
        (2, wal_pb2.RaftEntry(term=term, index=index, data=request.SerializeToString()))
        for index, term, request in zip(indexes, terms, requests, strict=True)
    ]
    if commit:
        messages.append((3, wal_pb2.HardState(term=terms[-1], commit=commit)))
    records = []
    checksum = 0
    for kind, message in messages:
        data = message.SerializeToString()
        checksum = crc32c(data, checksum)
        records.append(wal_pb2.WalRecord(type=kind, crc=checksum, data=data).SerializeToString())
    member_logs.append(store, *records, b"")  # an empty record has the zeros that end a segment
    return store
