"""A thin etcd client that sends transactions without retries, watches for changes and reads in bulk.

The pool relies on only two properties of etcd: a committed transaction stays committed, and a single watch
delivers every revision in order. Its correctness never depends on etcd's leases, progress notifications or
the freshness of reads (see docs/development/store.md).

Both properties hold only within one cluster. So the client checks an endpoint before it sends a request, and
accepts a response only from the member, and in the Raft term, that it has checked. A member cannot leave its
cluster for one of its own without beginning a new term.
"""

from __future__ import annotations

import threading
import time
from collections.abc import Iterator, Mapping, Sequence
from contextlib import suppress
from dataclasses import dataclass, field
from pathlib import Path

import grpc

from hsm_pool import limits
from hsm_pool.common.health.member_health import MemberHealth
from hsm_pool.common.network import inner_channels, keepalive
from hsm_pool.common.process.threads import NO_THREAD, WorkerPool, try_start
from hsm_pool.common.settings import StoreSettings
from hsm_pool.partition.store.cluster_check import ClusterCheck
from mhsm.etcd.v3 import rpc_pb2, rpc_pb2_grpc

CALL_SECONDS = 1.0
"""The timeout for one etcd call. After a timeout, the call may or may not have taken effect."""

_MEMBER_SECONDS = 5.0
"""Deadline for a membership change."""

_COMPACTION_SECONDS = 5.0
"""Deadline for a compaction. etcd continues compacting after it passes."""

_DEFRAGMENT_SECONDS = 120.0
"""Deadline for a defragmentation, in which a member rewrites its whole database."""

_STOP_POLL_SECONDS = 0.2
"""How often a wait for a defragmentation checks whether the partition is stopping."""

_AVOID_SECONDS = 2.0
"""How long an endpoint that failed is tried last; doubled with each failure in a row, up to 32 s."""

_CHECK_SECONDS = 5.0
"""How long the check of an endpoint's cluster counts, unless the endpoint fails or the term changes."""

_PAGE_RECORDS = 500
"""Page size for bulk reads."""

_GROUP_OPERATIONS = 40
"""The number of operations in each nested transaction.

etcd limits the operations of all nesting levels together to 128 by default, and three levels of this size
fit.
"""

_DELETE = rpc_pb2.Event.DELETE

CHANNEL_OPTIONS = (
    ("grpc.enable_retries", 0),
    *keepalive.ETCD,  # call deadlines and watch stall detection notice a stuck member sooner
    # The timeout of a handshake, which needs two round trips where a call needs one.
    ("grpc.min_reconnect_backoff_ms", int(2_000 * CALL_SECONDS)),
    ("grpc.initial_reconnect_backoff_ms", 50),
    ("grpc.max_reconnect_backoff_ms", 300),
    ("grpc.use_local_subchannel_pool", 1),
    ("grpc.max_receive_message_length", 64 * 1024 * 1024),
    # The thread that iterates over a watch receives its events itself, instead of being woken by another.
    # gRPC then keeps about 16 KiB of each watch that is cancelled, which happens only at a stall or a reload.
    ("SingleThreadedUnaryStream", 1),
)


class EtcdError(Exception):
    """An etcd call failed or got no response. Unless this is :class:`Rejected`, it may have taken effect."""


class Rejected(EtcdError):
    """etcd rejected the transaction for having too many operations or bytes. Nothing was changed."""


class ForeignCluster(EtcdError):
    """The endpoint does not lead to the pool's cluster."""


class Compacted(Exception):
    """The watch requested a compacted revision. The caller must reload all data."""


@dataclass(frozen=True, slots=True)
class Committed:
    """A successful transaction. ``read`` is the value of its ``read_key``, if it had one."""

    revision: int
    read: bytes | None = None


@dataclass(frozen=True, slots=True)
class Conflict:
    """The result of an etcd transaction whose compare condition was false. Nothing was changed."""


@dataclass(frozen=True, slots=True)
class KeyValue:
    """An etcd key, without the pool's prefix, and its value. The value is None if the key was deleted."""

    key: str
    value: bytes | None


@dataclass(frozen=True, slots=True)
class Revision:
    """All key changes of one etcd transaction, in the order in which the watch delivered them."""

    revision: int
    changes: tuple[KeyValue, ...]


