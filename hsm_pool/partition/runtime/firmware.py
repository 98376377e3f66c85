"""A partition's firmware updates. The partition fetches, verifies and activates images itself.

The fabric controller supplies only a version number and is not otherwise trusted (guarantee G5). The pool
stores a minimum firmware security version, called the floor, in its replicated state. The floor never
decreases. It rises once all partitions run firmware with a higher security version.

A partition accepts older firmware in one case: both other partitions run it, and it is not below the floor.
That code already holds the pool's keys, so the controller gains nothing by returning a partition to it.
Firmware is older if its version is lower, or if an earlier release built it. The version alone would not do,
because an upgrade moves a node to the installed code, whose version is 0.
"""

from __future__ import annotations

import os
import signal
import threading
from collections.abc import Callable, Iterator
from contextlib import contextmanager, suppress
from pathlib import Path
from typing import TYPE_CHECKING

import structlog

from hsm_pool.common.files import json_files
from hsm_pool.common.settings import PartitionSettings
from hsm_pool.errors import FirmwareRefused, FirmwareUnavailable
from hsm_pool.partition.attestation import admission_policy as admission
from hsm_pool.partition.attestation.verifier import TrustAnchors, Verifier
from hsm_pool.partition.core.commands import ReportSecurityVersion
from hsm_pool.partition.core.keys.release_policy import ReleasePolicy
from hsm_pool.partition.core.model import PoolRecord
from hsm_pool.partition.deadline import boot_time
from hsm_pool.partition.firmware import locations
from hsm_pool.partition.firmware.bounded_reads import BoundedReads
from hsm_pool.partition.firmware.failures import Failure
from hsm_pool.partition.firmware.image import SECURITY_VERSION
from hsm_pool.partition.firmware.running import running
from hsm_pool.partition.firmware.slots import INSTALLED, Slots
from hsm_pool.partition.firmware.verdicts import Verdicts
from hsm_pool.partition.runtime import peer_client

if TYPE_CHECKING:
    from hsm_pool.partition.firmware.update import FirmwareSource

_log = structlog.get_logger()
SERVED_SECONDS = 10.0
"""How long a new image must serve before it is confirmed and is no longer rolled back automatically."""
TESTING_SERVED_SECONDS = 2.0
_REFRESH_SECONDS = 1.0
"""The timeout for reloading the list of published images.

It is short because a peer's request for the pool's keys waits meanwhile. After a timeout, the peer retries.
"""
_FETCH_SECONDS = 6.0
"""The timeout for fetching an image.

This timeout plus the wait for an earlier repository read must stay below the fabric controller's 10 s
deadline.
"""
_PREVIOUS_READ_SECONDS = 2.0
_BELOW_FLOOR = "this partition runs firmware below the pool's security version"


