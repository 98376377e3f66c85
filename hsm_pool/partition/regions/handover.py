"""Gives the security domain to the Managed HSM's other region after mutual attestation, without a ceremony.

The steps are those of key_transfer.py, with the other region's roots, and the link relays them. The receiver
gets the security domain's file and backup keys, but none of the sender's pool keys. The primary repeats the
handover after its shares are rotated or its security domain is replaced.
"""

from __future__ import annotations

import os
from dataclasses import dataclass
from typing import Final

from cryptography import x509

from hsm_pool import limits
from hsm_pool.common.secret import SecretBytes
from hsm_pool.errors import EvidenceRefused, RegionState
from hsm_pool.partition.attestation.verifier import TrustAnchors, Verifier
from hsm_pool.partition.audit.record import Operation
from hsm_pool.partition.ceremony import audit_properties, ceremony_completion, epochs
from hsm_pool.partition.ceremony.ceremony_attempts import ATTEMPT_ID_BYTES, Purpose
from hsm_pool.partition.core.commands import StartReplication
from hsm_pool.partition.core.model import POOL, REFILL, REGION, PoolRecord, RefillRecord, RegionRecord
from hsm_pool.partition.core.regions import exchange, journal
from hsm_pool.partition.core.state import Changes
from hsm_pool.partition.deadline import Deadline, boot_time
from hsm_pool.partition.runtime import backup_keys, pool_header
from hsm_pool.partition.runtime.key_transfer import KeyProvider, TransferAttempt
from hsm_pool.partition.runtime.partition import Partition
from hsm_pool.partition.store import codec
from hsm_pool.partition.store.committer import Mutation, Requester
from mhsm.peer.v1 import peer_pb2
from mhsm.record.v1 import record_pb2
from security_domain.approval import PoolIdentity

_PURPOSE: Final = "handover"
_LINK_ID_BYTES: Final = 32


@dataclass(frozen=True, slots=True)
class _Offer:
    provider: KeyProvider
    region: RegionRecord | None


@dataclass(frozen=True, slots=True)
class _Request:
    attempt: TransferAttempt
    is_empty: bool
    expires_at: float


