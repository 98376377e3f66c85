"""G1: a member's ID counts as unused only if a live majority lists it without client URLs."""

from __future__ import annotations

from concurrent.futures import ThreadPoolExecutor

import grpc
import pytest

from hsm_pool.common.network import inner_channels
from hsm_pool.node.etcd import membership
from hsm_pool.node.etcd.disk_rule import Membership
from mhsm.etcd.v3 import rpc_pb2, rpc_pb2_grpc

PEER_URL = "https://a.invalid:2380"
OTHER = {"name": "b", "peerURLs": ["https://b.invalid:2380"]}
ADDED = {"peerURLs": [PEER_URL]}
INITIAL = {**ADDED, "name": "a"}
STARTED = {**INITIAL, "clientURLs": ["https://a.invalid:2379"]}
CLUSTERS = {
    "added": ([OTHER, ADDED], True, Membership.ADDED),
    "initial": ([OTHER, INITIAL], True, Membership.INITIAL),
    "started": ([OTHER, STARTED], True, Membership.USED),
    "removed": ([OTHER], True, Membership.USED),
    "no quorum": ([OTHER, INITIAL], False, Membership.NO_MAJORITY),
}


@pytest.mark.parametrize("case", CLUSTERS)
def test_the_member_list_shows_whether_an_id_was_used(monkeypatch, case):
    members, has_quorum, expected = CLUSTERS[case]

    def read(_request, context):
        if not has_quorum:
            context.abort(grpc.StatusCode.UNAVAILABLE, "no leader")
        return rpc_pb2.RangeResponse()

    store = rpc_pb2_grpc.KVServicer()
    store.Range = read
    cluster = rpc_pb2_grpc.ClusterServicer()
    cluster.MemberList = lambda *_: rpc_pb2.MemberListResponse(members=members)
    monkeypatch.setattr(inner_channels, "credentials", lambda _: grpc.local_channel_credentials())
    monkeypatch.setattr(membership, "_CALL_SECONDS", 60.0)
    with ThreadPoolExecutor(1) as threads:
        server = grpc.server(threads)
        rpc_pb2_grpc.add_KVServicer_to_server(store, server)
        rpc_pb2_grpc.add_ClusterServicer_to_server(cluster, server)
        port = server.add_secure_port("127.0.0.1:0", grpc.local_server_credentials())
        server.start()
        try:
            assert membership.query(PEER_URL, None, [f"127.0.0.1:{port}"]) is expected
        finally:
            server.stop(None).wait(10)