class PartitionFirmware:
    """Manages one partition's firmware images, and decides which images it trusts other partitions to run.

    Thread-safe.
    """

    def __init__(
        self,
        settings: PartitionSettings,
        anchors: TrustAnchors,
        clock: Callable[[], float] = boot_time,
    ) -> None:
        """Load the local firmware state, and the policy that other partitions' attestations must meet.

        Raises:
            FirmwareRefused: The running image is below the minimum security version recorded on this node.
            InvalidField: The pool's admission policy and its spare are both invalid.
        """
        self._index = settings.index
        self._settings = settings
        self._served_seconds = TESTING_SERVED_SECONDS if settings.testing else SERVED_SECONDS
        self.failure = Failure.UNSPECIFIED
        """Why the latest update was rejected or rolled back."""
        self._verdicts = Verdicts(Path(locations.settings_of(settings).directory))
        self._own_policy = admission.last_valid_policy(Path(settings.admission_policy_file))
        self._clock = clock
        self._confirmed = True
        self.is_restarting = False
        """Whether :meth:`follow` has begun to end this process."""
        self._served_since: float | None = None
        self._lock = threading.Lock()
        self._reads = BoundedReads()
        self._floor = 0
        self._written_floor = 0
        self._failed_writes: set[str] = set()
        self._source: FirmwareSource | None = None
        self._slots: Slots | None = None
        if slots := self._open_repository():
            self._confirmed = slots.active().confirmed
            self._floor = slots.floor()
            self.failure = slots.failure()
            if running().security_version < self._floor:
                raise FirmwareRefused(_BELOW_FLOOR)
        self.verifier = Verifier(anchors, self._policy(), security_version_floor=self._floor)

    def _open_repository(self) -> Slots | None:
        """Start using the pool's repository, if it has one by now, and return the node's images if so."""
        if self._source is not None:
            return self._slots
        firmware = locations.settings_of(self._settings)
        if not locations.has_repository(self._settings):
            return None
        from hsm_pool.partition.firmware.update import FirmwareSource  # loads TUF, which few pools use

        directory = Path(firmware.directory)
        root = json_files.read_content(Path(firmware.root_file))
        self._slots = Slots(directory)
        self._source = FirmwareSource(Path(firmware.repository), directory / "metadata", root)
        return self._slots

    @property
    def confirmed(self) -> bool:
        return self._confirmed

    @property
    def floor(self) -> int:
        return self._floor

    def majority_version(self) -> int:
        """Return the highest version that two serving partitions have reached, which no rollback can undo."""
        if self._slots is None:
            return running().version
        versions = sorted([running().version, *peer_client.serving_versions(self._settings)])
        return min(versions[-2:])

    @contextmanager
    def recording_failure(self) -> Iterator[None]:
        """Set :attr:`failure` from the outcome of the ``with`` block."""
        try:
            yield
        except FirmwareRefused as error:
            self.failure = Failure.of(error)
            raise
        self.failure = Failure.UNSPECIFIED

    def stage(self, version: int, floor: int, *, allow_expired: bool = False) -> None:
        """Download an image from the repository, verify it and store it on this node. Idempotent.

        Raises:
            FirmwareRefused: There is no repository, the repository or image fails verification, or the image
                is too old, is known to be faulty or has a security version below ``floor``.
            FirmwareUnavailable: The repository or a peer did not respond in time. A retry may succeed.
        """
        with self._lock:
            source, slots = self._require_repository()
        self._check_age(version)
        if version == INSTALLED or (version < running().version and slots.is_intact(version)):
            return  # a return must also work if the repository has expired or is unreachable
        try:
            published, content = self._reads.run(
                lambda: source.fetch(version, allow_expired=allow_expired),
                _FETCH_SECONDS,
                _PREVIOUS_READ_SECONDS,
            )
        except FirmwareUnavailable as error:  # the controller gets no reason (G5)
            _log.warning("firmware not staged", version=version, reason=error.message)
            raise
        with self._lock:
            security_version = published.manifest.security_version
            if security_version < floor:
                raise Failure.BELOW_FLOOR.error(
                    f"the firmware's security version {security_version} is below the pool's minimum, {floor}"
                )
            self._check_verdict(published.measurement)
            slots.stage(content, published.manifest, published.measurement)
        self._check_age(version)  # only the image itself states its release
        _log.info("firmware staged", version=version)

    def security_version_of(self, version: int) -> int:
        """Check that a downloaded firmware image may be activated, and return its security version.

        Raises:
            FirmwareRefused: The image has not been downloaded, is not listed in the verified metadata, or is
                too old.
            FirmwareUnavailable: A peer did not respond in time.
        """
        self._check_age(version)
        with self._lock:
            source, slots = self._require_repository()
            if version == INSTALLED:
                return SECURITY_VERSION
            published = source.known().get(version)
            if published is None or not slots.is_intact(version):
                raise FirmwareRefused(
                    f"firmware version {version} is not staged: download it to this node first"
                )
            self._check_verdict(published.measurement)
            return published.manifest.security_version

    def _check_verdict(self, measurement: bytes) -> None:
        if self._verdicts.failure(measurement):
            raise Failure.FAULTY.error("the image has failed a self-test or read-back on this node")

    def is_older(self, version: int) -> bool:
        if version < running().version:
            return True
        return self._slots is not None and self._slots.earlier_release(version) is not None

    def _check_age(self, version: int) -> None:
        if self.is_older(version) and peer_client.firmware_versions(self._settings) != {version}:
            raise Failure.OLDER.error(
                f"firmware version {version} is older than the running firmware, and the other two "
                "partitions do not both run it"
            )

    def activate(self, version: int) -> None:
        """Select a downloaded firmware version for the partition's next start.

        The pool must already have approved the update.

        Raises:
            FirmwareRefused: The version has not been downloaded to this node.
        """
        with self._lock:
            _, slots = self._require_repository()
        installed = slots.installed_measurement()
        if running().version == INSTALLED:
            # If the two differ, this partition is out of service, and its peers run the recorded code.
            installed = installed or running().measurement
        elif not slots.has_state():  # deleted since the start
            slots.revert(running().version)
        slots.record_installed(installed)
        if version < running().version:
            slots.revert(version)
        else:
            slots.activate(version, installed or running().measurement)
        with suppress(FirmwareUnavailable):  # the next activation removes them
            slots.remove_images(keep={running().version, *peer_client.firmware_versions(self._settings)})
        _log.info("firmware activated", version=version)

    def note_restart(self) -> None:
        """Record a requested restart. Otherwise the controller could force a rollback with three of them."""
        if self._slots and not self._confirmed:
            self._slots.discount_start()

    def follow_peers(self) -> bool:
        """If this node was never patched, :meth:`follow` the version that both peers have reached."""
        if self._slots is None or self._slots.has_state():
            return False
        with suppress(FirmwareUnavailable):
            return self.follow(min(peer_client.firmware_versions(self._settings)))
        return False

    def follow(self, version: int) -> bool:
        """Update to the firmware version that another partition runs, and restart, if that version is newer.

        A node with a new disk runs the originally installed version, which may be too old for its pool. Peers
        then refuse to give it the pool's keys. Without those keys, the partition cannot accept an update
        command from the fabric controller, so it must update itself.

        Only the version number comes from the peer. The image is verified as usual. A version that was rolled
        back is not tried again. Return whether the partition restarts.
        """
        if self._slots is None or not version > running().version:
            return False
        try:
            if version == self._slots.active().failed:
                return False
            self._stage_for_peers(version)
            self.activate(version)
        except (FirmwareRefused, FirmwareUnavailable) as rejection:
            _log.warning("firmware of a peer", version=version, reason=rejection.message)
            return False
        except OSError as error:
            _log.warning("firmware of a peer", version=version, reason=error.strerror)
            return False
        _log.warning(
            "firmware of a peer", version=version, reason="the pool runs a newer version; restarting"
        )
        self.is_restarting = True
        os.kill(os.getpid(), signal.SIGTERM)
        return True

    def _stage_for_peers(self, version: int) -> None:
        """Stage an image, from expired metadata only if both peers run it.

        Expiry keeps a repository from holding back newer firmware. This image already has the pool's keys,
        and a published version never changes.
        """
        try:
            self.stage(version, self._floor)
        except FirmwareRefused as error:
            is_expired = Failure.of(error) is Failure.EXPIRED
            if not is_expired or peer_client.firmware_versions(self._settings) != {version}:
                raise
            self.stage(version, self._floor, allow_expired=True)

    def close(self) -> None:
        """Wait briefly for any repository read in progress."""
        self._reads.close()

    def note_waiting(self) -> None:
        """Record that the partition is not serving because it is waiting, rather than because it has hung.

        It may be waiting for officers to unlock the pool, for a resume command, or for etcd. The record
        matters only after a firmware update: without it, the node agent would conclude that the new image has
        hung, and terminate the partition.
        """
        self._served_since = None  # time out of service does not count towards the confirmation
        if self._slots and not self._confirmed:
            with self._retried_later("waiting marker"):
                self._slots.note_waiting()

    def note_serving(self) -> None:
        """Record that the partition is serving requests.

        Once a new firmware image has served for long enough, it is confirmed and can no longer be rolled
        back.
        """
        if self._slots is None or self._confirmed:
            return
        now = self._clock()
        if self._served_since is None:
            self._served_since = now
        if now - self._served_since >= self._served_seconds or self._follows_development_canary():
            with self._retried_later("confirmation"):
                self._slots.confirm(running().version)
                self._confirmed = True
                _log.info("firmware confirmed", version=running().version)

    def _follows_development_canary(self) -> bool:
        """Return whether this image is from a development repository, and already serves on a peer.

        The first partition always waits in full, so a faulty image stops there.
        """
        if not locations.is_development(self._settings):
            return False
        return running().version in peer_client.serving_versions(self._settings)

    @contextmanager
    def _retried_later(self, what: str) -> Iterator[None]:
        """Suppress an OSError from writing the firmware state in the ``with`` block.

        This lets the calling background thread keep running and retry the write later. If the same write
        fails repeatedly, only the first failure is logged.
        """
        try:
            yield
        except OSError as error:
            if what not in self._failed_writes:
                _log.error("firmware state cannot be written", what=what, reason=error.strerror)
            self._failed_writes.add(what)
        else:
            self._failed_writes.discard(what)

    def refresh(self) -> None:
        """Reload the list of published firmware images, so that peers that run a new image are trusted.

        Images verified earlier stay trusted, even if the repository changes or does not respond.
        """
        if self._source is None:
            with self._lock:
                self._open_repository()
        if self._source is None:
            return
        try:
            self._reads.run(self._source.refresh, _REFRESH_SECONDS, 0.0)
        except (FirmwareRefused, FirmwareUnavailable) as rejection:
            _log.warning("firmware", reason=rejection.message)
        self.verifier.replace_policy(self._policy(), self._floor)

    def take_floor(self, pool: PoolRecord) -> None:
        """Adopt the pool's minimum security version and persist it.

        Raises:
            FirmwareRefused: The running image is below that version, so the partition must not serve.
        """
        if self._slots is None:
            return
        if running().security_version < pool.security_version_floor:
            raise FirmwareRefused(_BELOW_FLOOR)
        if pool.security_version_floor > self._floor:
            self._floor = pool.security_version_floor
            self.verifier.replace_policy(self._policy(), self._floor)
        floor = self._floor
        if floor > self._written_floor:
            # Persist it, so that the next start enforces it before contacting a peer or the chain.
            with self._retried_later("security version floor"):
                self._slots.raise_floor(floor)
                self._written_floor = floor

    def report(self, pool: PoolRecord) -> ReportSecurityVersion | None:
        """Adopt the pool's minimum security version, and return a command that reports this firmware's.

        Return None if there is nothing new to report, or while a new image can still be rolled back.
        Reporting that image could raise the pool's minimum above the previous image, which would prevent the
        rollback.

        Raises:
            FirmwareRefused: The running image is below the pool's minimum security version.
        """
        self.take_floor(pool)
        if self._slots is None or not self._confirmed:
            return None
        if pool.security_versions.get(self._index) == running().security_version:
            return None
        return ReportSecurityVersion(self._index, running().security_version)

    def _require_repository(self) -> tuple[FirmwareSource, Slots]:
        self._open_repository()
        if self._source is None or self._slots is None:
            raise Failure.NO_REPOSITORY.error("this pool has no firmware repository")
        return self._source, self._slots

    def _policy(self) -> ReleasePolicy:
        """Build the attestation policy for peers.

        A peer must run the same image as this partition, a verified image, or the installed package, which
        the other region may still run. Each needs at least the pool's minimum security version.
        """
        if self._own_policy is not None:
            return self._own_policy
        images = self._source.known().values() if self._source else ()
        floor = max(self._floor, 1) if self._source else running().security_version
        measurements = {image.measurement for image in images if image.manifest.security_version >= floor}
        if self._slots and (previous := self._slots.active().previous_measurement):
            measurements.add(bytes.fromhex(previous))
        if self._slots and (installed := self._slots.installed_measurement()):
            measurements.add(installed)
        return admission.default_policy(floor, frozenset(measurements))
