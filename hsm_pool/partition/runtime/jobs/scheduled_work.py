"""Scheduled work: purges keys whose retention period has ended and applies rotation policies (G1).

The partition with the housekeeping role examines a bounded number of keys in each pass. The core checks each
action again at commit time and rejects duplicate or outdated ones, so a rotation happens once and a recovered
key is never purged. The current time is the one that a majority of the partitions agrees on. Without that
agreement, nothing is due.
"""

from __future__ import annotations

import os

import structlog

from hsm_pool import limits
from hsm_pool.errors import KeyChanged, LimitExceeded, MHSMError
from hsm_pool.partition.audit.record import Operation
from hsm_pool.partition.core.certificates import certificates
from hsm_pool.partition.core.commands import PurgeDueKey, RotateKey, StoreCertificate
from hsm_pool.partition.core.model import (
    KeyRecord,
    KeyVersionRecord,
    VaultRecord,
    key_name,
    vault_name,
)
from hsm_pool.partition.core.objects import places, vaults
from hsm_pool.partition.core.objects import rotation as core_rotation
from hsm_pool.partition.core.objects.places import ObjectKind
from hsm_pool.partition.core.objects.rotation import DueAction, PurgeDue
from hsm_pool.partition.crypto.key_generation import KeyGenerator
from hsm_pool.partition.deadline import Deadline, boot_time
from hsm_pool.partition.pki import certificate_creation
from hsm_pool.partition.runtime.jobs.periodic_job import PeriodicJob
from hsm_pool.partition.store.committer import Committer, Mutation
from hsm_pool.partition.store.replica import Replica, Stopped
from hsm_pool.partition.store.sealing import PoolKeys, seal_material

_log = structlog.get_logger()
_PASS_SECONDS = 1.0
_ROTATION_SECONDS = 15.0
"""The timeout for generating a key. A later pass retries after a timeout."""
_SKIP_SECONDS = 3600.0
"""How long to skip keys whose rotation failed or hit a limit, because each attempt wastes a generated key."""


def rotation(
    keys: PoolKeys,
    generator: KeyGenerator,
    newest: KeyVersionRecord,
    time_ms: int,
    timeout_seconds: float,
    replaces: str = "",
) -> RotateKey:
    """Build the command that rotates a key to a new version of the same kind as ``newest``.

    Raises:
        Overloaded: Key generation timed out.
    """
    material = generator.generate_like(newest, timeout_seconds)
    version_id = os.urandom(16).hex()
    return RotateKey(
        time_ms=time_ms,
        key_id=newest.key_id,
        version_id=version_id,
        key_type=material.key_type,
        curve=material.curve,
        size_bits=material.size_bits,
        public_key_der=material.public_key_der,
        sealed_material=seal_material(
            keys,
            newest.key_id,
            version_id,
            material.key_type,
            material.curve,
            material.size_bits,
            material.material,
        ),
        replaces=replaces,
    )


