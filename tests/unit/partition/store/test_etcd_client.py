"""G1, G2: the store client against a real etcd, with limited response sizes and under alarms."""

from __future__ import annotations

import contextlib
import threading
from collections.abc import Iterator, Sequence
from dataclasses import replace

import pytest

from hsm_pool import limits
from hsm_pool.common.health.member_health import MemberHealth
from hsm_pool.common.network import inner_channels
from hsm_pool.common.process.threads import NO_THREAD
from hsm_pool.common.settings import StoreSettings
from hsm_pool.partition.store import etcd_client
from hsm_pool.partition.store.etcd_client import Committed, EtcdClient, EtcdError, Rejected
from mhsm.etcd.v3 import rpc_pb2, rpc_pb2_grpc
from tests.support.slow_link import slow_link
from tests.support.thread_limit import no_new_threads
from tests.unit.partition.store.etcd_member import running_etcd

REPLY_BYTES_MAX = 5 * 1024 * 1024
"""Replaces 64 MiB so that tests write less data; etcd sends fragments of 4.5 MiB."""
VALUES = [bytes([number]) * 400_000 for number in range(3)]
REVISIONS = 8


@pytest.fixture(scope="module")
def store(tmp_path_factory: pytest.TempPathFactory) -> Iterator[StoreSettings]:
    with running_etcd(tmp_path_factory.mktemp("store")) as settings:
        yield settings


@pytest.fixture
def client(store: StoreSettings, monkeypatch: pytest.MonkeyPatch) -> Iterator[EtcdClient]:
    """A client that accepts responses of up to REPLY_BYTES_MAX and tolerates a slow disk."""
    monkeypatch.setattr(etcd_client, "CALL_SECONDS", 20.0)
    options = dict(etcd_client.CHANNEL_OPTIONS) | {
        "grpc.max_receive_message_length": REPLY_BYTES_MAX,
        "grpc.min_reconnect_backoff_ms": 60_000,  # the timeout of the TLS handshake
        "grpc.keepalive_timeout_ms": 60_000,
        "grpc.http2.ping_timeout_ms": 60_000,
    }
    monkeypatch.setattr(etcd_client, "CHANNEL_OPTIONS", tuple(options.items()))
    with contextlib.closing(EtcdClient(store)) as client:
        yield client


def write(client: EtcdClient, name: str) -> list[int]:
    """Write more than fits in one response, in revisions of three keys each, and return the revisions."""
    revisions = []
    for _ in range(REVISIONS):
        response = client.transact(None, None, {f"{name}/{key}": value for key, value in enumerate(VALUES)})
        assert isinstance(response, Committed)
        revisions.append(response.revision)
    return revisions


@pytest.mark.slow
def test_a_watcher_that_catches_up_gets_every_revision_whole(client: EtcdClient) -> None:
    """Regression: all revisions came in one oversized message, so the watch restarted forever."""
    written = write(client, "watched")
    delivered = []
    for revision in client.watch(written[0], threading.Event()):
        if revision is None:
            continue
        assert [(change.key, change.value) for change in revision.changes] == [
            (f"watched/{key}", value) for key, value in enumerate(VALUES)
        ]
        delivered.append(revision.revision)
        if revision.revision == written[-1]:
            break
    assert delivered == written


def test_a_table_of_large_records_is_read_in_smaller_pages(client: EtcdClient) -> None:
    for name in "abcde":
        client.transact(None, None, {f"table/{name}/{key}": value for key, value in enumerate(VALUES)})
    _, found = client.load()
    assert [found[f"table/{name}/{key}"] for name in "abcde" for key in range(3)] == VALUES * 5


VERSIONS = [f"many/{number}" for number in range(3 * (limits.VAULT_VERSIONS_MAX + 1))]
"""The records of the largest certificate with its key and secret, written and deleted atomically."""


def test_as_many_records_as_a_certificate_has_are_one_revision(client: EtcdClient) -> None:
    """G1: otherwise its purge, or a restore that must remove it, would fail and be retried forever."""
    result = client.transact(None, None, dict.fromkeys(VERSIONS, b"made"), read_key="many/0")
    assert isinstance(result, Committed)
    assert result.read == b"made"
    assert client.load("many/", "many0")[1] == dict.fromkeys(VERSIONS, b"made")
    gone = client.transact("many/0", b"made", {"many": b""}, VERSIONS)
    assert isinstance(gone, Committed)
    assert gone.revision == result.revision + 1
    assert client.load("many/", "many0")[1] == {}