@dataclass(frozen=True, slots=True)
class MemberStatus:
    size_bytes: int
    """The size of the database file."""
    in_use_bytes: int
    """The size of the database file without its free pages."""
    alarm: bool
    """Whether the NOSPACE alarm is raised: a member hit its quota, and writes fail until it is disarmed."""
    corrupt: bool
    """Whether the CORRUPT alarm is raised: members disagree, and writes fail until an operator acts."""
    version: str
    revision: int


@dataclass(slots=True)
class _Endpoint:
    number: int
    address: str
    channel: grpc.Channel
    kv: rpc_pb2_grpc.KVStub
    watch: grpc.UnaryStreamMultiCallable[rpc_pb2.WatchRequest, rpc_pb2.WatchResponse]
    maintenance: rpc_pb2_grpc.MaintenanceStub
    cluster: rpc_pb2_grpc.ClusterStub
    avoid_until: float = float("-inf")
    failures: int = 0
    checked_until: float = float("-inf")
    checked_terms: dict[tuple[int, int], int] = field(default_factory=dict)
    """The Raft term of the last check, by cluster ID and member ID. A load balancer has several members."""


class EtcdClient:
    """An etcd client for the keys under one pool's prefix. Thread-safe; call :meth:`close` when done.

    ``index`` is the partition's. ``cluster_file`` stores which cluster is the pool's.
    """

    def __init__(self, settings: StoreSettings, index: int = 0, cluster_file: Path | None = None) -> None:
        credentials = inner_channels.credentials(settings.identity)
        self._prefix = settings.prefix
        self._endpoints = [self._open(*each, credentials) for each in enumerate(settings.endpoints)]
        self._cluster = ClusterCheck(settings, index, cluster_file, self._list_members_of_all)
        self._lock = threading.Lock()
        # Not gRPC's futures: if their thread fails to start once, no later one on the channel completes.
        self._workers = WorkerPool(2 * len(self._endpoints) + 1, "store-call", reserved=0)
        self._watched = self._endpoints[0]
        """The endpoint of the latest watch."""

    @staticmethod
    def _open(number: int, address: str, credentials: grpc.ChannelCredentials) -> _Endpoint:
        channel = inner_channels.open_channel(address, credentials, CHANNEL_OPTIONS)
        return _Endpoint(
            number,
            address,
            channel,
            rpc_pb2_grpc.KVStub(channel),
            # etcd declares a stream of requests. One request is the same on the wire, and its watch stays
            # open, so gRPC needs no thread to send requests.
            channel.unary_stream(
                "/etcdserverpb.Watch/Watch",
                rpc_pb2.WatchRequest.SerializeToString,
                rpc_pb2.WatchResponse.FromString,
            ),
            rpc_pb2_grpc.MaintenanceStub(channel),
            rpc_pb2_grpc.ClusterStub(channel),
        )

    @property
    def endpoint_count(self) -> int:
        return len(self._endpoints)

    @property
    def common_order(self) -> list[int]:
        """The indexes of the etcd endpoints, sorted by address so that all partitions get the same order."""
        return sorted(range(len(self._endpoints)), key=lambda number: self._endpoints[number].address)

    def close(self) -> None:
        """Close all channels. Calls in progress fail."""
        for endpoint in self._endpoints:
            endpoint.channel.close()
        self._workers.shutdown()

    def transact(
        self,
        compare_key: str | None,
        compare_value: bytes | None,
        puts: Mapping[str, bytes],
        deletes: Sequence[str] = (),
        read_key: str | None = None,
    ) -> Committed | Conflict:
        """Send one transaction, without retries. It also reads ``read_key``, if given.

        It commits only if ``compare_key`` has ``compare_value``, where a value of None requires that the key
        does not exist. If ``compare_key`` is None, it commits unconditionally.

        Raises:
            Rejected: etcd rejected the transaction; nothing was changed.
            EtcdError: There was no response; the transaction may have been committed.
        """
        request = rpc_pb2.TxnRequest()
        if compare_key is not None:
            comparison = request.compare.add(key=self._key(compare_key))
            if compare_value is None:
                comparison.target = rpc_pb2.Compare.CREATE
                comparison.create_revision = 0
            else:
                comparison.target = rpc_pb2.Compare.VALUE
                comparison.value = compare_value
        operations = [
            rpc_pb2.RequestOp(request_put=rpc_pb2.PutRequest(key=self._key(key), value=value))
            for key, value in puts.items()
        ]
        operations += [
            rpc_pb2.RequestOp(request_delete_range=rpc_pb2.DeleteRangeRequest(key=self._key(key)))
            for key in deletes
        ]
        request.success.extend(grouped(operations))
        if read_key is not None:
            request.success.add(request_range=rpc_pb2.RangeRequest(key=self._key(read_key)))
        endpoint = self._best()
        try:
            response = endpoint.kv.Txn(request, timeout=CALL_SECONDS)
        except grpc.RpcError as error:
            if error.code() == grpc.StatusCode.INVALID_ARGUMENT:  # etcd rejects before it proposes
                raise Rejected(_code(error)) from None
            self._failed(endpoint)
            raise EtcdError(_code(error)) from None
        self._confirm(endpoint, response.header)
        endpoint.failures = 0
        if not response.succeeded:
            return Conflict()
        read = None
        if read_key is not None:
            found = response.responses[-1].response_range.kvs
            read = found[0].value if found else None
        return Committed(response.header.revision, read)

    def get(self, key: str) -> bytes | None:
        """Read one key. The result may be stale.

        Raises:
            EtcdError: The store was not reached.
        """
        endpoint = self._best()
        try:
            response = endpoint.kv.Range(rpc_pb2.RangeRequest(key=self._key(key)), timeout=CALL_SECONDS)
        except grpc.RpcError as error:
            self._failed(endpoint)
            raise EtcdError(_code(error)) from None
        self._confirm(endpoint, response.header)
        return response.kvs[0].value if response.kvs else None

    def load(self, first: str = "", end: str = "", revision: int = 0) -> tuple[int, dict[str, bytes]]:
        """Read a range of keys at one revision, and return that revision and the values, which may be stale.

        ``end`` is exclusive, and "" is the end of the pool's keys. ``revision`` 0 is the newest.

        Raises:
            EtcdError: The store was not reached.
        """
        endpoint = self._best()
        found: dict[str, bytes] = {}
        start = self._key(first)
        limit = _PAGE_RECORDS
        range_end = self._key(end) if end else _after_prefix(self._key(""))
        while True:
            request = rpc_pb2.RangeRequest(key=start, range_end=range_end, limit=limit, revision=revision)
            try:
                response = endpoint.kv.Range(request, timeout=5 * CALL_SECONDS)
            except grpc.RpcError as error:
                if error.code() == grpc.StatusCode.RESOURCE_EXHAUSTED and limit > 1:
                    limit //= 2  # the page exceeds the message size limit
                    continue
                self._failed(endpoint)
                raise EtcdError(_code(error)) from None
            self._confirm(endpoint, response.header)
            revision = revision or response.header.revision
            for kv in response.kvs:
                found[_text(kv.key)[len(self._prefix) :]] = kv.value
            if not response.more:
                return revision, found
            start = response.kvs[-1].key + b"\x00"

    def watch(self, start_revision: int, stop: threading.Event) -> Iterator[Revision | None]:
        """Watch one etcd endpoint, and yield every revision in order, starting at ``start_revision``.

        The first item is None, which signals that the watch is established.

        Raises:
            EtcdError: The stream broke. The caller should watch again, starting after the last revision that
                it received.
            Compacted: ``start_revision`` has been compacted.
        """
        endpoint = self._watched = self._best()
        revisions = _Revisions(len(self._prefix))
        request = rpc_pb2.WatchCreateRequest(
            key=self._key(""),
            range_end=_after_prefix(self._key("")),
            start_revision=start_revision,
            # Otherwise a lagging watcher gets 1,000 revisions in one message of unbounded size.
            fragment=True,
        )
        call = endpoint.watch(rpc_pb2.WatchRequest(create_request=request))
        watcher = threading.Thread(
            target=lambda: (stop.wait(), call.cancel()), name="watch-cancel", daemon=True
        )
        if not try_start(watcher):
            call.cancel()
            raise EtcdError(NO_THREAD)
        try:
            for response in call:
                if response.compact_revision:
                    raise Compacted
                if response.canceled:
                    raise EtcdError("the watch was cancelled")
                self._confirm(endpoint, response.header)
                if response.created:
                    yield None
                yield from revisions.take(response)
        except grpc.RpcError as error:
            if not stop.is_set():
                self._failed(endpoint)
            raise EtcdError(_code(error)) from None
        finally:
            call.cancel()
            stop.set()
            watcher.join()
        raise EtcdError("the etcd watch stream ended")

    def compact(self, revision: int) -> None:
        """Discard the history before a revision, and wait until its space is freed.

        Raises:
            EtcdError: The outcome is unknown. A later compaction covers the same history.
        """
        endpoint = self._best()
        request = rpc_pb2.CompactionRequest(revision=revision, physical=True)
        try:
            endpoint.kv.Compact(request, timeout=_COMPACTION_SECONDS)
        except grpc.RpcError as error:
            if error.code() != grpc.StatusCode.OUT_OF_RANGE:
                raise EtcdError(_code(error)) from None

    def member_status(self, number: int) -> MemberStatus:
        """Return the status of the member at endpoint index ``number``; 0 is on the partition's own node.

        Raises:
            EtcdError: The member did not respond.
        """
        try:
            response = self._endpoints[number].maintenance.Status(
                rpc_pb2.StatusRequest(), timeout=CALL_SECONDS
            )
        except grpc.RpcError as error:
            raise EtcdError(_code(error)) from None
        return _member_status(response)

    def member_health(self) -> list[MemberHealth]:
        """Check all endpoints at once, within ``CALL_SECONDS``. Nothing is written."""
        read = rpc_pb2.RangeRequest(key=self._key(""), keys_only=True)
        reads = [self._workers.submit(each.kv.Range, read, timeout=CALL_SECONDS) for each in self._endpoints]
        lists = self._list_members_of_all()
        accepted = {
            number: listed
            for number, listed in enumerate(lists)
            if listed and self._accepts(self._endpoints[number], listed)
        }
        health = []
        for number, linearizable_read in enumerate(reads):
            if number in accepted:
                has_quorum = linearizable_read.exception() is None
                health.append(MemberHealth.HEALTHY if has_quorum else MemberHealth.NO_QUORUM)
            elif lists[number] or self._cluster.is_removed(number, accepted.values()):
                health.append(MemberHealth.FOREIGN)
            else:
                health.append(MemberHealth.UNREACHABLE)
        return health

    def first_member_health(self) -> MemberHealth:
        """Check the member on this partition's node. A healthy one costs a single call."""
        endpoint = self._endpoints[0]
        read = rpc_pb2.RangeRequest(key=self._key(""), keys_only=True)
        with suppress(grpc.RpcError):
            if _is_checked(endpoint, endpoint.kv.Range(read, timeout=CALL_SECONDS).header):
                return MemberHealth.HEALTHY
        return self.member_health()[0]

    def reads(self, number: int) -> bool:
        """Return whether a member responds to a read, which it does not while it is being defragmented."""
        request = rpc_pb2.RangeRequest(key=self._key(""), serializable=True, keys_only=True)
        try:
            self._endpoints[number].kv.Range(request, timeout=CALL_SECONDS)
        except grpc.RpcError:
            return False
        return True

    def defragment(self, number: int, stop: threading.Event) -> None:
        """Defragment a member's database file, and wait until that ends or ``stop`` is set.

        The member serves no requests meanwhile.

        Raises:
            EtcdError: The call failed or ``stop`` was set. The member may still be defragmenting.
        """
        maintenance = self._endpoints[number].maintenance
        if not self._workers.prepare_thread():
            raise EtcdError(NO_THREAD)
        call = self._workers.submit(
            maintenance.Defragment, rpc_pb2.DefragmentRequest(), timeout=_DEFRAGMENT_SECONDS
        )
        while True:
            try:
                call.result(timeout=_STOP_POLL_SECONDS)
                return
            except TimeoutError:
                if stop.is_set():
                    raise EtcdError(
                        "stopped waiting for defragmentation because the partition is stopping"
                    ) from None
            except grpc.RpcError:
                raise EtcdError("defragmentation of the etcd member failed") from None

    def disarm(self) -> None:
        """Clear etcd's NOSPACE alarm. The next write raises it again if a member is still over its quota.

        Other alarms are not cleared. Unlike NOSPACE, the CORRUPT alarm is not raised again by the next write,
        so clearing it would let the pool use a corrupt database and lose data.

        Raises:
            EtcdError: The outcome is unknown.
        """
        maintenance = self._best().maintenance
        try:
            raised = maintenance.Alarm(
                rpc_pb2.AlarmRequest(action=rpc_pb2.AlarmRequest.GET, alarm=rpc_pb2.NOSPACE),
                timeout=CALL_SECONDS,
            )
            for member in raised.alarms:
                if member.alarm == rpc_pb2.NOSPACE:
                    request = rpc_pb2.AlarmRequest(
                        action=rpc_pb2.AlarmRequest.DEACTIVATE, member_id=member.member_id, alarm=member.alarm
                    )
                    maintenance.Alarm(request, timeout=CALL_SECONDS)
        except grpc.RpcError as error:
            raise EtcdError(_code(error)) from None

    def members(self) -> dict[str, int]:
        """Return the ids of the etcd members by peer URL. The result may be stale.

        Raises:
            EtcdError: The store was not reached.
        """
        listed = self._check(self._best())
        return {url: member.ID for member in listed.members for url in member.peerURLs}

    def replace_member(self, member_id: int, peer_url: str) -> None:
        """Remove the member with this id, and add a new member at this peer URL.

        Idempotent: steps that are already complete are skipped.

        Raises:
            EtcdError: The outcome is unknown, or etcd does not accept the change at the moment.
        """
        endpoint = self._best()
        try:
            if member_id and member_id in self.members().values():
                request = rpc_pb2.MemberRemoveRequest(ID=member_id)
                endpoint.cluster.MemberRemove(request, timeout=_MEMBER_SECONDS)
            if peer_url not in self.members():
                endpoint.cluster.MemberAdd(
                    rpc_pb2.MemberAddRequest(peerURLs=[peer_url]), timeout=_MEMBER_SECONDS
                )
        except grpc.RpcError as error:
            raise EtcdError(_code(error)) from None
        # A member's list may lag, so report success only when the change is visible.
        if self.members().get(peer_url) in {None, member_id}:
            raise EtcdError("the etcd membership change is not visible yet")

    def nearest_status(self) -> MemberStatus | None:
        """Return the status of the preferred etcd member, or None if it does not respond.

        Only one member is asked. If it fails, later calls prefer the other members.
        """
        endpoint = self._preferred()
        try:
            return _member_status(endpoint.maintenance.Status(rpc_pb2.StatusRequest(), timeout=CALL_SECONDS))
        except grpc.RpcError:
            self._failed(endpoint)
            return None

    def watch_stalled(self) -> None:
        """Mark the watch's endpoint as failed, so that later calls prefer the other endpoints."""
        self._failed(self._watched)

    def _best(self) -> _Endpoint:
        """Return the preferred endpoint that leads to the pool's cluster, or raise EtcdError."""
        for _ in self._endpoints:
            endpoint = self._preferred()
            with suppress(ForeignCluster):
                if time.monotonic() >= endpoint.checked_until:
                    self._check(endpoint)
                return endpoint
        raise ForeignCluster("no endpoint leads to the pool's etcd cluster")

    def _confirm(self, endpoint: _Endpoint, header: rpc_pb2.ResponseHeader) -> None:
        """Raise EtcdError unless the response with this header is from the pool's cluster."""
        if _is_checked(endpoint, header):
            return
        current = self._check(endpoint).header
        if _sender(current) != _sender(header) or current.raft_term < header.raft_term:
            raise EtcdError("another etcd member has responded at the same endpoint")

    def _check(self, endpoint: _Endpoint) -> rpc_pb2.MemberListResponse:
        """Return the endpoint's member list. Raise EtcdError unless it is that of the pool's cluster."""
        listed = _list_members(endpoint)
        if listed is not None and self._accepts(endpoint, listed):
            return listed
        self._failed(endpoint)
        if listed is None:
            raise EtcdError("the etcd member did not list its cluster's members")
        raise ForeignCluster(f"{endpoint.address} does not lead to the pool's etcd cluster")

    def _accepts(self, endpoint: _Endpoint, listed: rpc_pb2.MemberListResponse) -> bool:
        if not self._cluster.accepts(endpoint.number, listed):
            endpoint.checked_until = float("-inf")
            endpoint.checked_terms.clear()
            return False
        endpoint.checked_terms[_sender(listed.header)] = listed.header.raft_term
        endpoint.checked_until = time.monotonic() + _CHECK_SECONDS
        return True

    def _list_members_of_all(self) -> list[rpc_pb2.MemberListResponse | None]:
        calls = [self._workers.submit(_list_members, endpoint) for endpoint in self._endpoints]
        return [call.result() for call in calls]

    def _preferred(self) -> _Endpoint:
        now = time.monotonic()
        with self._lock:
            for endpoint in self._endpoints:
                if now >= endpoint.avoid_until:
                    return endpoint
            return min(self._endpoints, key=lambda endpoint: endpoint.avoid_until)

    def _failed(self, endpoint: _Endpoint) -> None:
        with self._lock:
            endpoint.checked_until = float("-inf")  # its member may restart with other data
            endpoint.failures = min(endpoint.failures + 1, 5)
            endpoint.avoid_until = time.monotonic() + _AVOID_SECONDS * 2 ** (endpoint.failures - 1)

    def _key(self, key: str) -> bytes:
        return (self._prefix + key).encode()


