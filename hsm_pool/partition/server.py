"""Connects a partition to its services and to the gRPC, REST and payment listeners."""

from __future__ import annotations

import socket
from collections.abc import Callable

from hsm_pool.common.settings import PartitionSettings
from hsm_pool.partition.api.grpc.listening import listening
from hsm_pool.partition.api.grpc.server import PlaneServers
from hsm_pool.partition.api.rest.server import rest_server
from hsm_pool.partition.ceremony.ceremonies import Ceremonies
from hsm_pool.partition.runtime.partition import Partition
from hsm_pool.partition.runtime.peer_client import PeerCosigning, PeerKeyTransfer
from hsm_pool.partition.runtime.receipt_streams import ReceiptWatches
from hsm_pool.partition.services.registry import Services
from hsm_pool.partition.store.clock import system_time_ms
from hsm_pool.partition.store.etcd_client import EtcdClient


class PartitionServer:
    """A partition together with its services and listeners. It does not harden or sandbox its process.

    ``shared_listener`` is its socket on the REST port that all partitions share. ``store`` and
    ``wall_time_ms`` are passed to :class:`Partition`.

    Raises:
        CannotListen: A port is in use.
    """

    def __init__(
        self,
        settings: PartitionSettings,
        shared_listener: socket.socket | None = None,
        store: EtcdClient | None = None,
        wall_time_ms: Callable[[], int] = system_time_ms,
    ) -> None:
        self._cosign = PeerCosigning(settings)
        transfer = PeerKeyTransfer(settings)
        self.partition = Partition(settings, transfer, self._cosign, store, wall_time_ms)
        transfer.on_refused = self.partition.on_refused_by_peer
        self._receipts = ReceiptWatches(settings, lambda: self.partition.status.runtime)
        self._ceremonies = Ceremonies(self.partition)
        self.services = Services(self.partition, self._ceremonies)
        payment = None
        if settings.payment:
            from hsm_pool.partition.api.payment.server import PaymentHsm

            payment = PaymentHsm(self.partition, self.services, settings.payment)
        self._grpc = PlaneServers(self.partition, self.services, payment.add_service if payment else None)
        self._payment = payment.listener(self._grpc.observer) if payment else None
        self._rest = None
        if settings.rest and settings.tokens:
            with listening(settings.rest.endpoint):
                self._rest = rest_server(
                    settings,
                    self.services,
                    self._grpc.observer,
                    settings.rest,
                    settings.tokens,
                )
                if shared_listener:
                    self._rest.share(shared_listener, self.services.pool_status.accepts_pool_requests)

    def start(self) -> None:
        """Start accepting requests, and start a background thread that obtains the pool's encryption keys.

        Raises:
            CannotListen: The metrics port is in use.
        """
        self._grpc.start()
        if self._rest:
            self._rest.start()
        if self._payment:
            self._payment.start()
        self.partition.start()
        self._receipts.start()

    def close(self) -> None:
        """Stop the listeners, then the partition."""
        if self._payment:
            self._payment.close()
        if self._rest:
            self._rest.close()
        self.partition.receipt_feed.close()
        self._grpc.close()
        self._receipts.close()
        self.services.compatibility.close()
        self._ceremonies.close()
        self.partition.close()
        self._cosign.close()
