"""The partition's state machine, from provisioned to serving.

::

    STARTING ─► PROVISIONED ──activation──► SERVING ◄─► DRAINED
        │            │ (another partition activated)  ▲
        └────────────┴──► HEALING ◄─► LOCKED ──quorum─┘      any ──► QUARANTINED

In HEALING, the partition tries to get the pool's keys from the platform seal (if the pool has one) and from
each peer. LOCKED means that this failed: either no peer has the keys, so a quorum must unlock the pool, or
the peers that have them reject this partition. The state's reason tells which.
"""

from __future__ import annotations

import threading
from collections.abc import Callable
from contextlib import suppress
from enum import Enum
from pathlib import Path
from typing import Protocol

import structlog

from hsm_pool.common.secret import SecretBytes
from hsm_pool.common.settings import PartitionSettings
from hsm_pool.errors import (
    AlreadyActivated,
    Cause,
    CeremonyState,
    CommitUnknown,
    EvidenceRefused,
    FirmwareRefused,
    MHSMError,
    NotActivated,
    PartitionDrained,
    PartitionQuarantined,
    PartitionStarting,
    PoolLocked,
)
from hsm_pool.partition.attestation.evidence import Attester
from hsm_pool.partition.attestation.verifier import TrustAnchors, Verifier
from hsm_pool.partition.audit.record import Operation
from hsm_pool.partition.audit.trail import AuditTrail
from hsm_pool.partition.audit.witness import CosignPeer
from hsm_pool.partition.core.commands import ReportSecurityVersion
from hsm_pool.partition.core.model import CheckpointRecord, PoolRecord, checkpoint_name
from hsm_pool.partition.crypto.key_generation import KeyGenerator
from hsm_pool.partition.deadline import boot_time
from hsm_pool.partition.runtime.activation import first_transaction
from hsm_pool.partition.runtime.firmware import PartitionFirmware
from hsm_pool.partition.runtime.healing import HealGiver, PeerSilent
from hsm_pool.partition.runtime.serving import Serving
from hsm_pool.partition.store import chain
from hsm_pool.partition.store.etcd_client import Ambiguous, Conflict, EtcdClient
from hsm_pool.partition.store.leases import system_time_ms
from hsm_pool.partition.store.sealing import PoolKeys, Tampered
from hsm_pool.partition.store.state_file import StateDirectory
from mhsm.record.v1 import record_pb2
from security_domain import container

_log = structlog.get_logger()
_POLL_SECONDS = 0.3
_SEAL_RETRY_SECONDS = 1.0
_ACTIVATION_ATTEMPTS = 10
_HEALING_SECONDS = 2.0
"""How long to retry an unresponsive peer before reporting LOCKED. Retries continue after that."""
_REPLACED = "this partition was replaced by a newly admitted one and no longer serves"


class PartitionState(Enum):
    """The state of a partition. The values match mhsm.enclave.v1.PartitionState."""

    STARTING = 1
    PROVISIONED = 2
    HEALING = 3
    LOCKED = 4
    SERVING = 5
    DRAINED = 6
    QUARANTINED = 7


class PeerKeyFetcher(Protocol):
    """Asks the peers for the pool's keys."""

    def __call__(self, attester: Attester, verifier: Verifier, epoch: int = 0) -> PoolKeys | None:
        """Return the keys from the first peer that provides them, or None if no peer does.

        Args:
            attester: Produces this partition's attestation evidence.
            verifier: Verifies the peer's evidence.
            epoch: An epoch that the keys must include; 0 for any.

        Raises:
            EvidenceRefused: A peer has the keys, but its evidence or this partition's was rejected.
            PeerSilent: A peer that may have the keys did not respond.
        """