def _list_members(endpoint: _Endpoint) -> rpc_pb2.MemberListResponse | None:
    """Return None if the member does not respond. It responds from its own state, even without a quorum."""
    try:
        listed: rpc_pb2.MemberListResponse = endpoint.cluster.MemberList(
            rpc_pb2.MemberListRequest(), timeout=CALL_SECONDS
        )
    except grpc.RpcError:
        return None
    return listed


def _sender(header: rpc_pb2.ResponseHeader) -> tuple[int, int]:
    return header.cluster_id, header.member_id


def _is_checked(endpoint: _Endpoint, header: rpc_pb2.ResponseHeader) -> bool:
    return endpoint.checked_terms.get(_sender(header)) == header.raft_term


def grouped(operations: list[rpc_pb2.RequestOp]) -> list[rpc_pb2.RequestOp]:
    """Group operations into nested transactions if they exceed etcd's limit on operations per transaction.

    Writing all versions of one certificate can exceed that limit.
    """
    if len(operations) <= limits.OPERATIONS_PER_TRANSACTION_MAX:
        return operations
    while len(operations) > _GROUP_OPERATIONS:
        operations = [
            rpc_pb2.RequestOp(request_txn=rpc_pb2.TxnRequest(success=operations[first:][:_GROUP_OPERATIONS]))
            for first in range(0, len(operations), _GROUP_OPERATIONS)
        ]
    return operations


