"""Asks a live majority of the etcd cluster whether this node's member ID was ever used.

The query goes to etcd itself, so it works with any firmware. It runs in a short-lived child process, because
only the member's user can read a key that etcd accepts.
"""

from __future__ import annotations

import sys
from collections.abc import Iterable, Sequence
from typing import Final

import grpc

from hsm_pool.common.network import inner_channels
from hsm_pool.common.process import interpreter
from hsm_pool.common.settings import Identity, StoreMemberSettings
from hsm_pool.node.etcd.disk_rule import Membership

_CALL_SECONDS: Final = 2.0


def command(member: StoreMemberSettings, endpoints: Iterable[str]) -> list[str]:
    """Return a command that prints the value of a :class:`Membership`."""
    tls = member.client_identity
    files = (tls.certificate_file, tls.key_file, tls.ca_file)
    return interpreter.module_command(__name__, member.peer_url, *files, *endpoints)


def query(peer_url: str, identity: Identity, endpoints: Sequence[str]) -> Membership:
    from mhsm.etcd.v3 import rpc_pb2, rpc_pb2_grpc  # the node agent does not need these modules

    for endpoint in endpoints:
        with inner_channels.open_channel(endpoint, inner_channels.credentials(identity)) as channel:
            try:
                # A member responds to MemberList from its own state, even without a quorum. A linearizable
                # read first proves that a majority is alive, and that this member has caught up.
                rpc_pb2_grpc.KVStub(channel).Range(rpc_pb2.RangeRequest(key=b"/"), timeout=_CALL_SECONDS)
                cluster = rpc_pb2_grpc.ClusterStub(channel)
                members = cluster.MemberList(rpc_pb2.MemberListRequest(), timeout=_CALL_SECONDS).members
            except grpc.RpcError:
                continue
        own = next((member for member in members if peer_url in member.peerURLs), None)
        # A member publishes its name and client URLs when it starts. Initial members already have a name.
        if own is None or own.clientURLs:
            return Membership.USED
        if own.name:
            return Membership.INITIAL
        return Membership.ADDED
    return Membership.NO_MAJORITY


if __name__ == "__main__":
    print(query(sys.argv[1], Identity(*sys.argv[2:5]), sys.argv[5:]).value)