class Handovers:
    """One partition's side of a handover. Thread-safe: each offer or request replaces the previous one."""

    def __init__(self, partition: Partition) -> None:
        self._partition = partition
        self._offer: _Offer | None = None
        self._request: _Request | None = None

    def offer(self, deadline: Deadline) -> peer_pb2.BeginHealResponse:
        partition = self._partition
        replica = partition.serving().replica
        region = journal.region_of(replica.stable_snapshot(deadline).state)
        provider = KeyProvider(partition.attester, self._verifier(), partition.settings.pool_id, _PURPOSE)
        self._offer = _Offer(provider, region)
        version = partition.firmware.majority_version()
        return peer_pb2.BeginHealResponse(nonce=provider.begin(), firmware_version=version)

    def request(self, offer: peer_pb2.BeginHealResponse) -> tuple[peer_pb2.HealRequest, bool]:
        """Return this partition's attested request, and whether its region is empty."""
        partition = self._partition
        if not limits.EVIDENCE_NONCE_BYTES_MIN <= len(offer.nonce) <= limits.EVIDENCE_NONCE_BYTES_MAX:
            raise EvidenceRefused("the offer has no valid nonce")
        is_empty = partition.activation.stored_header() is None
        if is_empty:
            partition.follow_firmware(offer.firmware_version)
            if partition.firmware.is_restarting:  # as the only holder of the keys, it would lose them
                raise RegionState("this partition is restarting with the other region's firmware")
        elif partition.region().is_primary:
            raise RegionState("the primary region accepts a security domain only after it was lost")
        context = _context(is_empty=is_empty)
        attempt = TransferAttempt(
            partition.attester, self._verifier(), partition.settings.pool_id, context, _PURPOSE
        )
        expires_at = boot_time() + limits.MUTATION_SECONDS_MAX
        self._request = _Request(attempt, is_empty, expires_at)
        return attempt.request(offer.nonce), is_empty

    def grant(
        self, request: peer_pb2.HealRequest, operation: Operation, deadline: Deadline, *, is_empty: bool
    ) -> peer_pb2.HealResponse:
        offer = self._offer
        if offer is None:
            raise EvidenceRefused("this partition has not offered a handover")
        context = _context(is_empty=is_empty)
        offer.provider.verify(request, context)
        operation.add_details(self._peer_properties())
        serving = self._partition.serving()
        header = epochs.active_header(self._partition)
        backup_keys.require_match(serving.keyring(), header)  # a wrong key must not spread
        if is_empty:
            is_primary = self._partition.region().is_primary
            start = StartReplication(is_primary, os.urandom(_LINK_ID_BYTES), offer.region, serving.now_ms())
            serving.committer.submit(Mutation(start, operation=operation), deadline)
        snapshot = serving.replica.stable_snapshot(deadline)
        region = journal.region_of(snapshot.state)
        if region is None:
            raise RegionState("the other region has data, but was not filled from this one")
        message = record_pb2.Handover(
            header=epochs.active_header(self._partition),
            link_id=region.link_id,
            era=region.era,
            started_ms=region.started_ms,
            pool=record_pb2.Record.FromString(codec.encode(snapshot.state.pool())[1]),
        )
        message.header.ClearField("sealed_epoch")
        for generation, key in serving.keyring().backup_private_keys().items():
            if generation <= message.header.generation:  # a later one was only proposed
                message.backup_private_keys[generation] = key.reveal()
        return offer.provider.respond(request, context, SecretBytes(message.SerializeToString()))

    def accept(self, grant: peer_pb2.HealResponse, operation: Operation) -> None:
        request = self._request
        self._request = None
        if request is None or request.expires_at < boot_time():
            raise EvidenceRefused("this partition has not requested a handover, or the request has expired")
        message = record_pb2.Handover.FromString(request.attempt.open_secret(grant).reveal())
        header = message.header
        if request.is_empty:
            new = _domain(message, 0)
            self._audit(operation, Purpose.RECOVERY, new, None)
            epochs.begin(self._partition, new, operation, inherited=self._inherited(message))
            return
        own = epochs.active_header(self._partition)
        digest = pool_header.digest(own)
        new = _domain(message, own.generation)
        requester = Requester(None, operation)
        if header.generation > own.generation:
            # As in the primary, the former officers must not be able to open what is written from now on.
            self._audit(operation, Purpose.NEW_GENERATION, new, own)
            epochs.rotate(self._partition, requester, digest, new)
        elif header.generation == own.generation and new.file != own.security_domain_file:
            self._audit(operation, Purpose.SHARE_ROTATION, new, own)
            ceremony_completion.replace_file(self._partition, new.file, new.azure_file, digest, requester)

    def _audit(
        self, operation: Operation, purpose: Purpose, new: epochs.NewDomain, own: record_pb2.PoolHeader | None
    ) -> None:
        """Record the received domain as a ceremony's result. The other region's log has its approvals."""
        more = self._peer_properties()
        if own is not None:
            files = (own.security_domain_file, own.azure_security_domain_file)
            more["previous"] = audit_properties.of_domain(files)
        operation.add_details(audit_properties.of_ceremony(os.urandom(ATTEMPT_ID_BYTES), purpose))
        operation.outcome = audit_properties.of_result((new.file, new.azure_file), **more)

    def _peer_properties(self) -> audit_properties.Properties:
        """Name what the other region's evidence was verified against. Both regions have the same pool ID."""
        anchors = self._other_anchors()
        peer = PoolIdentity.of(
            self._partition.settings.pool_id,
            owner_root=anchors.owner_root,
            platform_root=anchors.platform_root,
        )
        return {
            "peerPoolId": peer.pool_id,
            "peerOwnerRoot": peer.roots["owner"],
            "peerPlatformRoot": peer.roots["platform"],
        }

    def _inherited(self, message: record_pb2.Handover) -> Changes:
        """Return an empty region's first records. It has no role assignment until it is filled."""
        other = codec.decode(codec.POOL, message.pool.SerializeToString())
        assert isinstance(other, PoolRecord)
        pool = PoolRecord(
            recoverable_days=other.recoverable_days,
            purge_protection=other.purge_protection,
            keys_max=other.keys_max,
            versions_per_key_max=other.versions_per_key_max,
            testing=other.testing,
            security_version_floor=other.security_version_floor,
        )
        is_primary = self._partition.region().is_primary
        region = RegionRecord(is_primary, message.link_id, message.era, started_ms=message.started_ms)
        return {POOL: pool, REGION: exchange.as_receiver(region), REFILL: RefillRecord("")}

    def _verifier(self) -> Verifier:
        """Return a verifier with this pool's admission policy and firmware floor, and the pinned roots."""
        anchors = self._other_anchors()
        self._partition.firmware.refresh()
        return self._partition.verifier.with_anchors(anchors)

    def _other_anchors(self) -> TrustAnchors:
        region = self._partition.region()
        roots = (region.other_platform_root, region.other_owner_root)
        return TrustAnchors(*(x509.load_pem_x509_certificate(root.encode()) for root in roots))


def _domain(message: record_pb2.Handover, own_generation: int) -> epochs.NewDomain:
    """Return the sender's domain, with the backup keys of the generations that this region has missed."""
    header = message.header
    keys = {generation: SecretBytes(key) for generation, key in message.backup_private_keys.items()}
    missed = range(own_generation + 1, header.generation)
    return epochs.NewDomain(
        header.security_domain_file,
        header.azure_security_domain_file,
        keys[header.generation],
        earlier_backup_keys={generation: key for generation, key in keys.items() if generation in missed},
        former_files=header.former_files,
    )


def _context(*, is_empty: bool) -> bytes:
    return bytes([is_empty])
