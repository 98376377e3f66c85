"""Scheduled work: purges keys whose retention period has ended, rotates keys and records expiry events.

One designated partition examines a limited number of keys in each pass. Each action is validated again when
it commits, so a key is never rotated twice, and a key that was recovered in the meantime is never purged.
This supports guarantee G1 (durability).

Due dates are compared with the time that a majority of the partitions' clocks agree on. If there is no such
agreement, no work is done.
"""

from __future__ import annotations

import os
import random
from collections.abc import Callable
from contextlib import suppress
from typing import TypeVar

import structlog

from hsm_pool import limits
from hsm_pool.errors import DisallowedByPolicy, KeyChanged, LimitExceeded, MHSMError, VersionUnreadable
from hsm_pool.partition.audit.record import Operation
from hsm_pool.partition.core.certificates import certificates
from hsm_pool.partition.core.commands import AnnounceExpiry, Command, PurgeDueObject, RotateKey
from hsm_pool.partition.core.model import (
    EventType,
    ObjectRecord,
    ObjectVersion,
    VaultRecord,
    object_name,
)
from hsm_pool.partition.core.objects import azure_policy, vaults
from hsm_pool.partition.core.objects import rotation as core_rotation
from hsm_pool.partition.core.objects.ids import ObjectId, ObjectKind
from hsm_pool.partition.core.objects.rotation import DueAction, EventDue, PurgeDue, RotationDue
from hsm_pool.partition.core.regions import journal
from hsm_pool.partition.core.regions.catch_up import CatchUp
from hsm_pool.partition.core.state import State, View, pool_record
from hsm_pool.partition.core.testing import failover
from hsm_pool.partition.crypto.key_generation import KeyGenerator
from hsm_pool.partition.deadline import Deadline, boot_time
from hsm_pool.partition.pki import certificate_creation
from hsm_pool.partition.runtime.jobs.periodic_job import PeriodicJob
from hsm_pool.partition.store import transactions
from hsm_pool.partition.store.committer import Committer, Mutation
from hsm_pool.partition.store.peers import Stopped
from hsm_pool.partition.store.replica import Replica
from hsm_pool.partition.store.sealing import PoolKeys, seal_material

T = TypeVar("T")
_log = structlog.get_logger()
_PASS_SECONDS = 1.0
_CATCH_UP_POLL_SECONDS = 0.1
_ROTATION_SECONDS = 15.0
"""The timeout for generating a key. A later pass retries after a timeout."""
_SKIP_SECONDS = 3600.0
"""How long to skip keys whose rotation failed or hit a limit, because each attempt wastes a generated key."""
_Renewable = tuple[VaultRecord, ObjectRecord, ObjectVersion, list[ObjectVersion]]
"""A certificate's vault, its record, its latest version, and that version's key and secret."""


def rotation(
    keys: PoolKeys, generator: KeyGenerator, newest: ObjectVersion, time_ms: int, deadline: Deadline
) -> RotateKey:
    """Build the command that rotates a key to a new version of the same kind as ``newest``.

    Raises:
        Overloaded: Key generation timed out.
    """
    material = generator.generate_like(newest.key, deadline)
    version_id = os.urandom(16).hex()
    return RotateKey(
        time_ms=time_ms,
        object_id=newest.object_id,
        version_id=version_id,
        key_type=material.key_type,
        curve=material.curve,
        size_bits=material.size_bits,
        public_key_der=material.public_key_der,
        sealed_material=seal_material(keys, newest.object_id, version_id, newest.key, material.material),
    )


def _all_due(state: State, now_ms: int) -> list[DueAction]:
    """Return all purges, key rotations and certificate renewals that are due at ``now_ms``."""
    actions, position = core_rotation.due_work(state, now_ms)
    while position is not None:
        more, position = core_rotation.due_work(state, now_ms, position)
        actions += more
    return actions


