"""Finds routes on which an etcd member's peers would reject it.

etcd compares the source address of a peer's connection with the peer's certificate. The kernel chooses that
address, and prefers the first one of the outgoing interface.
"""

from __future__ import annotations

import socket
from collections.abc import Iterator
from ipaddress import IPv4Address
from urllib.parse import urlsplit

from hsm_pool.common.settings import StoreMemberSettings
from hsm_pool.node.etcd.store_member import other_peer_urls
from hsm_pool.node.provisioning import ports


def describe_wrong_routes(member: StoreMemberSettings) -> Iterator[str]:
    """Yield the cause and a remedy for each peer that would see a wrong source address."""
    for url in other_peer_urls(member):
        try:
            own = _addresses(member.peer_url)
            peer = _addresses(url)[0]
            source = _source_address(peer)
            is_local = not ports.first_foreign([f"{own[0]}:0"])
        except OSError:
            return  # the start reports failed lookups and missing routes
        # A non-local address may be translated, and Debian maps a machine's own name to loopback.
        if source not in own and is_local and not IPv4Address(own[0]).is_loopback:
            yield (
                f"etcd at {peer} will reject this machine, because it connects from {source} "
                f"instead of {own[0]}\n"
                f"to fix the route, run as root: "
                f"ip route replace $(ip -o route get {peer} | sed 's/ src .*//') src {own[0]}"
            )


def _addresses(url: str) -> list[str]:
    return socket.gethostbyname_ex(urlsplit(url).hostname or "")[2]


def _source_address(destination: str) -> str:
    with socket.socket(type=socket.SOCK_DGRAM) as probe:
        probe.connect((destination, 1))
        return str(probe.getsockname()[0])