class Partition:
    """One partition of a pool. Thread-safe; :meth:`close` ends it.

    Args:
        settings: The partition's configuration.
        heal_from_peers: Requests the pool's keys from the other partitions.
        cosign_peer: Sends an audit checkpoint to another partition.
        store: The store client; by default, one for the etcd endpoints in the settings.
        wall_time_ms: The clock from which pool time is derived.
    """

    def __init__(
        self,
        settings: PartitionSettings,
        heal_from_peers: PeerKeyFetcher,
        cosign_peer: CosignPeer,
        store: EtcdClient | None = None,
        wall_time_ms: Callable[[], int] = system_time_ms,
    ) -> None:
        self.settings = settings
        self.state_directory = StateDirectory(Path(settings.data_directory))
        self.attester = Attester(settings, self.state_directory.incarnation)
        anchors = TrustAnchors.load(
            settings.platform.root_certificate_file, settings.owner.root_certificate_file
        )
        self.firmware = PartitionFirmware(settings, anchors)
        self.verifier = self.firmware.verifier
        self.audit = AuditTrail(
            settings, self.state_directory.incarnation, self.attester, anchors.owner_root, cosign_peer
        )
        self.store = store or EtcdClient(settings.store)
        self.heal_giver = HealGiver(self.attester, self.verifier, settings.pool_id)
        self.key_generator = KeyGenerator()
        self.recovery_path = ""
        self.header: record_pb2.PoolHeader | None = None
        self._heal_from_peers = heal_from_peers
        self._wall_time_ms = wall_time_ms
        self._state = PartitionState.STARTING
        self._reason = ""
        self._cause: Cause | None = None
        self._serving: Serving | None = None
        self._healing_since: float | None = None
        self._lock = threading.RLock()
        self._seal_lock = threading.Lock()
        """Orders writes of the platform seal, so that an older key set never replaces a newer one."""
        self._seal_failure = ""
        """Why the platform seal lacks keys that are in memory; "" if it is up to date."""
        self._stopping = threading.Event()
        self._wake = threading.Event()
        self._thread = threading.Thread(target=self._run, name="partition", daemon=True)

    def start(self) -> None:
        """Start the audit trail and the thread that looks for the pool's header and keys."""
        self.audit.start()
        self._thread.start()

    def close(self) -> None:
        """Stop everything and release the data directory."""
        self._stopping.set()
        self._wake.set()
        if self._thread.is_alive():
            self._thread.join()
        if self._serving:
            self._serving.close()
        self.firmware.close()
        self.key_generator.close()
        self.store.close()
        self.audit.close()
        self.state_directory.close()

    # -- queries for the services --------------------------------------------------------

    @property
    def state(self) -> PartitionState:
        """The current state, taking a drain or an unconfirmed download into account."""
        serving = self._serving
        if self._state is PartitionState.SERVING and self.unconfirmed:
            return PartitionState.PROVISIONED
        if self._state is PartitionState.SERVING and serving and serving.replica.drained:
            return PartitionState.DRAINED
        return self._state

    @property
    def unconfirmed(self) -> bool:
        """Whether the pool is inactive because the status of its download has not been polled yet."""
        header = self.header
        return header is not None and header.unconfirmed

    @property
    def reason(self) -> str:
        """A human-readable explanation of the current state, or "" if there is none."""
        if self.cause is not None:
            return self.cause.value
        serving = self.holding_keys()
        if serving and self.settings.index in serving.replica.half_replaced():
            return _REPLACED
        return self._reason

    @property
    def cause(self) -> Cause | None:
        """The machine-readable cause of a locked or unconfirmed state, or None."""
        if self.state is PartitionState.PROVISIONED and self.unconfirmed:
            return Cause.DOWNLOADED_OVER_REST
        return self._cause if self._state is PartitionState.LOCKED else None

    def holding_keys(self) -> Serving | None:
        """Return the runtime, even if the partition is drained, or None if it does not have the keys."""
        return self._serving if self._state is PartitionState.SERVING else None

    def serving(self) -> Serving:
        """Return the active runtime.

        Raises:
            MHSMError: This partition is not serving. The error gives the reason.
        """
        serving = self._serving
        if serving and self.state is PartitionState.SERVING:
            return serving
        raise self.refusal()

    def serving_or_unconfirmed(self) -> Serving:
        """Return the active runtime, even if the pool's download is not confirmed yet.

        Raises:
            MHSMError: This partition is not serving for another reason, which the error gives.
        """
        serving = self._serving
        return (
            serving
            if self._state is PartitionState.SERVING and serving and self.unconfirmed
            else self.serving()
        )

    def refusal(self) -> MHSMError:
        """Return the typed error that explains why this partition is not serving."""
        match self.state:
            case PartitionState.PROVISIONED if self.unconfirmed:
                cause = Cause.DOWNLOADED_OVER_REST
                return NotActivated(f"the pool is not active: {cause.value}", cause=cause.name)
            case PartitionState.PROVISIONED:
                return NotActivated("the pool is not active: download its security domain first")
            case PartitionState.LOCKED if self._cause is Cause.NOBODY_HOLDS_KEYS:
                return PoolLocked("the pool is locked: a quorum of officers must unlock it")
            case PartitionState.LOCKED:
                return PoolLocked(
                    "this partition is locked: the partitions that hold the pool's keys refuse to share them"
                )
            case PartitionState.QUARANTINED:
                return PartitionQuarantined(f"this partition is quarantined: {self._reason}")
            case PartitionState.DRAINED:
                return PartitionDrained("this partition is drained; use another partition")
            case _:
                return PartitionStarting("this partition is starting")

    def quarantine(self, reason: str) -> None:
        """Stop serving for the rest of this process's life (G6)."""
        with self._lock:
            self._state, self._reason = PartitionState.QUARANTINED, reason
            serving = self._serving
        if serving:
            serving.replica.stop()

    def noted_checkpoints(self) -> list[str]:
        """Return the audit checkpoints recorded on the chain, as far as this replica has applied it."""
        found = (self.noted_checkpoint(index) for index in range(self.settings.partition_count))
        return [record.checkpoint for record in found if record]

    def noted_checkpoint(self, index: int) -> CheckpointRecord | None:
        """Return one partition's audit checkpoint as recorded on the chain in this replica, or None."""
        serving = self._serving
        record = serving.replica.state.get(checkpoint_name(index)) if serving else None
        return record if isinstance(record, CheckpointRecord) else None

    # -- lifecycle -----------------------------------------------------------------------

    def _run(self) -> None:
        while not self._stopping.is_set() and self._serving is None:
            self._wake.clear()
            try:
                self._step()
            except Ambiguous:
                self._reason = "no store member is responding"
                self.firmware.note_waiting()
            except Tampered as error:
                self.quarantine(str(error))
                return
            self._wake.wait(_POLL_SECONDS)
        while not self._stopping.wait(_SEAL_RETRY_SECONDS):
            self._retry_seal()

    def _step(self) -> None:
        """Make one attempt to load the pool's header and obtain the keys."""
        if self.header is None:
            # Check this before reading the store, because a concurrent local activation also writes a head.
            known = self.state_directory.has_head()
            value = self.store.get(chain.HEADER_KEY)
            if value is None:
                if known:
                    raise Tampered("the store has lost the pool header")
                self._set_state(PartitionState.PROVISIONED, "the security domain has not been downloaded yet")
                self.firmware.note_waiting()
                return
            self.header = self._parse_header(value)
        elif self._state is PartitionState.LOCKED:
            self._reload_header()
        if self._state is not PartitionState.LOCKED:
            self._set_state(PartitionState.HEALING, "looking for a peer that holds the pool's keys")
        # If no peer has the keys, ask once more: one of them may be about to get the keys.
        cause, seconds = Cause.NOBODY_HOLDS_KEYS, _POLL_SECONDS
        try:
            keys, path = self._find_keys()
        except PeerSilent:
            keys, path, seconds = None, "", _HEALING_SECONDS
        except EvidenceRefused:
            keys, path, seconds = None, "", _HEALING_SECONDS
            cause = Cause.EVIDENCE_REFUSED if self.state_directory.has_head() else Cause.DISK_IS_EMPTY
        if keys is None:
            if self._healing_since is None:
                self._healing_since = boot_time()
            # Peers that restart at the same time, or have just been activated, need a moment.
            if boot_time() - self._healing_since < seconds:
                return
            self._cause = cause
            self._set_state(PartitionState.LOCKED, cause.value)
            self.firmware.note_waiting()
        else:
            self.adopt(keys, path)

    def _reload_header(self) -> None:
        """Reload the header, which other partitions may have changed before they also became locked."""
        with suppress(Ambiguous):
            value = self.store.get(chain.HEADER_KEY)
            header = self._parse_header(value) if value else self.header
            with self._lock:
                if self._serving is None:  # otherwise the chain determines the header
                    self.header = header

    def _find_keys(self) -> tuple[PoolKeys | None, str]:
        if self.settings.sealing == "platform":
            keys = self.state_directory.read_seal(self._sealing_key(), self.settings.pool_id)
            # A seal written before a missed rotation lacks the current epoch, so ask the peers instead.
            if keys is not None and self.header and keys.holds(self.header.sealed_epoch.epoch):
                return keys, "seal"
        return self._heal_from_peers(self.attester, self.verifier), "peer"

    def follow_firmware(self, version: int) -> None:
        """Upgrade to the firmware of a peer that rejected this partition, unless it already has the keys."""
        if self._serving is None:
            self.firmware.follow(version)

    def hold_epoch(self, epoch: int) -> bool:
        """Fetch a proposed epoch's key from a peer, and return whether this partition now holds it.

        A key counts only once it is in the platform seal. Otherwise an unattended pool could activate a key
        that it would not have after a restart (G1).
        """
        serving = self._serving
        if serving is None:
            return False
        if not serving.keyring().holds(epoch):
            try:
                keys = self._heal_from_peers(self.attester, self.verifier, epoch)
            except (EvidenceRefused, PeerSilent):
                return False
            if keys is None:
                return False
            self._add_keys(keys)
        return self._retry_seal()

    def _report_firmware(self, pool: PoolRecord, *, serves: bool) -> ReportSecurityVersion | None:
        """Return a firmware report if the pool needs one. Quarantine the partition if below the floor."""
        if not serves:
            if self.settings.index in pool.drained:
                self.firmware.note_waiting()
            return None
        self.firmware.note_serving()
        try:
            return self.firmware.report(pool)
        except FirmwareRefused as error:
            self.quarantine(error.message)
            return None

    def _check_loaded(self, pool: PoolRecord) -> None:
        """Quarantine the partition before its first lease if its firmware is below the pool's floor."""
        try:
            self.firmware.take_floor(pool)
        except FirmwareRefused as error:
            self.quarantine(error.message)

    def keep(self, keys: PoolKeys) -> None:
        """Add keys to the in-memory keyring and to the platform seal.

        Raises:
            CeremonyState: The seal cannot be written, so the keys must not be activated.
        """
        if failure := self._add_keys(keys):
            raise CeremonyState(
                f"partition {self.settings.index} cannot write its platform seal: {failure}; "
                "free disk space and start again"
            )

    def _add_keys(self, keys: PoolKeys) -> str:
        """Add keys to the keyring and the platform seal. Return the seal's write error, or ""."""
        serving = self._serving
        assert serving is not None
        with self._seal_lock:
            self._write_seal(serving.replica.add_keys(keys))
            return self._seal_failure

    def _retry_seal(self) -> bool:
        """Write the platform seal again if the last write failed; return whether it is up to date."""
        with self._seal_lock:
            if self._seal_failure and self._serving:
                self._write_seal(self._serving.keyring())
            return not self._seal_failure

    def _write_seal(self, keys: PoolKeys) -> None:
        """Write the seal of an unattended pool; the caller holds the seal lock.

        A full disk must not end the process, which may hold the only copy of the keys.
        """
        if self.settings.sealing != "platform":
            return
        try:
            self.state_directory.write_seal(self._sealing_key(), keys)
        except OSError as error:
            failure = error.strerror or type(error).__name__
            if not self._seal_failure:
                _log.error("the platform seal cannot be written", reason=failure)
            self._seal_failure = failure
        else:
            self._seal_failure = ""

    def adopt(self, keys: PoolKeys, path: str) -> None:
        """Start serving with the pool's keys. This does nothing if the partition already has them."""
        with self._seal_lock, self._lock:
            if self._serving is not None or self._state is PartitionState.QUARANTINED:
                return
            if path != "seal":
                self._write_seal(keys)
            self.recovery_path = path
            self._serving = Serving(
                self.store,
                self.settings.store,
                keys,
                self.settings.index,
                self.state_directory,
                self.quarantine,
                self._take_header,
                self._check_loaded,
                self.hold_epoch,
                self._report_firmware,
                self.audit,
                self.key_generator,
                self._wall_time_ms,
            )
            self._set_state(PartitionState.SERVING, "")
        self._wake.set()
        self.audit.note("PartitionServe", recoveryPath=path)
        _log.info("serving", recovery_path=path)

    def _set_state(self, state: PartitionState, reason: str) -> None:
        with self._lock:
            if self._state is PartitionState.QUARANTINED:
                return
            # An activation or a quorum supplied the keys while this search was in progress.
            if self._serving is not None and state is not PartitionState.SERVING:
                return
            if state is not self._state:
                _log.info("state", state=state.name, reason=reason)
            self._state, self._reason = state, reason

    def _sealing_key(self) -> SecretBytes:
        return SecretBytes(Path(self.settings.platform.sealing_key_file).read_bytes())

    def _take_header(self, value: bytes) -> None:
        """Adopt the header that the chain refers to. Its digest has already been verified."""
        self.header = self._parse_header(value)

    def _parse_header(self, value: bytes) -> record_pb2.PoolHeader:
        try:
            header = record_pb2.PoolHeader.FromString(value)
            container.parse(header.security_domain_file)
        except Exception:  # noqa: BLE001 - the parsers' own errors
            raise Tampered("the pool header in the store is not readable") from None
        if header.pool_id != self.settings.pool_id:
            raise Tampered("the pool header in the store belongs to another pool")
        return header

    # -- activation ----------------------------------------------------------------------

    def activated_by(self, request_digest: bytes) -> record_pb2.PoolHeader | None:
        """Return the pool's header if this request activated the pool, or None if it is not activated.

        Raises:
            AlreadyActivated: A different request activated the pool.
            CommitUnknown: The store is not responding.
        """
        header = self.stored_header()
        if header is None:
            return None
        if header.activation_request_digest != request_digest:
            raise AlreadyActivated("the pool is already active")
        return header

    def stored_header(self) -> record_pb2.PoolHeader | None:
        """Read the pool's header from the store, or return None if there is none.

        Raises:
            CommitUnknown: The store is not responding.
            Tampered: The header is unreadable or belongs to another pool.
        """
        value = self._read_header()
        return None if value is None else self._parse_header(value)

    def _read_header(self) -> bytes | None:
        for _ in range(_ACTIVATION_ATTEMPTS):
            try:
                return self.store.get(chain.HEADER_KEY)
            except Ambiguous:
                if self._stopping.wait(_POLL_SECONDS):
                    break
        raise CommitUnknown("the store is not responding; retry the request with the same request_id")

    def activate(self, header: record_pb2.PoolHeader, keys: PoolKeys, operation: Operation) -> None:
        """Commit the first transaction of the chain together with the header.

        Args:
            header: The new header, with the security-domain file.
            keys: The pool keys that the header's epochs seal.
            operation: The audit record.

        Raises:
            AlreadyActivated: Another activation came first.
            CommitUnknown: The store did not respond in time.
        """
        value = header.SerializeToString(deterministic=True)
        puts = {**first_transaction(self.settings, value, keys, operation).puts, chain.HEADER_KEY: value}
        # The compare-and-swap makes retries safe: at most one header is ever committed.
        for _ in range(_ACTIVATION_ATTEMPTS):
            try:
                result = self.store.transact(chain.HEADER_KEY, None, puts)
            except Ambiguous:
                # A restarting store fails at once. Giving up would make all officers submit again.
                if self._stopping.wait(_POLL_SECONDS):
                    break
                continue
            if isinstance(result, Conflict):
                committed = self._read_header()
                if committed != value:
                    raise AlreadyActivated("the pool is already active")
            operation.on_chain = True
            self.header = header
            self.adopt(keys, "activation")
            return
        raise CommitUnknown("the store did not respond; retry the request with the same request_id")
