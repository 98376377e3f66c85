"""The store client against responses that a real etcd gives only in races."""

from __future__ import annotations

import threading
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, closing, nullcontext

import grpc
import pytest

from hsm_pool.common.network import inner_channels
from hsm_pool.common.settings import StoreSettings
from hsm_pool.partition.store import etcd_client
from hsm_pool.partition.store.etcd_client import Compacted, EtcdClient, EtcdError
from mhsm.etcd.v3 import rpc_pb2


@pytest.fixture
def connect(monkeypatch):
    """Return a client of a server whose methods get the call's context, and return a list of responses."""
    monkeypatch.setattr(inner_channels, "credentials", lambda _: grpc.local_channel_credentials())
    monkeypatch.setattr(etcd_client, "CALL_SECONDS", 20.0)
    monkeypatch.setattr(etcd_client, "CHANNEL_OPTIONS", ())

    def handler(method):
        return grpc.unary_stream_rpc_method_handler(
            lambda _, context: (response.SerializeToString() for response in method(context))
        )

    with ExitStack() as stack:

        def connect(service, **methods):
            handlers = {name: handler(method) for name, method in methods.items()}
            generic = grpc.method_handlers_generic_handler(f"etcdserverpb.{service}", handlers)
            listing = {"MemberList": handler(lambda _: [rpc_pb2.MemberListResponse()])}
            default = grpc.method_handlers_generic_handler("etcdserverpb.Cluster", listing)
            server = grpc.server(stack.enter_context(ThreadPoolExecutor()), [generic, default])
            port = server.add_secure_port("127.0.0.1:0", grpc.local_server_credentials())
            server.start()
            stack.callback(server.stop, None)
            settings = StoreSettings((f"127.0.0.1:{port}",), None, "pool/", (), 2**30)
            return stack.enter_context(closing(EtcdClient(settings)))

        yield connect


@pytest.mark.parametrize(("compact_revision", "error"), [(0, EtcdError), (7, Compacted)])
def test_a_cancelled_watch_is_not_established(connect, compact_revision, error):
    response = rpc_pb2.WatchResponse(created=True, canceled=True, compact_revision=compact_revision)
    client = connect("Watch", Watch=lambda _: [response])
    with closing(client.watch(1, threading.Event())) as watch, pytest.raises(error):
        next(watch)


def test_a_compaction_fails_unless_it_was_already_done(connect):
    codes = iter([grpc.StatusCode.OUT_OF_RANGE, grpc.StatusCode.UNAVAILABLE])
    client = connect("KV", Compact=lambda context: context.abort(next(codes), ""))
    client.compact(1)
    with pytest.raises(EtcdError):
        client.compact(1)


def test_a_stop_ends_the_wait_for_a_defragmentation(connect):
    stop = threading.Event()
    finished = threading.Event()

    def defragment(_):
        stop.set()
        finished.wait(10)
        return [rpc_pb2.DefragmentResponse()]

    with pytest.raises(EtcdError):
        connect("Maintenance", Defragment=defragment).defragment(0, stop)
    finished.set()


@pytest.mark.parametrize(("listed", "is_visible"), [([], False), ([1], False), ([2], True)])
def test_a_replacement_succeeds_only_when_the_new_member_is_listed(connect, listed, is_visible):
    members = [rpc_pb2.Member(ID=number, peerURLs=["peer"]) for number in listed]
    client = connect(
        "Cluster",
        MemberList=lambda _: [rpc_pb2.MemberListResponse(members=members)],
        MemberRemove=lambda _: [rpc_pb2.MemberRemoveResponse()],
        MemberAdd=lambda _: [rpc_pb2.MemberAddResponse()],
    )
    with nullcontext() if is_visible else pytest.raises(EtcdError):
        client.replace_member(1, "peer")