class DueWork(PeriodicJob):
    """The background job for due purges, rotations and renewals. Only the housekeeper partition acts."""

    def __init__(self, replica: Replica, committer: Committer, generator: KeyGenerator) -> None:
        super().__init__("due-work", _PASS_SECONDS)
        self._replica = replica
        self._committer = committer
        self._generator = generator
        self._position = ""
        self._skipped: set[tuple[str, str]] = set()
        """The (key, latest version) pairs to skip, usually because the key or the pool is at its limit."""
        self._skipped_until = 0.0

    def _pass(self) -> None:
        """Run the due actions for the next batch of keys, and log the counts."""
        replica = self._replica
        if not replica.lease_remaining() or not replica.is_housekeeper():
            return
        now_ms = replica.agreed_time_ms()
        if now_ms is None:
            return
        if boot_time() >= self._skipped_until:
            self._skipped.clear()
            self._skipped_until = boot_time() + _SKIP_SECONDS
        with replica.condition:
            actions, self._position = core_rotation.due_work(replica.state, now_ms, self._position)
        counts = dict.fromkeys(("purged", "rotated", "changed", "put_off"), 0)
        for action in actions:
            if self._stopping.is_set() or not replica.is_housekeeper():
                break
            if isinstance(action, PurgeDue) or (action.key_id, action.newest.version_id) not in self._skipped:
                counts[self._run_action(action, now_ms)] += 1
        if any(counts.values()):
            _log.info("due work", **counts)
        self._purge_vaults(now_ms)

    def _purge_vaults(self, now_ms: int) -> None:
        """Purge vaults whose retention period has ended, and remove the contents of purged vaults."""
        while not self._stopping.is_set() and self._replica.is_housekeeper():
            with self._replica.condition:
                commands = vaults.due(self._replica.state, now_ms)
            if not commands:
                return
            for command in commands:
                self._committer.submit(Mutation(command), Deadline.after(limits.MUTATION_SECONDS_MAX))

    def _run_action(self, action: DueAction, now_ms: int) -> str:
        """Run one action and return its outcome: purged, rotated, changed or put_off."""
        try:
            if isinstance(action, PurgeDue):
                self._submit(PurgeDueKey(now_ms, action.key_id), "KeyPurge")
                return "purged"
            newest = action.newest
            if places.kind_of(action.key_id) is ObjectKind.CERTIFICATE:
                self._renew(newest, now_ms)
                return "rotated"
            keys = self._replica.snapshot.keys
            command = rotation(keys, self._generator, newest, now_ms, _ROTATION_SECONDS, newest.version_id)
            self._submit(command, "KeyRotateIfDue", command.version_id)
        except KeyChanged:
            return "changed"
        except LimitExceeded:
            return self._skip(action)
        except MHSMError as error:
            # The key was deleted or recovered, or the store is not responding. A later pass retries.
            _log.debug("due work postponed", reason=error.reason)
            return "put_off"
        except Stopped:
            raise
        except Exception as error:  # noqa: BLE001 - it would crash this partition and its successor
            _log.error("due work failed", action=type(action).__name__, kind=type(error).__name__)
            return self._skip(action)
        return "rotated"

    def _skip(self, action: DueAction) -> str:
        """Skip this key's rotation for up to an hour."""
        if not isinstance(action, PurgeDue):
            if len(self._skipped) >= limits.KEYS_MAX:
                self._skipped.clear()
            self._skipped.add((action.key_id, action.newest.version_id))
        return "put_off"

    def _renew(self, newest: KeyVersionRecord, now_ms: int) -> None:
        """Renew a certificate by storing a new version."""
        state, key_id = self._replica.state, newest.key_id
        with self._replica.condition:
            vault, key = state.get(vault_name(places.vault_of(key_id))), state.get(key_name(key_id))
            before = certificates.linked_versions(state, newest)
        if not isinstance(vault, VaultRecord) or vault.deleted or not isinstance(key, KeyRecord):
            return
        command = certificate_creation.renewal(
            self._replica.snapshot.keys,
            self._generator,
            vault,
            key,
            newest,
            before,
            now_ms,
            _ROTATION_SECONDS,
        )
        self._submit(command, "CertificateRenew", command.versions[0].version_id, key_id)

    def _submit(
        self,
        command: PurgeDueKey | RotateKey | StoreCertificate,
        name: str,
        version_id: str = "",
        key_id: str = "",
    ) -> None:
        if not isinstance(command, StoreCertificate):
            key_id = command.key_id
        index = self._replica.index
        identity = f"spiffe://{self._replica.keys.pool_id}/partition/{index}"
        operation = Operation(name, identity, partition=index, key_name=key_id, key_version=version_id)
        mutation = Mutation(command, operation=operation)
        self._committer.submit(mutation, Deadline.after(limits.MUTATION_SECONDS_MAX))
