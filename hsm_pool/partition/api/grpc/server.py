"""A partition's gRPC listeners: one for each kind of caller, each with its own CA.

There are four kinds of caller: clients, peer partitions, the fabric controller and node agents. The code
calls the listener for each kind a "plane".

If bearer tokens are configured, clients get a second listener, which does not request client certificates. A
separate listener is needed because gRPC cannot make client certificates optional.
"""

from __future__ import annotations

from collections.abc import Callable
from functools import partial
from pathlib import Path
from typing import TYPE_CHECKING, Any

import grpc
from google.protobuf.descriptor import ServiceDescriptor
from grpc_health.v1 import health_pb2_grpc

from hsm_pool import limits
from hsm_pool.common.network import keepalive, metrics_address
from hsm_pool.common.process.threads import WorkerPool
from hsm_pool.common.settings import Identity, PartitionSettings, listened_on
from hsm_pool.partition.api.connection_budget import connection_budget
from hsm_pool.partition.api.grpc import reflection
from hsm_pool.partition.api.grpc.audit_service import AuditService
from hsm_pool.partition.api.grpc.backlog import Backlog
from hsm_pool.partition.api.grpc.backup_service import BackupService
from hsm_pool.partition.api.grpc.batch_service import BatchService
from hsm_pool.partition.api.grpc.call_streams import CallStreams
from hsm_pool.partition.api.grpc.certificate_service import CertificateService
from hsm_pool.partition.api.grpc.compat_service import CompatService
from hsm_pool.partition.api.grpc.connections import ConnectionSweeper, ListenerConnections
from hsm_pool.partition.api.grpc.crypto_service import CryptoService
from hsm_pool.partition.api.grpc.enclave_guard import CallRateLimiter, EnclaveGuard
from hsm_pool.partition.api.grpc.enclave_service import EnclaveService
from hsm_pool.partition.api.grpc.health_watchers import HealthWatchers
from hsm_pool.partition.api.grpc.identities import CertificateIdentities, TokenIdentities
from hsm_pool.partition.api.grpc.interceptor import PipelineInterceptor
from hsm_pool.partition.api.grpc.isolation import RejectWhileIsolated
from hsm_pool.partition.api.grpc.key_service import KeyService
from hsm_pool.partition.api.grpc.listening import listening
from hsm_pool.partition.api.grpc.plane_services import (
    HealthService,
    NodeService,
    PeerService,
    PoolService,
    WatchNeedsToken,
)
from hsm_pool.partition.api.grpc.region_service import RegionService
from hsm_pool.partition.api.grpc.requests import RequestReader
from hsm_pool.partition.api.grpc.responses import UnreadResponses
from hsm_pool.partition.api.grpc.role_service import RoleService
from hsm_pool.partition.api.grpc.secret_service import SecretService
from hsm_pool.partition.api.grpc.security_domain_service import SecurityDomainService
from hsm_pool.partition.api.grpc.testing_service import TestingService
from hsm_pool.partition.api.grpc.vault_service import VaultService
from hsm_pool.partition.observability.calls import CallObserver
from hsm_pool.partition.observability.metrics import MetricsListener, PartitionMetrics
from hsm_pool.partition.runtime.command_counter import CommandCounter
from hsm_pool.partition.runtime.partition import Partition
from hsm_pool.partition.services.admin.controller import Commands
from hsm_pool.partition.services.pipeline.authorization import Caller
from hsm_pool.partition.services.pipeline.bearer_tokens import BearerAuthenticator
from hsm_pool.partition.services.pipeline.load_shedding import THREADS
from hsm_pool.partition.services.pipeline.pipeline import RequestPipeline
from hsm_pool.partition.services.registry import Services
from hsm_pool.partition.tokens.trusted_issuers import token_verifier
from mhsm.audit.v1 import audit_pb2_grpc
from mhsm.backup.v1 import backup_pb2_grpc
from mhsm.batch.v1 import batch_pb2_grpc
from mhsm.certificates.v1 import certificates_pb2_grpc
from mhsm.compat.v1 import compat_pb2_grpc
from mhsm.crypto.v1 import crypto_pb2_grpc
from mhsm.enclave.v1 import enclave_pb2_grpc
from mhsm.keys.v1 import keys_pb2_grpc
from mhsm.node.v1 import node_pb2_grpc
from mhsm.peer.v1 import peer_pb2_grpc
from mhsm.pool.v1 import pool_pb2_grpc
from mhsm.region.v1 import region_pb2_grpc
from mhsm.roles.v1 import roles_pb2_grpc
from mhsm.secrets.v1 import secrets_pb2_grpc
from mhsm.security_domain.v1 import security_domain_pb2_grpc
from mhsm.testing.v1 import testing_pb2_grpc
from mhsm.vaults.v1 import vaults_pb2_grpc

