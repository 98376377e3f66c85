"""Defines Partition, which creates and connects the components of one partition.

These are the lifecycle thread, the search for the pool's keys, attestation, firmware updates, the audit trail
and the etcd client.
"""

from __future__ import annotations

import errno
import os
from collections.abc import Callable
from contextlib import suppress
from pathlib import Path
from typing import Protocol

from cryptography import x509

from hsm_pool import __version__
from hsm_pool.common.azure import region
from hsm_pool.common.azure.azure_policy import pool_policy
from hsm_pool.common.azure.azure_policy.model import Violation
from hsm_pool.common.azure.cloud_identity import PURGE_PROTECTION_FILE
from hsm_pool.common.files import spare_files
from hsm_pool.common.files.atomic_write import remove_durably
from hsm_pool.common.health.fault_cause import FaultCause
from hsm_pool.common.health.node_condition import LocalState
from hsm_pool.common.secret import SecretBytes
from hsm_pool.common.settings import DISK_COPY_FILE, DISK_REVIEW_FILE, PartitionSettings
from hsm_pool.errors import Cause, FirmwareRefused, MHSMError, RegionState
from hsm_pool.partition.attestation.evidence import Attester
from hsm_pool.partition.attestation.verifier import TrustAnchors, Verifier
from hsm_pool.partition.audit.record import Operation
from hsm_pool.partition.audit.trail import AuditTrail
from hsm_pool.partition.audit.witness import CosignPeer
from hsm_pool.partition.core.commands import ReportSecurityVersion
from hsm_pool.partition.core.model import CheckpointRecord, PoolRecord, checkpoint_name
from hsm_pool.partition.crypto.key_generation import KeyGenerator
from hsm_pool.partition.firmware.running import running
from hsm_pool.partition.runtime import peer_client, pool_header
from hsm_pool.partition.runtime.activation import Activation
from hsm_pool.partition.runtime.firmware import PartitionFirmware
from hsm_pool.partition.runtime.firmware_faults import FirmwareFaults
from hsm_pool.partition.runtime.health_checks import HealthChecks
from hsm_pool.partition.runtime.key_search import KeySearch
from hsm_pool.partition.runtime.key_transfer import KeyProvider, PeerSilent
from hsm_pool.partition.runtime.lifecycle import Lifecycle
from hsm_pool.partition.runtime.node_conditions import NodeConditions
from hsm_pool.partition.runtime.peer_disks import PeerDisks
from hsm_pool.partition.runtime.platform_seal import PlatformSeal
from hsm_pool.partition.runtime.receipt_streams import ReceiptFeed
from hsm_pool.partition.runtime.serving import Serving
from hsm_pool.partition.runtime.status import HeaderApplied, PartitionState, Status
from hsm_pool.partition.store.clock import system_time_ms
from hsm_pool.partition.store.etcd_client import EtcdClient
from hsm_pool.partition.store.sealing import PoolKeys
from hsm_pool.partition.store.state_file import StateDirectory
from security_domain import certificates
from security_domain.approval import PoolIdentity

_SEALING_KEY_BYTES = 32


class PeerKeyFetcher(Protocol):
    def __call__(self, attester: Attester, verifier: Verifier, epoch: int = 0) -> PoolKeys | None:
        """Return the keys from the first peer that provides them, or None if no peer does.

        Unless ``epoch`` is 0, the keys must include that epoch.

        Raises:
            EvidenceRefused: A peer has the keys, but its evidence or this partition's was rejected.
            PeerSilent: A peer that may have the keys did not respond.
        """


