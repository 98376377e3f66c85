"""Rebuilds etcd's keys from a snapshot, or from a stopped member's database and log. It only reads."""

from __future__ import annotations

import fcntl
import os
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from dataclasses import dataclass, field
from pathlib import Path
from typing import Final

from google.protobuf.message import DecodeError

from hsm_pool.common.files.regular_files import open_regular_file
from hsm_pool.node.etcd import bolt, member_data, wal
from mhsm.etcd.v3 import rpc_pb2
from mhsm.etcd.v3.wal_pb2 import InternalRaftRequest

DATABASE: Final = "member/snap/db"
_REVISION_BYTES: Final = 17
"""The size of a key in the database. That of a deletion has one more byte."""
_COUNTS_NESTED_PUTS_SINCE: Final = (3, 6)


class Unusable(Exception):
    """A source cannot be recovered. The message names the cause."""


class InUse(Unusable):
    """The files may be intact, but they are still changing."""


@dataclass(slots=True)
class Keyspace:
    """The keys that etcd would serve: those of its database, changed by each later entry of its log."""

    values: dict[bytes, bytes] = field(default_factory=dict)
    applied_index: int = 0
    """The last Raft index that the database includes."""
    alarms: set[tuple[int, int]] = field(default_factory=set)
    """The member ID and type of each active alarm."""
    unmet: list[tuple[bytes, bytes]] = field(default_factory=list)
    """The keys and values that the log's failed transactions expected. They reveal a gap before them."""
    log: wal.Log = field(default_factory=wal.Log)
    counts_nested_puts: bool = True
    """False if this version of etcd overlooks the puts of nested transactions when its quota is exhausted."""

    def apply(self, request: InternalRaftRequest) -> None:
        """Apply a request as etcd would. Partitions write only with transactions."""
        alarm = (request.alarm.member_id, request.alarm.alarm)
        if request.alarm.action == rpc_pb2.AlarmRequest.ACTIVATE:
            self.alarms.add(alarm)
        elif request.alarm.action == rpc_pb2.AlarmRequest.DEACTIVATE:
            self.alarms.discard(alarm)
        elif not self._is_rejected(request.txn):
            self._transact(request.txn)

    def _is_rejected(self, transaction: rpc_pb2.TxnRequest) -> bool:
        """During an alarm, etcd logs a write and then rejects it."""
        if not self.alarms:
            return False
        if any(kind != rpc_pb2.NOSPACE for _, kind in self.alarms):
            return True
        for operation in transaction.success:
            if operation.HasField("request_put"):
                return True
            if self.counts_nested_puts and self._is_rejected(operation.request_txn):
                return True
        return False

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

    def has_logged(self, value: bytes) -> bool:
        """Return whether an entry that was read from the log contains these bytes."""
        return any(value in entry.data for entry in (*self.log.applied, *self.log.entries))

    def has_skipped(self, key: bytes) -> bool:
        """Return whether a transaction that counts as applied expected the value that ``key`` still has."""
        value = self.values[key]
        for entry in self.log.applied:
            if value in entry.data:
                with suppress(DecodeError):
                    compared = InternalRaftRequest.FromString(entry.data).txn.compare
                    if any((each.key, each.value) == (key, value) for each in compared):
                        return True
        return False


def read_member(store: Path, *, with_database: bool = True, dropped_from: int | None = None) -> Keyspace:
    """Return a member's keys, without the log's entries from the Raft index ``dropped_from``.

    Without the database, the log must begin with the cluster's first entry.
    """
    database = store / DATABASE
    keyspace = Keyspace()
    if with_database:
        with _reading(database):
            if database.exists():
                keyspace = read_database(database)
            # The member may have stopped after it received the leader's database, and before it renamed it.
            received = max(database.parent.glob("[0-9a-f]*.snap.db"), default=None)
            if received and int(received.name.partition(".")[0], 16) > keyspace.applied_index:
                keyspace = read_database(received)
    remedy = ""
    if keyspace.values:
        remedy = f"; {database} can be recovered alone, without the changes that only the log had"
    elif not keyspace.applied_index:
        remedy = f"; {database} is missing or empty"
    stored = member_data.read(store, _COUNTS_NESTED_PUTS_SINCE)
    keyspace.counts_nested_puts = stored is None or stored.version >= _COUNTS_NESTED_PUTS_SINCE
    with _reading(store / "member" / "wal", remedy):
        keyspace.log = wal.read(store, keyspace.applied_index)
        for entry in keyspace.log.entries:
            if entry.index == dropped_from:
                break
            if entry.type == wal.NORMAL_ENTRY:
                keyspace.apply(InternalRaftRequest.FromString(entry.data))
    return keyspace


def read_database(path: Path) -> Keyspace:
    keyspace = Keyspace()
    with _reading(path), os.fdopen(open_regular_file(path.resolve(), os.O_RDONLY), "rb") as file:
        if _is_in_use(file.fileno()):
            raise InUse(f"etcd is using {path}: stop its pool first, with mhsm down")
        database = bolt.Database(file)
        keyspace.applied_index = member_data.applied_index(database)
        for key, _ in database.items(b"alarm"):
            alarm = rpc_pb2.AlarmMember.FromString(key)
            keyspace.alarms.add((alarm.member_id, alarm.alarm))
        for revision, stored in member_data.stored_keys(database):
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
    except DecodeError:
        raise Unusable(f"{path} is damaged: an entry is malformed{remedy}") from None
