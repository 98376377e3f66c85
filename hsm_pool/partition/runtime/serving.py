"""The components that a partition runs once it has the pool's keys.

They include its replica of the pool's records, the committer that writes changes to etcd, and the cache of
private keys.
"""

from __future__ import annotations

import os
from collections.abc import Callable
from functools import partial
from pathlib import Path
from typing import Protocol

from hsm_pool.common.azure.azure_policy.model import Violation
from hsm_pool.common.health.fault_cause import FaultCause
from hsm_pool.common.secret import SecretBytes
from hsm_pool.common.settings import StoreSettings
from hsm_pool.partition.audit.record import Operation
from hsm_pool.partition.audit.trail import AuditTrail
from hsm_pool.partition.core.commands import EnablePurgeProtection
from hsm_pool.partition.core.model import ObjectVersion, PoolRecord, RecordName
from hsm_pool.partition.core.objects.ids import ObjectId
from hsm_pool.partition.crypto.key_generation import KeyGenerator
from hsm_pool.partition.crypto.loaded_keys import LoadedKey, LoadedKeyCache
from hsm_pool.partition.deadline import Deadline
from hsm_pool.partition.firmware.running import running
from hsm_pool.partition.firmware.slots import INSTALLED
from hsm_pool.partition.runtime.azure_policy import PolicyUpdates
from hsm_pool.partition.runtime.jobs.housekeeping import Housekeeper, ReportFirmware
from hsm_pool.partition.runtime.jobs.scheduled_work import DueWork
from hsm_pool.partition.runtime.jobs.store_maintenance import StoreMaintenance
from hsm_pool.partition.store.committer import Committer, Mutation
from hsm_pool.partition.store.confirmations import Confirmations
from hsm_pool.partition.store.etcd_client import EtcdClient
from hsm_pool.partition.store.follower import Follower
from hsm_pool.partition.store.replica import Replica
from hsm_pool.partition.store.sealing import PoolKeys, open_version
from hsm_pool.partition.store.state_file import StateDirectory

_LOADED_KEYS_MAX = 512
"""The capacity of the key cache. Decrypting and parsing a key costs more than an EC signature."""


class EpochFetcher(Protocol):
    def __call__(self, epoch: int, *, is_active: bool = False) -> bool:
        """See ``KeySearch.hold_epoch``."""


class Serving:
    """The components that exist only while the partition holds the pool's keys."""

    _purge_protection_file: Path | None = None

    def __init__(
        self,
        store: EtcdClient,
        store_settings: StoreSettings,
        keys: PoolKeys,
        index: int,
        state: StateDirectory,
        purge_protection_file: Path,
        azure_policy_file: Path,
        has_other_region: Callable[[], bool],
        on_violation: Callable[[Operation, Violation], None],
        on_tampered: Callable[[str, FaultCause], None],
        on_faulty_write: Callable[[str], None],
        on_header: Callable[[bytes], None],
        on_loaded: Callable[[PoolRecord], None],
        send_receipt: Callable[[bytes], None],
        hold_epoch: EpochFetcher,
        report_firmware: ReportFirmware,
        trail: AuditTrail,
        generator: KeyGenerator,
        wall_time_ms: Callable[[], int],
    ) -> None:
        self.replica = Replica(
            keys,
            index,
            state.incarnation,
            mutation_log=trail.log,
            wall_time_ms=wall_time_ms,
            on_removed=self._evict,
            on_header=on_header,
            on_loaded=on_loaded,
            retains_sealed=running().version != INSTALLED,  # it costs memory, so only after a patch
        )
        confirmations = Confirmations(self.replica, state, on_faulty_write, send_receipt)
        self._follower = Follower(
            store, self.replica, state, confirmations, on_tampered, partial(hold_epoch, is_active=True)
        )
        self.committer = Committer(
            store,
            self.replica,
            update_policy=self.update_policy,
            on_violation=on_violation,
            on_faulty_write=on_faulty_write,
        )
        self.policy_updates = PolicyUpdates(azure_policy_file, self.replica, self.committer)
        self._purge_protection_file = purge_protection_file
        self._housekeeper = Housekeeper(
            self.replica,
            self.committer,
            hold_epoch,
            report_firmware,
            self.apply_purge_protection,
            has_other_region,
            trail,
        )
        self._due_work = DueWork(self.replica, self.committer, generator)
        self._maintenance = StoreMaintenance(store, store_settings, self.replica, self.committer)
        self._loaded = LoadedKeyCache(_LOADED_KEYS_MAX)

    def start(self) -> None:
        self._follower.start()
        self._housekeeper.start()
        self._due_work.start()
        self._maintenance.start()

    def close(self) -> None:
        self.replica.lease.stop()
        self._maintenance.close()
        self._due_work.close()
        self._housekeeper.close()
        self._follower.close()
        self.committer.close()
        self._loaded.clear()

    def update_policy(self, deadline: Deadline) -> None:
        self.policy_updates.catch_up(deadline)

    def apply_purge_protection(self, deadline: Deadline) -> None:
        """Turn on the Managed HSM's purge protection if the supervisor has requested it.

        Raises:
            MHSMError: The change could not be committed.
        """
        file = self._purge_protection_file
        if file and not self.replica.snapshot.state.pool().purge_protection and os.path.lexists(file):
            self.committer.submit(Mutation(EnablePurgeProtection()), deadline)

    def keyring(self) -> PoolKeys:
        """Return an immutable snapshot of the pool's encryption keys.

        Call this only after reading the records that are to be decrypted, and call it again on every retry.
        The key-encryption key can be rotated at any time, so an earlier snapshot may lack the key that
        protects those records.
        """
        return self.replica.snapshot.keys

    def now_ms(self) -> int:
        """Return the time for the timestamps and expiry of objects: real time plus a test's clock offset."""
        return self.real_time_ms() + self.replica.clock.offset_ms

    def real_time_ms(self) -> int:
        """Return the current time in Unix milliseconds, without any offset that a test has added."""
        return self.replica.clock.timestamp_ms()

    def _evict(self, name: RecordName) -> None:
        """Remove a private key from the cache of parsed keys, after its key version has been purged."""
        if name[0] == "version":
            self._loaded.discard((ObjectId.parse(name[1]), name[2]))

    def load_key(self, version: ObjectVersion) -> LoadedKey:
        """Return a version's parsed private key, from the cache if possible.

        Raises:
            VersionUnreadable: The key material fails to decrypt.
        """
        return self._loaded.get(
            (version.object_id, version.version_id),
            lambda: (version.key.key_type, self.open_material(version)),
            version.sealed_material.ciphertext,
        )

    def open_material(self, version: ObjectVersion) -> SecretBytes:
        """Decrypt a version's private or secret material.

        Raises:
            VersionUnreadable: The material fails to decrypt.
        """
        return open_version(self.keyring(), version)