if TYPE_CHECKING:
    from hsm_pool.partition.observability.traces import Tracing

_OPTIONS = (
    ("grpc.so_reuseport", 0),
    ("grpc.max_receive_message_length", limits.MESSAGE_BYTES_MAX),
    ("grpc.max_send_message_length", limits.MESSAGE_BYTES_MAX),
    ("grpc.server_handshake_timeout_ms", 30_000),
    ("grpc.max_concurrent_streams", 128),
    ("grpc.max_metadata_size", 16 * 1024),
    ("grpc.http2.max_ping_strikes", 0),  # clients may ping at any rate
    *keepalive.SERVER,
)


def _options_with(*overrides: tuple[str, int]) -> tuple[tuple[str, int], ...]:
    """Replace options instead of appending them, because gRPC uses the first value of a repeated name."""
    return tuple(dict((*_OPTIONS, *overrides)).items())


_CLIENT_OPTIONS = _options_with(
    ("grpc.max_metadata_size", limits.REST_HEADER_BYTES_MAX),  # room for the largest bearer token
    # By default gRPC counts a finished stream against max_concurrent_streams until Python has freed its
    # call. A client that obeys the limit and reuses the slot at once then gets REFUSED_STREAM. Open streams
    # stay limited, and Backlog bounds the calls that outlive their stream.
    ("grpc.http.overload_protection", 0),
    # Calls that Python has not seen yet. By default gRPC cancels some at random from 1,000 on.
    ("grpc.server.max_pending_requests", limits.CLIENT_CALLS_PENDING_MAX),
    ("grpc.server.max_pending_requests_hard_limit", limits.CLIENT_CALLS_PENDING_MAX),
    # By default it also cancels them after 30 s, which a burst can take on a busy machine.
    ("grpc.server_max_unrequested_time_in_server", limits.CLIENT_CALL_PENDING_SECONDS_MAX),
)
# EnclaveGuard enforces a smaller message size than this.
_FABRIC_OPTIONS = _options_with(
    ("grpc.max_receive_message_length", 4096),
    ("grpc.max_metadata_size", 4096),
    ("grpc.absolute_max_metadata_size", 4096),
    ("grpc.http2.bdp_probe", 0),  # estimating the bandwidth would add a ping to every poll
)
_STOP_SECONDS = 1.0
_CLIENT_READS = (limits.REQUESTS_READ_MAX, limits.REQUESTS_READ_MAX * 3 // 4)
_CLIENT_THREADS = THREADS + limits.CALL_STREAMS_MAX
_INTERNAL_THREADS = 8
_INTERNAL_READS = (6, 2)
"""How many requests an internal listener may be receiving at once: (in total, per principal). The total
leaves two threads free for other work.
"""
_FABRIC_READS = (6, 6)
"""How many requests the fabric controller's listener may be receiving at once. The per-principal limit equals
the total, because the controller and operator commands share one identity.
"""


class PlaneServers:
    """All gRPC listeners of one partition, and its metrics endpoint.

    If ``add_optional`` is given, it is called for each client-facing listener to register another service.
    """

    def __init__(
        self,
        partition: Partition,
        services: Services,
        add_optional: Callable[[grpc.Server], ServiceDescriptor] | None = None,
    ) -> None:
        settings = partition.settings
        certificates = CertificateIdentities(settings.pool_id)
        log = partition.audit.log
        metrics = PartitionMetrics(partition, services.queues)
        self._tracing = _tracing(settings)
        self._metrics = metrics
        self._metrics_endpoints = metrics_address.endpoints(settings)
        self._metrics_listeners: list[MetricsListener] = []
        self.observer = observer = CallObserver(metrics.calls, self._tracing)
        self._rate_limiter = CallRateLimiter(settings.index, log)
        self._watches: list[RequestReader | UnreadResponses] = []
        self.health_watchers = HealthWatchers(services.pool_status.is_healthy)
        self._node_service = NodeService(partition)
        health = HealthService(services.pool_status, self.health_watchers)
        crypto = CryptoService(
            services.crypto, services.secure_wraps, services.translate, services.fault_injector
        )
        self._call_streams = CallStreams(services, crypto, observer)
        keys = KeyService(
            services.objects, services.keys, services.key_creation, services.key_releases, services.backups
        )
        secrets = SecretService(services.secrets, services.objects, services.backups)
        self._batches = BatchService(services, keys, secrets, observer)

        def interceptor(
            identify: Callable[[grpc.ServicerContext], Caller],
            reads: tuple[int, int] = _INTERNAL_READS,
            pipeline: RequestPipeline = services.internal_pipeline,
            **options: Any,
        ) -> partial[PipelineInterceptor]:
            reader, responses = RequestReader(*reads), UnreadResponses()
            self._watches += (reader, responses)
            return partial(PipelineInterceptor, pipeline, identify, observer, reader, responses, **options)

        def client_interceptor(
            identify: Callable[[grpc.ServicerContext], Caller],
        ) -> partial[PipelineInterceptor]:
            return interceptor(
                identify,
                _CLIENT_READS,
                services.pipeline,
                faults=services.fault_injector,
                call_streams=self._call_streams,
            )

        def client_plane(server: grpc.Server) -> None:
            index, backups = settings.index, services.backups
            ceremony = SecurityDomainService(index, services.security_domain)
            keys_pb2_grpc.add_KeyServiceServicer_to_server(_servicer(keys), server)
            backup_pb2_grpc.add_BackupServiceServicer_to_server(
                _servicer(BackupService(index, backups)), server
            )
            crypto_pb2_grpc.add_CryptoServiceServicer_to_server(_servicer(crypto), server)
            roles_pb2_grpc.add_RoleServiceServicer_to_server(_servicer(RoleService(services.roles)), server)
            pool_pb2_grpc.add_PoolServiceServicer_to_server(
                _servicer(PoolService(settings, services.pool_status)), server
            )
            security_domain_pb2_grpc.add_SecurityDomainServiceServicer_to_server(_servicer(ceremony), server)
            vaults_pb2_grpc.add_VaultServiceServicer_to_server(
                _servicer(VaultService(services.vaults)), server
            )
            secrets_pb2_grpc.add_SecretServiceServicer_to_server(_servicer(secrets), server)
            batch_pb2_grpc.add_BatchServiceServicer_to_server(_servicer(self._batches), server)
            certificates_pb2_grpc.add_CertificateServiceServicer_to_server(
                _servicer(CertificateService(services.certificates, services.objects, backups)), server
            )
            audit_pb2_grpc.add_AuditServiceServicer_to_server(
                _servicer(AuditService(services.audit_records)), server
            )
            health_pb2_grpc.add_HealthServicer_to_server(health, server)
            testing_pb2_grpc.add_TestingServiceServicer_to_server(_servicer(TestingService(services)), server)
            compat_pb2_grpc.add_CompatServiceServicer_to_server(
                _servicer(CompatService(services.compatibility)), server
            )
            regions = RegionService(services.regions)
            region_pb2_grpc.add_RegionServiceServicer_to_server(_servicer(regions), server)
            optional = [add_optional(server)] if add_optional else []
            reflection.add_to(server, *optional)

        def peer_plane(server: grpc.Server) -> None:
            peer = PeerService(partition, services.compatibility)
            peer_pb2_grpc.add_PeerServiceServicer_to_server(_servicer(peer), server)

        def fabric_plane(server: grpc.Server) -> None:
            counter = CommandCounter(Path(settings.data_directory))
            commands = Commands(partition, counter, self.health_watchers.announce_drain)
            enclave = EnclaveService(commands, services.pool_status.is_healthy)
            enclave_pb2_grpc.add_EnclaveServiceServicer_to_server(_servicer(enclave), server)
            # The controller may call only Check; the pipeline rejects and audits Watch and List.
            health_pb2_grpc.add_HealthServicer_to_server(health, server)

        def node_plane(server: grpc.Server) -> None:
            node_pb2_grpc.add_NodeServiceServicer_to_server(_servicer(self._node_service), server)

        budget = connection_budget(has_payment=settings.payment is not None)
        self._sweeper = ConnectionSweeper()
        self._servers = [
            _server(
                settings.client_endpoint,
                self._sweeper.add_listener("gRPC for clients", budget.client),
                settings.client_plane,
                client_interceptor(certificates),
                client_plane,
                backlog=Backlog(_CLIENT_THREADS, limits.CLIENT_CALLS_MAX),
                options=_CLIENT_OPTIONS,
            ),
            _server(
                settings.peer_endpoint,
                self._sweeper.add_listener("gRPC for peers", budget.internal),
                settings.peer_plane,
                interceptor(certificates),
                peer_plane,
                filters=(RejectWhileIsolated(),),
            ),
            _server(
                settings.enclave_endpoint,
                self._sweeper.add_listener("gRPC for the controller", budget.internal),
                settings.fabric_plane,
                interceptor(
                    certificates,
                    _FABRIC_READS,
                    rate_limit=self._rate_limiter.take,
                    bare_errors=True,
                ),
                fabric_plane,
                guards=(EnclaveGuard(),),
                options=_FABRIC_OPTIONS,
            ),
            _server(
                settings.node_endpoint,
                self._sweeper.add_listener("gRPC for node agents", budget.internal),
                settings.node_plane,
                interceptor(certificates),
                node_plane,
            ),
        ]
        tokens = settings.tokens
        if tokens is not None:
            verifier = token_verifier(settings, tokens, services.pool_status.token_time)
            self._servers.append(
                _server(
                    tokens.endpoint,
                    self._sweeper.add_listener("gRPC for clients with tokens", budget.client),
                    settings.client_plane,
                    client_interceptor(
                        TokenIdentities(BearerAuthenticator(verifier), services.compatibility)
                    ),
                    client_plane,
                    backlog=Backlog(_CLIENT_THREADS, limits.CLIENT_CALLS_MAX),
                    filters=(WatchNeedsToken(),),
                    options=_CLIENT_OPTIONS,
                    client_certificates=False,
                )
            )

    def start(self) -> None:
        for server, _ in self._servers:
            server.start()
        self._sweeper.start()
        for endpoint in self._metrics_endpoints:
            with listening(endpoint):
                self._metrics_listeners.append(MetricsListener(endpoint, self._metrics))

    def close(self) -> None:
        """Stop listening and wait a limited time for calls in progress."""
        self._sweeper.close()
        self.health_watchers.close()
        self._call_streams.close()
        self._node_service.close()
        stopped = [server.stop(_STOP_SECONDS) for server, _ in self._servers]
        for event in stopped:
            event.wait(2 * _STOP_SECONDS)
        for _, workers in self._servers:
            workers.shutdown(wait=False)
        self._batches.close()
        for watch in self._watches:
            watch.close()
        self._rate_limiter.close()
        for listener in self._metrics_listeners:
            listener.close()
        if self._tracing:
            self._tracing.close()


def _servicer(service: object) -> Any:
    """Cast a service to ``Any``, because the generated stubs expect its methods to take a gRPC context.

    The interceptor passes a :class:`~hsm_pool.partition.api.grpc.interceptor.GrpcCall` instead.
    """
    return service


def _tracing(settings: PartitionSettings) -> Tracing | None:
    """Return the trace exporter. OpenTelemetry is imported only if a collector is configured."""
    if settings.traces is None:
        return None
    from hsm_pool.partition.observability.traces import Tracing

    return Tracing(settings.traces, settings.pool_id, settings.index)


def _server(
    endpoint: str,
    connections: ListenerConnections,
    identity: Identity,
    create_interceptor: partial[PipelineInterceptor],
    add_services: Callable[[grpc.Server], None],
    *,
    backlog: Backlog | None = None,
    filters: tuple[grpc.ServerInterceptor, ...] = (),
    guards: tuple[grpc.ServerInterceptor, ...] = (),
    options: tuple[tuple[str, int], ...] = _OPTIONS,
    client_certificates: bool = True,
) -> tuple[grpc.Server, WorkerPool]:
    credentials = grpc.ssl_server_credentials(
        [(Path(identity.key_file).read_bytes(), Path(identity.certificate_file).read_bytes())],
        root_certificates=Path(identity.ca_file).read_bytes() if client_certificates else None,
        require_client_auth=client_certificates,
    )
    interceptor = create_interceptor(on_call=connections.observe_call, lane=backlog.lane if backlog else None)
    # A node agent's long poll occupies one of the reserved threads.
    workers = backlog or WorkerPool(_INTERNAL_THREADS, "call", reserved=2)
    server = grpc.server(
        workers,
        interceptors=[*([backlog] if backlog else []), *filters, interceptor, *guards],
        options=(*options, ("grpc.max_allowed_incoming_connections", connections.limit)),
        maximum_concurrent_rpcs=None if backlog else limits.CALLS_IN_FLIGHT_MAX,
    )
    add_services(server)
    with listening(endpoint):
        connections.port = server.add_secure_port(listened_on(endpoint), credentials)
        if connections.port == 0:
            raise OSError
    return server, workers
