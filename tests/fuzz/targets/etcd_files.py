"""The database and the write-ahead log of a lost pool's etcd member."""

from __future__ import annotations

import tempfile
from collections.abc import Callable
from pathlib import Path

from hsm_pool.node.disk_recovery import keyspace
from hsm_pool.node.disk_recovery.raft_history import RaftHistory
from hsm_pool.node.etcd import wal
from mhsm.etcd.v3 import rpc_pb2, wal_pb2
from tests.fuzz.target import Parser, Target
from tests.support import bolt_files, lost_disks, member_logs

_APPLIED_INDEX = 3


def _database() -> bytes:
    revisions = [
        (bytes([number]) * size, rpc_pb2.KeyValue(key=b"key-%d" % number, value=b"value").SerializeToString())
        for number, size in enumerate((17, 17, 18))
    ]
    return bolt_files.database(revisions, _APPLIED_INDEX)


def _logs() -> list[bytes]:
    put = {"request_put": {"key": b"head", "value": b"value"}}
    requests = [
        {"cluster_version_set": {"version": b"3.5.0"}},
        {"txn": {"compare": [{"key": b"head"}], "success": [put]}},
        {"alarm": {"action": "ACTIVATE", "alarm": "NOSPACE"}},
        {"txn": {"success": [{"request_txn": {"success": [put]}}]}},
        {"alarm": {"action": "DEACTIVATE", "alarm": "NOSPACE"}},
        {"txn": {"success": [{"request_delete_range": {"key": b"head"}}]}},
    ]
    messages = [wal_pb2.InternalRaftRequest(**request) for request in requests]
    with tempfile.TemporaryDirectory() as directory:
        lost_disks.write_log(
            Path(directory), messages, [1, 2, 3, 4, 4, 5], terms=[1, 1, 1, 1, 2, 2], commit=4
        )
        return [member_logs.segment_of(Path(directory)).read_bytes()]


def _read(database: bytes, log: bytes) -> None:
    with tempfile.TemporaryDirectory() as directory:
        store = Path(directory)
        for file, content in ((store / keyspace.DATABASE, database), (member_logs.segment_of(store), log)):
            file.parent.mkdir(parents=True)
            file.write_bytes(content)
        RaftHistory.of(keyspace.read_member(store).log)


def _with_valid_checksums(data: bytes) -> bytes:
    """Turn each part between two markers into a record, so that the checks after the checksum run."""
    log = b""
    checksum = 0
    for part in data.split(b"\xff\xff")[:100]:
        checksum = wal.crc32c(part[1:], checksum)
        record = wal_pb2.WalRecord(type=sum(part[:1]), crc=checksum, data=part[1:]).SerializeToString()
        log += len(record).to_bytes(8, "little") + record + bytes(-len(record) % 8)
    return log


def _records() -> list[bytes]:
    (log,) = _logs()
    records = []
    for offset in member_logs.record_offsets(log)[:-1]:
        size = int.from_bytes(log[offset : offset + 7], "little")
        record = wal_pb2.WalRecord.FromString(log[offset + 8 : offset + 8 + size])
        records.append(bytes([record.type]) + record.data)
    return [b"\xff\xff".join(records)]


def _parser(name: str, parse: Callable[[bytes], None], seeds: Callable[[], list[bytes]]) -> Parser:
    return Parser(name, parse, (keyspace.Unusable,), seeds)


_DATABASE = _database()
(_LOG,) = _logs()
TARGET = Target(
    "etcd's database and write-ahead log",
    [
        _parser("database", lambda data: _read(data, _LOG), lambda: [_DATABASE]),
        _parser("log", lambda data: _read(_DATABASE, data), lambda: [_LOG]),
        _parser("log records", lambda data: _read(_DATABASE, _with_valid_checksums(data)), _records),
    ],
)