class _Revisions:
    """Reassembles revisions from watch responses, which may contain several revisions or a fragment.

    At most one revision is buffered, and etcd limits a transaction to 1.5 MiB.
    """

    def __init__(self, prefix_length: int) -> None:
        self._prefix_length = prefix_length
        self._revision = 0
        self._changes: list[KeyValue] = []
        """The changes of ``_revision`` that have arrived so far, and have not been yielded."""

    def take(self, response: rpc_pb2.WatchResponse) -> Iterator[Revision]:
        """Add a watch response to the buffer, and yield each etcd revision that is now complete."""
        for event in response.events:
            kv = event.kv
            if kv.mod_revision != self._revision:
                yield from self._flush()
                self._revision = kv.mod_revision
            key = _text(kv.key)[self._prefix_length :]
            self._changes.append(KeyValue(key, None if event.type == _DELETE else kv.value))
        if not response.fragment:
            yield from self._flush()

    def _flush(self) -> Iterator[Revision]:
        if self._changes:
            yield Revision(self._revision, tuple(self._changes))
            self._changes = []


def _member_status(response: rpc_pb2.StatusResponse) -> MemberStatus:
    full, corrupt = (
        any(rpc_pb2.AlarmType.Name(alarm) in text for text in response.errors)
        for alarm in (rpc_pb2.NOSPACE, rpc_pb2.CORRUPT)
    )
    return MemberStatus(
        response.db_size, response.db_size_in_use, full, corrupt, response.version, response.header.revision
    )


def _text(key: bytes) -> str:
    """Decode an etcd key. Invalid UTF-8 is replaced, so another program's key cannot crash the reader."""
    return key.decode(errors="replace")


def _after_prefix(prefix: bytes) -> bytes:
    return prefix[:-1] + bytes([prefix[-1] + 1])


def _code(error: grpc.RpcError) -> str:
    return str(error.code().name)
