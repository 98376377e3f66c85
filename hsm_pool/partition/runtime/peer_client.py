"""gRPC clients that ask other partitions for the pool's keys, their firmware version or a cosignature."""

from __future__ import annotations

from collections.abc import Callable
from contextlib import closing
from pathlib import Path

import grpc
import structlog

from hsm_pool.common.network import inner_channels
from hsm_pool.common.network.rpc_errors import from_rpc
from hsm_pool.common.settings import PartitionSettings, Peer
from hsm_pool.errors import EvidenceRefused, FirmwareUnavailable, PartitionStarting, PoolLocked
from hsm_pool.partition.attestation.evidence import Attester, certificate_key
from hsm_pool.partition.attestation.verifier import Verifier
from hsm_pool.partition.deadline import Deadline
from hsm_pool.partition.runtime.key_transfer import PeerSilent, TransferAttempt
from hsm_pool.partition.runtime.peer_broadcast import PeerBroadcast
from hsm_pool.partition.store.sealing import PoolKeys
from mhsm.peer.v1 import peer_pb2, peer_pb2_grpc

_log = structlog.get_logger()
_CALL_SECONDS = 2.0
_WITHOUT_KEYS = (PartitionStarting, PoolLocked)
"""Errors returned by a peer that does not have the keys either."""
_OPTIONS = (("grpc.max_reconnect_backoff_ms", 1_000), ("grpc.use_local_subchannel_pool", 1))


class PeerKeyTransfer:
    """Fetches the pool's keys from the other partitions, trying each in turn."""

    def __init__(self, settings: PartitionSettings) -> None:
        self._credentials = inner_channels.credentials(settings.peer_plane)
        self._tls_key = certificate_key(Path(settings.peer_plane.certificate_file).read_bytes())
        self._settings = settings
        self.on_refused: Callable[[int], None] = lambda _: None
        """Called with a peer's firmware version if either side rejects the other's attestation evidence."""

    def __call__(self, attester: Attester, verifier: Verifier, epoch: int = 0) -> PoolKeys | None:
        """Implement ``PeerKeyFetcher``."""
        refused: EvidenceRefused | None = None
        silent = False
        for peer in self._settings.peers:
            try:
                keys = self._fetch_from(attester, verifier, peer)
                if not epoch or keys.holds(epoch):
                    return keys
            except EvidenceRefused as error:
                _log.warning("healing refused", peer=peer.index, reason=error.message)
                refused = error
            except grpc.RpcError as error:
                _log.info("peer did not provide the keys", peer=peer.index, code=error.code().name)
                typed = from_rpc(error)
                refused = typed if isinstance(typed, EvidenceRefused) else refused
                silent = silent or not isinstance(typed, _WITHOUT_KEYS)
        if refused is not None:
            raise refused
        if silent:
            raise PeerSilent
        return None

    def _fetch_from(self, attester: Attester, verifier: Verifier, peer: Peer) -> PoolKeys:
        with inner_channels.open_channel(peer.peer_endpoint, self._credentials) as channel:
            stub = peer_pb2_grpc.PeerServiceStub(channel)
            begun = stub.BeginHeal(peer_pb2.BeginHealRequest(), timeout=_CALL_SECONDS)
            attempt = TransferAttempt(attester, verifier, self._settings.pool_id, self._tls_key)
            try:
                response = stub.Heal(attempt.request(begun.nonce), timeout=_CALL_SECONDS)
                return attempt.open(response, peer.index)
            except (EvidenceRefused, grpc.RpcError) as error:
                if isinstance(error, EvidenceRefused) or isinstance(from_rpc(error), EvidenceRefused):
                    self.on_refused(begun.firmware_version)
                raise


def firmware_versions(settings: PartitionSettings) -> set[int]:
    """Return the versions that the other partitions run, or raise FirmwareUnavailable unless all serve."""
    versions, missing = _ask_versions(settings)
    if missing:
        raise FirmwareUnavailable(f"partition {missing[0]} did not report its firmware version")
    return set(versions)


def serving_versions(settings: PartitionSettings) -> list[int]:
    """Return the firmware version of each other partition that serves."""
    return _ask_versions(settings)[0]


def _ask_versions(settings: PartitionSettings) -> tuple[list[int], list[int]]:
    with closing(PeerBroadcast(settings)) as peers:
        # Every release reports its version in this response.
        responses, missing = peers.call(
            "BeginHeal", peer_pb2.BeginHealRequest(), Deadline.after(_CALL_SECONDS), _CALL_SECONDS
        )
    return [response.firmware_version for response in responses], missing


class PeerCosigning:
    """Sends this partition's audit checkpoints to its peers. :meth:`close` closes the channels."""

    def __init__(self, settings: PartitionSettings) -> None:
        self._channels = inner_channels.open_peers(settings, _OPTIONS)

    def __call__(self, index: int, request: peer_pb2.CosignRequest) -> peer_pb2.CosignResponse:
        """Send one audit log checkpoint to a peer for cosigning.

        Raises:
            MHSMError: The peer rejected the checkpoint or did not respond.
        """
        try:
            stub = peer_pb2_grpc.PeerServiceStub(self._channels[index])
            response: peer_pb2.CosignResponse = stub.Cosign(request, timeout=_CALL_SECONDS)
            return response
        except grpc.RpcError as error:
            raise from_rpc(error) from None

    def close(self) -> None:
        for channel in self._channels.values():
            channel.close()