class Partition:
    """One partition of a pool. Thread-safe; :meth:`close` ends it.

    ``store`` defaults to a client for the etcd endpoints in the settings. The pool derives its shared
    timestamps from ``wall_time_ms``.
    """

    def __init__(
        self,
        settings: PartitionSettings,
        keys_from_peers: PeerKeyFetcher,
        cosign_peer: CosignPeer,
        store: EtcdClient | None = None,
        wall_time_ms: Callable[[], int] = system_time_ms,
    ) -> None:
        self.settings = settings
        self.state_directory = StateDirectory(Path(settings.data_directory))
        self.peer_disks = PeerDisks(Path(settings.data_directory))
        self.node_conditions = NodeConditions()
        self.attester = Attester(settings, self.state_directory.incarnation)
        anchors = TrustAnchors.load(
            settings.platform.root_certificate_file, settings.owner.root_certificate_file
        )
        self.identity = PoolIdentity.of(
            settings.pool_id, owner_root=anchors.owner_root, platform_root=anchors.platform_root
        )
        client_root = x509.load_pem_x509_certificate(Path(settings.client_plane.ca_file).read_bytes())
        self._client_root_digest = certificates.digest(client_root)
        self.firmware = PartitionFirmware(settings, anchors)
        self.faults = FirmwareFaults(settings, self._withdraw)
        self._keys_from_peers = keys_from_peers
        self.verifier = self.firmware.verifier
        self.audit = AuditTrail(
            settings, self.state_directory.incarnation, self.attester, anchors.owner_root, cosign_peer
        )
        cluster_file = Path(settings.data_directory, "store-cluster.json")
        self.store = store or EtcdClient(settings.store, settings.index, cluster_file)
        self.health = HealthChecks(settings, self.store, self.node_conditions)
        self.key_provider = KeyProvider(self.attester, self.verifier, settings.pool_id)
        self.receipt_feed = ReceiptFeed()
        self.key_generator = KeyGenerator()
        self.on_violation: Callable[[Operation, Violation], None] = lambda *_: None
        """Receives violations of unenforced Azure Policy assignments. Set it before :meth:`start`."""
        self._wall_time_ms = wall_time_ms
        self._region_file = Path(settings.admission_policy_file).with_name(region.FILE)
        seal = None
        if settings.sealing == "platform":
            seal = PlatformSeal(self.state_directory, self._read_sealing_key, settings.pool_id)
        self.lifecycle = Lifecycle(settings.index, seal, self._create_runtime)
        self.activation = Activation(settings, self.store, self.lifecycle)
        self.key_search = KeySearch(
            pool_id=settings.pool_id,
            lifecycle=self.lifecycle,
            store=self.store,
            state_directory=self.state_directory,
            seal=seal,
            fetch_from_peers=self._fetch_from_peers,
            on_waiting=self.firmware.note_waiting,
        )

    def start(self) -> None:
        self.audit.start()
        self.lifecycle.start()
        self.key_search.start()

    def close(self) -> None:
        """Stop everything and release the data directory."""
        self.lifecycle.close()
        self.key_search.join()
        self.firmware.close()
        self.key_generator.close()
        self.store.close()
        self.audit.close()
        self.state_directory.close()

    @property
    def status(self) -> Status:
        """The partition's current status. To get consistent values of several fields, read it only once."""
        return self.lifecycle.status

    @property
    def state(self) -> PartitionState:
        return self.lifecycle.status.state

    def holding_keys(self) -> Serving | None:
        """See :meth:`Status.holding_keys`."""
        return self.lifecycle.status.holding_keys()

    def serving(self) -> Serving:
        """Return the components that serve requests. If the partition is not serving, raise an MHSMError."""
        return self.lifecycle.status.serving()

    def serving_or_unconfirmed(self) -> Serving:
        """See :meth:`Status.serving_or_unconfirmed`."""
        return self.lifecycle.status.serving_or_unconfirmed()

    def refusal(self) -> MHSMError:
        return self.lifecycle.status.refusal()

    def local_state(self) -> LocalState:
        """Tell the node agent whether this partition's own data is intact. It does not wake the pool."""
        status = self.status
        # A partition without a state file is quarantined as if it were tampered with, but has no evidence.
        lacks_state = status.quarantine_cause is FaultCause.TAMPERED and not self.state_directory.has_head()
        if self.faults.fault or (status.quarantine_cause and not lacks_state):
            return LocalState.SUSPECT
        if lacks_state or status.cause is Cause.DISK_IS_EMPTY or self.state_directory.is_deleted():
            return LocalState.LOST
        serving = status.holding_keys()
        if serving and (serving.replica.lease.is_available() or serving.replica.lease.drained):
            return LocalState.VERIFIED
        return LocalState.UNVERIFIED

    def has_other_region(self) -> bool:
        return spare_files.find(self._region_file) is not None

    def is_leaving(self) -> bool:
        return os.path.lexists(self._region_file.with_name(region.LEAVING_FILE))

    def region(self) -> region.Region:
        """Return what the supervisor has pinned about the two regions, or raise RegionState."""
        try:
            found = region.read(self._region_file)
        except (OSError, ValueError):
            raise RegionState(f"policy/{region.FILE} cannot be read: restart the pool") from None
        if found is None:
            raise RegionState("the Managed HSM has only one region")
        return found

    def quarantine(self, reason: str, cause: FaultCause = FaultCause.TAMPERED) -> None:
        self.lifecycle.quarantine(reason, cause)

    def on_faulty_write(self, reason: str) -> None:
        """Handle a write that did not read back as written. Several threads may report the same write."""
        self.faults.note_faulty_write(reason)

    def _withdraw(self, reason: str) -> None:
        self.quarantine(reason, FaultCause.FAULTY_FIRMWARE)
        self.firmware.note_waiting()  # for an operator

    def _fetch_from_peers(self, epoch: int) -> PoolKeys | None:
        # Peers may still trust the installed package, so a new disk would otherwise undo a patch.
        if not self.state_directory.has_head() and self.firmware.follow_peers():
            raise PeerSilent
        return self._keys_from_peers(self.attester, self.verifier, epoch)

    def noted_checkpoints(self) -> list[str]:
        """Return the audit log checkpoints committed to the store, as seen by this partition's replica."""
        found = (self.noted_checkpoint(index) for index in range(self.settings.partition_count))
        return [record.checkpoint for record in found if record]

    def noted_checkpoint(self, index: int) -> CheckpointRecord | None:
        """Return a partition's last committed audit log checkpoint, as seen by this replica, or None."""
        runtime = self.status.runtime
        record = runtime.replica.snapshot.state.get(checkpoint_name(index)) if runtime else None
        return record if isinstance(record, CheckpointRecord) else None

    def follow_firmware(self, version: int) -> None:
        """Upgrade to the firmware version of a peer that refused to send this partition the pool's keys.

        This does nothing if this partition already has the keys.
        """
        if self.status.runtime is None:
            self.firmware.follow(version)

    def on_refused_by_peer(self, version: int) -> None:
        """Follow the peer's firmware, or the other peer's if that is older: the first may be a canary."""
        if version > running().version:
            self.follow_firmware(min([version, *peer_client.serving_versions(self.settings)]))

    def _read_sealing_key(self) -> SecretBytes:
        file = self.settings.platform.sealing_key_file
        key = Path(file).read_bytes()
        if len(key) < _SEALING_KEY_BYTES:  # the pool's keys must never be sealed under a truncated key
            raise OSError(errno.EIO, "the sealing key is truncated", file)
        return SecretBytes(key)

    def _create_runtime(self, keys: PoolKeys, recovery_path: str) -> Serving:
        self.audit.note(
            "PartitionServe",
            recoveryPath=recovery_path,
            release=__version__,
            firmwareVersion=running().version,
            measurement=running().measurement.hex(),
            storeId=keys.store_id,
            clientRoot=self._client_root_digest,
        )
        return Serving(
            store=self.store,
            store_settings=self.settings.store,
            keys=keys,
            index=self.settings.index,
            state=self.state_directory,
            purge_protection_file=Path(self.settings.data_directory).with_name(PURGE_PROTECTION_FILE),
            azure_policy_file=Path(self.settings.admission_policy_file).with_name(pool_policy.FILE),
            has_other_region=self.has_other_region,
            on_violation=self.on_violation,
            on_tampered=self.quarantine,
            on_faulty_write=self.on_faulty_write,
            on_header=self._publish_header,
            on_loaded=self._on_loaded,
            send_receipt=self.receipt_feed.publish,
            hold_epoch=self.key_search.hold_epoch,
            report_firmware=self._report_firmware,
            trail=self.audit,
            generator=self.key_generator,
            wall_time_ms=self._wall_time_ms,
        )

    def _publish_header(self, value: bytes) -> None:
        """Pass a newly committed pool header to the lifecycle thread, which updates the partition's status.

        The replica has already verified the header's digest.
        """
        self.lifecycle.send(HeaderApplied(pool_header.parse(value, self.settings.pool_id)))

    def _on_loaded(self, pool: PoolRecord) -> None:
        self._check_firmware_floor(pool)
        # The store now has the recovered keys, and the copy would outlive their purge.
        with suppress(OSError):
            for name in (DISK_COPY_FILE, DISK_REVIEW_FILE):
                remove_durably(Path(self.settings.data_directory, name))

    def _check_firmware_floor(self, pool: PoolRecord) -> None:
        """Quarantine the partition if its firmware is below the pool's minimum security version.

        This runs before the partition starts serving requests.
        """
        try:
            self.firmware.take_floor(pool)
        except FirmwareRefused as error:
            self.quarantine(error.message, FaultCause.FIRMWARE_BELOW_FLOOR)

    def _report_firmware(self, pool: PoolRecord, *, serves: bool) -> ReportSecurityVersion | None:
        """Return a command that records the firmware's security version in the pool, or None if not needed.

        The partition is quarantined if that version is below the pool's minimum.
        """
        self.faults.withdraw_if_canary()
        if not serves:
            if self.settings.index in pool.drained:
                self.firmware.note_waiting()
            return None
        if serving := self.holding_keys():
            self.faults.compare_reads(serving.replica, is_confirmed=self.firmware.confirmed)
        self.firmware.note_serving()
        try:
            return self.firmware.report(pool)
        except FirmwareRefused as error:
            self.quarantine(error.message, FaultCause.FIRMWARE_BELOW_FLOOR)
            return None