def test_grouped_transaction_stays_within_etcds_operation_limit() -> None:
    """Etcd counts the operations at each nesting level and leaves the remainder to the level below."""

    def check(operations: Sequence[rpc_pb2.RequestOp], left: int) -> int:
        assert len(operations) <= left
        left -= len(operations)
        groups = [one.request_txn.success for one in operations if one.HasField("request_txn")]
        return len(operations) - len(groups) + sum(check(group, left) for group in groups)

    for count in (1, limits.OPERATIONS_PER_TRANSACTION_MAX, 129, len(VERSIONS) + 3, 40**3):
        one = rpc_pb2.RequestOp(request_put=rpc_pb2.PutRequest(key=b"k"))
        assert check(etcd_client.grouped([one] * count), 128) == count


def test_permanent_rejection_is_distinguished_from_an_unknown_outcome(client: EtcdClient) -> None:
    with pytest.raises(Rejected):
        client.transact(None, None, {"large": bytes(limits.MESSAGE_BYTES_MAX + 1)})


def test_the_largest_merge_from_another_region_fits_one_transaction(client: EtcdClient) -> None:
    assert isinstance(client.transact(None, None, {"merge": bytes(limits.MERGE_BYTES_MAX)}), Committed)
    client.transact(None, None, {}, ["merge"])


@pytest.mark.full
def test_a_member_is_reached_over_a_slow_link(store: StoreSettings) -> None:
    with (
        slow_link(store.endpoints[0], 0.6) as endpoint,
        contextlib.closing(EtcdClient(replace(store, endpoints=(endpoint,)))) as client,
    ):
        with contextlib.suppress(EtcdError):  # the handshake outlasts this call
            client.member_status(0)
        assert client.member_status(0).version


def test_keepalive_pings_respect_etcds_limits() -> None:
    """By default etcd allows a ping every 5 s, only during calls; otherwise it disconnects the watch."""
    options = dict(etcd_client.CHANNEL_OPTIONS)
    assert options["grpc.keepalive_time_ms"] > 5_000
    assert not options.get("grpc.keepalive_permit_without_calls")


def test_corruption_alarm_differs_from_a_full_store_and_is_never_disarmed(
    client: EtcdClient, store: StoreSettings
) -> None:
    """G1: accepting writes again would hide what one member lost."""
    channel = inner_channels.open_channel(store.endpoints[0], inner_channels.credentials(store.identity))
    with channel:
        alarm = rpc_pb2_grpc.MaintenanceStub(channel).Alarm
        change = {"member_id": 1, "alarm": rpc_pb2.CORRUPT}
        alarm(rpc_pb2.AlarmRequest(action=rpc_pb2.AlarmRequest.ACTIVATE, **change), timeout=60)
        try:
            status = client.member_status(0)
            assert (status.corrupt, status.alarm) == (True, False)
            with pytest.raises(EtcdError, match="DATA_LOSS"):
                client.transact(None, None, {"refused": b""})
            client.disarm()
            assert client.member_status(0).corrupt
        finally:
            alarm(rpc_pb2.AlarmRequest(action=rpc_pb2.AlarmRequest.DEACTIVATE, **change), timeout=60)
    status = client.member_status(0)
    assert (status.corrupt, status.alarm) == (False, False)


@pytest.mark.slow
def test_a_lack_of_threads_causes_only_errors_that_callers_retry(client: EtcdClient) -> None:
    with no_new_threads("store-call"), no_new_threads("watch-cancel"):
        assert client.member_health() == [MemberHealth.HEALTHY]
        with pytest.raises(EtcdError, match=NO_THREAD):
            next(client.watch(1, threading.Event()))
        with pytest.raises(EtcdError, match=NO_THREAD):
            client.defragment(0, threading.Event())
    with contextlib.closing(client.watch(1, threading.Event())) as watch:
        assert next(watch) is None
