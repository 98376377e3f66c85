"""gRPC channels between the pool's own processes. They use mutual TLS and bypass HTTP proxies.

By default, gRPC would use the proxy in http_proxy, https_proxy or grpc_proxy for every host that is not
listed in no_proxy, even for loopback.
"""

from __future__ import annotations

from collections.abc import Sequence
from pathlib import Path
from typing import TYPE_CHECKING

import grpc

from hsm_pool.common.network import keepalive
from hsm_pool.common.network.channel_switch import ChannelSwitch

if TYPE_CHECKING:
    from hsm_pool.common.settings import Identity, PartitionSettings

DIRECT = ("grpc.enable_http_proxy", 0)
"""The channel option that disables proxies."""
_LOOK_UP_AGAIN = ("grpc.dns_min_time_between_resolutions_ms", 2_000)
"""gRPC looks a name up again after a connection fails, but by default at most every 30 s."""
SWITCH = ChannelSwitch()
"""Cuts all inner channels of this process. Only a testing pool's partition enables it."""


def credentials(identity: Identity) -> grpc.ChannelCredentials:
    return grpc.ssl_channel_credentials(
        root_certificates=Path(identity.ca_file).read_bytes(),
        private_key=Path(identity.key_file).read_bytes(),
        certificate_chain=Path(identity.certificate_file).read_bytes(),
    )


def open_channel(
    endpoint: str, tls: grpc.ChannelCredentials, options: Sequence[tuple[str, int]] = ()
) -> grpc.Channel:
    """``options`` override the defaults, with which a channel leaves the address of a vanished machine."""
    chosen = dict((*keepalive.PEER, _LOOK_UP_AGAIN, *options, DIRECT))
    return SWITCH.attach(grpc.secure_channel(endpoint, tls, options=tuple(chosen.items())))


def open_peers(settings: PartitionSettings, options: Sequence[tuple[str, int]]) -> dict[int, grpc.Channel]:
    tls = credentials(settings.peer_plane)
    return {peer.index: open_channel(peer.peer_endpoint, tls, options) for peer in settings.peers}
