"""Cuts a testing pool's partition off from etcd and its peers while ``isolate-partition`` is held.

Without root, no firewall can do that. So the partition's outgoing channels lead nowhere, its listener for
peers rejects every call, and the existing connections are shut down. None of this depends on the method that
is called. The replica and the lease see only a failed network.
"""

from __future__ import annotations

from contextlib import suppress
from typing import Any

import grpc
import structlog

from hsm_pool.common import held_faults
from hsm_pool.common.network.inner_channels import SWITCH
from hsm_pool.common.settings import PartitionSettings
from hsm_pool.partition.api.grpc.connections import list_sockets, shut_down

_log = structlog.get_logger()


class Isolation:
    """Create it before the partition opens a channel, so that an isolation also lasts across a restart."""

    def __init__(self, settings: PartitionSettings) -> None:
        self._settings = settings
        self._directory = held_faults.directory_of(settings)
        SWITCH.is_enabled = settings.testing
        self.update()

    def update(self) -> bool:
        """Apply the held faults, and return whether the partition is isolated.

        Call it repeatedly while it is, because a call that began earlier may still open a connection.
        """
        is_cut = self._settings.testing and held_faults.is_held(
            self._directory, held_faults.Action.ISOLATE, "partition", self._settings.index
        )
        if is_cut != SWITCH.is_cut:
            SWITCH.is_cut = is_cut
            _log.warning("isolation began" if is_cut else "isolation ended")
        if is_cut:
            with suppress(OSError):  # no descriptor is free
                self._shut_down_connections()
        return is_cut

    def _shut_down_connections(self) -> None:
        settings = self._settings
        servers = [*settings.store.endpoints, *(peer.peer_endpoint for peer in settings.peers)]
        remote_ports = set(map(_port, servers))
        for found in list_sockets({}).values():
            if _port(found.peer) in remote_ports or str(found.port) == _port(settings.peer_endpoint):
                shut_down(found)


class RejectWhileIsolated(grpc.ServerInterceptor):
    def intercept_service(self, continuation: Any, handler_call_details: grpc.HandlerCallDetails) -> Any:
        if SWITCH.is_cut:
            return grpc.stream_stream_rpc_method_handler(_reject)  # this kind fits every method
        return continuation(handler_call_details)


def _reject(_requests: object, context: grpc.ServicerContext) -> Any:
    context.abort(grpc.StatusCode.UNAVAILABLE, "the partition is isolated")


def _port(endpoint: str) -> str:
    return endpoint.rpartition(":")[2]