class DueWork(PeriodicJob):
    """Every partition runs this job, but only the one with the housekeeping role does the work."""

    def __init__(self, replica: Replica, committer: Committer, generator: KeyGenerator) -> None:
        super().__init__("due-work", replica, _PASS_SECONDS)
        self._committer = committer
        self._generator = generator
        self._position: ObjectId | None = None
        self._skipped: set[tuple[ObjectId, str]] = set()
        """The (key, latest version) pairs to skip, usually because the key or the pool is at its limit."""
        self._denied: dict[ObjectId, object] = {}
        """The objects whose rotation Azure Policy denied. Each is skipped until it or its rules change."""
        self._skipped_until = 0.0
        self._clock_offset_ms = 0
        """How far a test had advanced the clock when the current actions were found."""
        self._catch_up = CatchUp()

    def start(self) -> None:
        self._catch_up.note_start()
        super().start()

    def _pass(self) -> None:
        """Run the purges, rotations and renewals that are due in the next batch of objects."""
        replica = self._replica
        if not replica.lease.is_available() or not replica.peers.is_housekeeper():
            return
        real_time_ms = replica.clock.agreed_time_ms()
        if real_time_ms is None:
            return
        now_ms = self._add_clock_offset(real_time_ms)
        if boot_time() >= self._skipped_until:
            self._skipped.clear()
            self._denied.clear()
            self._skipped_until = boot_time() + _SKIP_SECONDS
        state = replica.snapshot.state
        actions, position = core_rotation.due_work(state, now_ms, self._position)
        actions = self._ready(actions)
        if not replica.lease.remaining():
            if not all(map(self._is_skipped, actions)) or vaults.due(state, now_ms):
                replica.idleness.keep_awake()  # the next pass decides again, with current clocks
            else:
                self._position = position
            return
        self._position = position
        counts = dict.fromkeys(("purged", "rotated", "announced", "changed", "put_off"), 0)
        for action in actions:
            if self._stopping.is_set() or not replica.peers.is_housekeeper():
                break
            if not self._is_skipped(action):
                counts[self._run_action(action, now_ms)] += 1
        if any(counts.values()):
            _log.info("due work", **counts)
        self._purge_vaults(now_ms)

    def run_all(self, real_time_ms: int, until: Deadline) -> int:
        """Run all purges, rotations and renewals that are due, on this thread. Return how many are still due.

        If none are, the changes are visible on all serving partitions. ``real_time_ms`` excludes a test's
        clock offset. No new action starts after ``until``.

        Unlike the background job, this method works on any partition. Call it on an instance whose background
        thread was not started.
        """
        while True:
            now_ms = self._add_clock_offset(real_time_ms)  # a reset may have moved the clock back
            state = self._replica.snapshot.state
            actions = [action for action in _all_due(state, now_ms) if not self._is_skipped(action)]
            commands = vaults.due(state, now_ms)
            pending = len(actions) + len(commands)
            if pending and not until.remaining():
                return pending
            if not pending:
                # The background job may have committed the last action, so wait for its acknowledgement.
                self._replica.stable_snapshot(Deadline.after(limits.MUTATION_SECONDS_MAX))
                return 0
            random.shuffle(actions)  # so that concurrent runs rarely generate a key for the same object
            actions.sort(key=lambda action: isinstance(action, EventDue))  # a rotation may make it obsolete
            ready = self._ready(actions)
            for action in ready:
                if until.remaining():
                    self._run_action(action, now_ms)
            for command in commands:
                if until.remaining():
                    with suppress(MHSMError):  # the next round finds it again if it is still due
                        self._committer.submit(Mutation(command), Deadline.after(limits.MUTATION_SECONDS_MAX))
            if not ready and not commands:
                self._stopping.wait(min(_CATCH_UP_POLL_SECONDS, until.remaining()))
            elif self._replica.snapshot.state is state:  # all failed, for example because the store is full
                self._stopping.wait(min(_PASS_SECONDS, until.remaining()))

    def _ready(self, actions: list[DueAction]) -> list[DueAction]:
        """Return the actions that need not wait for the other region's changes. Vaults do not replicate."""
        if self._catch_up.must_wait(self._replica.snapshot.state, boot_time()):
            return [action for action in actions if action.object_id.vault]
        return actions

    def _add_clock_offset(self, real_time_ms: int) -> int:
        """Return the time at which to look for due actions, and remember the clock offset that it includes.

        The offset is read only once, so that a reset is detected even if the offset changes concurrently.
        """
        self._clock_offset_ms = self._replica.clock.offset_ms
        return real_time_ms + self._clock_offset_ms

    def _is_skipped(self, action: DueAction) -> bool:
        state = self._replica.snapshot.state
        if failover.find(state, action.object_id.vault) or not journal.runs_scheduled_work(state):
            return True
        denied = self._denied.get(action.object_id) if isinstance(action, RotationDue) else None
        if denied and denied == self._policy_inputs(action.object_id):
            return True
        return (
            isinstance(action, RotationDue) and (action.object_id, action.newest.version_id) in self._skipped
        )

    def _policy_inputs(self, object_id: ObjectId) -> object:
        state = self._replica.snapshot.state
        return state.get(object_name(object_id)), azure_policy.rules_for(state, object_id)

    def _audit_denial(self, object_id: ObjectId, error: DisallowedByPolicy) -> None:
        name = "CertificateRenew" if object_id.kind is ObjectKind.CERTIFICATE else "KeyRotateIfDue"
        operation = self._committer.internal_operation(name)
        operation.object_id, operation.details = object_id, error.metadata
        operation.refused(error.code, error.reason)
        self._replica.mutation_log.append(operation.record())

    def _purge_vaults(self, now_ms: int) -> None:
        """Purge vaults whose retention period has ended, and remove the contents of purged vaults."""
        while not self._stopping.is_set() and self._replica.peers.is_housekeeper():
            commands = vaults.due(self._replica.snapshot.state, now_ms)
            if not commands:
                return
            for command in commands:
                self._committer.submit(Mutation(command), Deadline.after(limits.MUTATION_SECONDS_MAX))

    def _run_action(self, action: DueAction, now_ms: int) -> str:
        """Run one due action and return its outcome.

        The outcome is "purged", "rotated", "announced", "changed" (no longer due) or "put_off" (to be
        retried later).
        """
        policy_inputs = self._policy_inputs(action.object_id)
        try:
            if isinstance(action, PurgeDue):
                mutation = self._mutation(
                    PurgeDueObject(now_ms, action.object_id), "KeyPurge", action.object_id
                )
                self._committer.submit(mutation, Deadline.after(limits.MUTATION_SECONDS_MAX))
                return "purged"
            if isinstance(action, EventDue):
                self._announce(action.object_id, now_ms)
                return "announced"
            if action.object_id.kind is ObjectKind.CERTIFICATE:
                self._renew(action.object_id, now_ms)
            else:
                self._rotate(action.object_id, now_ms)
        except KeyChanged:
            return "changed"
        except DisallowedByPolicy as error:
            self._denied[action.object_id] = policy_inputs
            self._audit_denial(action.object_id, error)
            return "put_off"
        except (LimitExceeded, VersionUnreadable):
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
        """Postpone a failed action. A rotation or renewal is not tried again for up to an hour."""
        if isinstance(action, RotationDue):
            if len(self._skipped) >= limits.KEYS_MAX:
                self._skipped.clear()
            self._skipped.add((action.object_id, action.newest.version_id))
        return "put_off"

    def _rotate(self, object_id: ObjectId, now_ms: int) -> None:
        """Add a version to a key if its rotation is still due."""
        commands: dict[str, RotateKey] = {}  # by the version to replace, so that a retry generates no key

        def prepare(newest: ObjectVersion) -> Mutation:
            if newest.version_id not in commands:
                keys = self._replica.snapshot.keys
                commands[newest.version_id] = rotation(
                    keys, self._generator, newest, now_ms, Deadline.after(_ROTATION_SECONDS)
                )
            command = commands[newest.version_id]
            return self._mutation(command, "KeyRotateIfDue", object_id, command.version_id)

        self._transact(lambda view: core_rotation.still_due(view, object_id, now_ms)[1], prepare)

    def _renew(self, object_id: ObjectId, now_ms: int) -> None:
        """Add a version to a certificate if its renewal is still due."""

        def read(view: View) -> _Renewable:
            key, newest = core_rotation.still_due(view, object_id, now_ms)
            vault = vaults.vault(view, object_id.vault)
            return vault, key, newest, certificates.linked_versions(view, newest)

        def prepare(found: _Renewable) -> Mutation:
            keys = self._replica.snapshot.keys
            deadline = Deadline.after(_ROTATION_SECONDS)
            command = certificate_creation.renewal(keys, self._generator, *found, now_ms, deadline)
            return self._mutation(command, "CertificateRenew", object_id, command.versions[0].version_id)

        self._transact(read, prepare)

    def _announce(self, object_id: ObjectId, now_ms: int) -> None:
        """Record an object's near-expiry or expired event if it is still due."""

        def prepare(due: EventDue) -> Mutation:
            what = "Expired" if due.event_type is EventType.EXPIRED else "NearExpiry"
            name = f"{object_id.kind.noun.title()}{what}EventGridNotification"
            return self._mutation(AnnounceExpiry(now_ms, object_id), name, object_id, due.newest.version_id)

        self._transact(lambda view: core_rotation.event_still_due(view, object_id, now_ms)[1], prepare)

    def _transact(self, read: Callable[[View], T], prepare: Callable[[T], Mutation]) -> None:
        def read_unless_reset(view: View) -> T:
            if self._clock_offset_ms and pool_record(view).clock_offset_ms < self._clock_offset_ms:
                raise KeyChanged(
                    "the scheduled action was cancelled because a reset moved the pool's clock back"
                )
            return read(view)

        deadline = Deadline.after(_ROTATION_SECONDS + limits.MUTATION_SECONDS_MAX)
        transactions.transact(self._replica, self._committer, read_unless_reset, prepare, deadline)

    def _mutation(self, command: Command, name: str, object_id: ObjectId, version_id: str = "") -> Mutation:
        """Return a mutation that holds ``command`` and an audit record with this partition as the caller.

        ``name`` is the operation name in that audit record.
        """
        index = self._replica.index
        identity = f"spiffe://{self._replica.snapshot.keys.pool_id}/partition/{index}"
        operation = Operation(name, identity, partition=index, object_id=object_id, key_version=version_id)
        return Mutation(command, operation=operation)
