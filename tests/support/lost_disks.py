"""Disks for recovery tests, written from the history of an in-process pool."""

from __future__ import annotations

from hsm_pool.node.disk_recovery.wal import crc32c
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


def write_log(store, requests, indexes=None):
    """Create a member that has only a log, in which nothing is marked as committed."""
    records = []
    checksum = 0
    for index, request in zip(indexes or range(1, len(requests) + 1), requests, strict=True):
        data = wal_pb2.RaftEntry(index=index, data=request.SerializeToString()).SerializeToString()
        checksum = crc32c(data, checksum)
        records.append(wal_pb2.WalRecord(type=2, crc=checksum, data=data).SerializeToString())
    member_logs.append(store, *records)
    return store
