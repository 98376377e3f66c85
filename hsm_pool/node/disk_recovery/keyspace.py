"""Rebuilds etcd's keys from a snapshot, or from a stopped member's database and log. It only reads."""

from __future__ import annotations

import fcntl
import os
import struct
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from dataclasses import dataclass, field
from pathlib import Path
from typing import Final

from google.protobuf.message import DecodeError

from hsm_pool.common.files.regular_files import open_regular_file
from hsm_pool.node.disk_recovery import bolt, wal
from mhsm.etcd.v3 import rpc_pb2
from mhsm.etcd.v3.wal_pb2 import InternalRaftRequest

_REVISION_BYTES: Final = 17
"""The size of a key in the database. That of a deletion has one more byte."""
_LOG_ALONE: Final = "; try a copy of the disk without that file, because a young pool's log is complete"


class Unusable(Exception):
    """A source cannot be recovered. The message names the cause."""


@dataclass(slots=True)
class Keyspace:
    values: dict[bytes, bytes] = field(default_factory=dict)
    applied_index: int = 0
    """The last Raft index that the database includes."""
    alarms: set[tuple[int, int]] = field(default_factory=set)
    """The member ID and type of each active alarm."""
    unmet: list[tuple[bytes, bytes]] = field(default_factory=list)
    """The keys and values that the log's failed transactions expected. They reveal a gap before them."""
    unreadable_bytes: int = 0
    """How much data follows the log's last whole record."""

    def apply(self, request: InternalRaftRequest) -> None:
        """Apply a request as etcd would. Partitions write only with transactions."""
        alarm = (request.alarm.member_id, request.alarm.alarm)
        if request.alarm.action == rpc_pb2.AlarmRequest.ACTIVATE:
            self.alarms.add(alarm)
        elif request.alarm.action == rpc_pb2.AlarmRequest.DEACTIVATE:
            self.alarms.discard(alarm)
        elif not self.alarms:  # during an alarm, etcd logs a write and then rejects it
            self._transact(request.txn)

    def _transact(self, transaction: rpc_pb2.TxnRequest) -> None:
        for comparison in transaction.compare:
            # A comparison without a value requires that the key does not exist.
            if self.values.get(comparison.key, b"") != comparison.value:
                self.unmet.append((comparison.key, comparison.value))
                return
        for operation in transaction.success:
            match operation.WhichOneof("request"):
                case "request_put":
                    self.values[operation.request_put.key] = operation.request_put.value
                case "request_delete_range":
                    self.values.pop(operation.request_delete_range.key, None)
                case "request_txn":
                    self._transact(operation.request_txn)


def read_member(store: Path) -> Keyspace:
    snapshots = store / "member" / "snap"
    database = snapshots / "db"
    with _reading(database):
        keyspace = Keyspace()  # a young member's log is complete
        if database.exists():
            keyspace = read_database(database, _LOG_ALONE)
        # The member may have stopped after it received the leader's database, and before it renamed it.
        received = max(snapshots.glob("[0-9a-f]*.snap.db"), default=None)
        if received and int(received.name.partition(".")[0], 16) > keyspace.applied_index:
            keyspace = read_database(received)
    remedy = ""
    if keyspace.values:
        remedy = f"; {database} can be recovered alone, without the changes that only the log had"
    with _reading(store / "member" / "wal", remedy):
        requests, keyspace.unreadable_bytes = wal.read(store, keyspace.applied_index)
    for request in requests:
        keyspace.apply(request)
    return keyspace


def read_database(path: Path, remedy: str = "") -> Keyspace:
    keyspace = Keyspace()
    with _reading(path, remedy), os.fdopen(open_regular_file(path.resolve(), os.O_RDONLY), "rb") as file:
        if _is_in_use(file.fileno()):
            raise Unusable(f"etcd is using {path}: stop its pool first, with mhsm down")
        database = bolt.Database(file)
        keyspace.applied_index = int.from_bytes(dict(database.items(b"meta")).get(b"consistent_index", b""))
        for key, _ in database.items(b"alarm"):
            alarm = rpc_pb2.AlarmMember.FromString(key)
            keyspace.alarms.add((alarm.member_id, alarm.alarm))
        for revision, value in database.items(b"key"):
            stored = rpc_pb2.KeyValue.FromString(value)
            if len(revision) > _REVISION_BYTES:
                keyspace.values.pop(stored.key, None)
            else:
                keyspace.values[stored.key] = stored.value
    return keyspace


def _is_in_use(descriptor: int) -> bool:
    with suppress(OSError):  # the file system may have no locks
        try:
            fcntl.flock(descriptor, fcntl.LOCK_SH | fcntl.LOCK_NB)
        except BlockingIOError:
            return True
    return False


@contextmanager
def _reading(path: Path, remedy: str = "") -> Iterator[None]:
    try:
        yield
    except OSError as error:
        raise Unusable(f"cannot read {error.filename or path}: {error.strerror}{remedy}") from None
    except bolt.UnknownFormat:
        raise Unusable(f"{path} does not begin like an etcd database or snapshot{remedy}") from None
    except ValueError as error:
        raise Unusable(f"{path} is damaged: {error}{remedy}") from None
    except (DecodeError, struct.error):
        raise Unusable(f"{path} is damaged: an entry is malformed{remedy}") from None
