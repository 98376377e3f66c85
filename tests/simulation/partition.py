"""One partition of a simulated pool: the product's own replica, follower, committer and services."""

from __future__ import annotations

import os
from collections.abc import Callable, Sequence
from contextlib import suppress
from functools import partial
from pathlib import Path
from types import SimpleNamespace
from typing import TYPE_CHECKING, Any, cast

from greenlet import getcurrent

from hsm_pool import limits
from hsm_pool.common.secret import SecretBytes
from hsm_pool.errors import AuditUnavailable, MHSMError
from hsm_pool.partition.audit.record import Operation
from hsm_pool.partition.core.commands import (
    Attributes,
    CreateObjectVersion,
    DrainPartition,
    KeyChange,
    ResumePartition,
)
from hsm_pool.partition.core.model import (
    Curve,
    KeyOperation,
    KeyPayload,
    KeyType,
    ObjectVersion,
)
from hsm_pool.partition.crypto import loaded_keys
from hsm_pool.partition.crypto.key_generation import generate
from hsm_pool.partition.crypto.loaded_keys import LoadedKey
from hsm_pool.partition.deadline import Deadline, boot_time
from hsm_pool.partition.runtime.serving import Serving
from hsm_pool.partition.services.keys.crypto import Crypto, Use
from hsm_pool.partition.services.keys.keys import Keys
from hsm_pool.partition.services.objects.objects import Objects
from hsm_pool.partition.services.pipeline import mutations
from hsm_pool.partition.services.pipeline.authorization import Caller, authorize
from hsm_pool.partition.services.pipeline.call import Call, ObjectReference
from hsm_pool.partition.services.pipeline.mutations import Request
from hsm_pool.partition.services.pipeline.operations import Kind
from hsm_pool.partition.store.committer import Mutation
from hsm_pool.partition.store.confirmations import Confirmations, as_puts
from hsm_pool.partition.store.follower import Follower
from hsm_pool.partition.store.peers import Stopped
from hsm_pool.partition.store.replica import Replica
from hsm_pool.partition.store.sealing import PoolKeys, seal_material
from hsm_pool.partition.store.state_file import StateDirectory
from mhsm.record.v1 import record_pb2
from tests.simulation import stand_ins
from tests.simulation.scheduler import Machine
from tests.simulation.store import Link
from tests.support.states import new_committer, new_replica

if TYPE_CHECKING:
    from tests.simulation.pool import Pool

CALLER = Caller("spiffe://pool/client/application", Kind.CLIENT, principals=("client/application",))
METHODS = {
    "create": "/mhsm.keys.v1.KeyService/CreateKey",
    "get": "/mhsm.keys.v1.KeyService/GetKey",
    "update": "/mhsm.keys.v1.KeyService/UpdateKey",
    "delete": "/mhsm.keys.v1.KeyService/DeleteKey",
    "recover": "/mhsm.keys.v1.KeyService/RecoverDeletedKey",
    "purge": "/mhsm.keys.v1.KeyService/PurgeDeletedKey",
    "sign": "/mhsm.crypto.v1.CryptoService/Sign",
}
RULES = {verb: authorize(CALLER, method) for verb, method in METHODS.items()}
PAYLOAD = KeyPayload(KeyType.EC, Curve.P256, 256, b"public", (KeyOperation.SIGN, KeyOperation.VERIFY))
DIGEST = bytes(32)
_OLDER_SHARE = 0.1
"""The share of processes that act like release 1.6: they send no receipts, but renewals in transactions."""


PRIVATE_KEY = loaded_keys.load(KeyType.EC, generate(KeyType.EC, Curve.P256, 256).material)


class AuditRecords:
    """The audit records of each transaction that one partition applied."""

    def __init__(self) -> None:
        self.refuses = False
        self.records: dict[int, tuple[bytes, ...]] = {}
        self.sequence = 0

    def append_mutations(self, sequence: int, records: Sequence[bytes]) -> None:
        if self.refuses:
            raise AuditUnavailable("the disk is full")
        if sequence <= self.sequence:
            return
        if self.records and sequence != self.sequence + 1:
            raise AssertionError(f"sequence {sequence} is audited after {self.sequence}")
        self.sequence = sequence
        self.records[sequence] = tuple(records)


class _Serving(Serving):
    """The serving runtime, with one private key for all versions, which differ only by name."""

    pool: Pool

    def load_key(self, version: ObjectVersion) -> LoadedKey:  # noqa: ARG002
        # The decision to allow the operation must still be valid after this moment.
        getcurrent().used_at = self.pool.scheduler.tick(), self.pool.scheduler.now
        stand_ins.point()
        return PRIVATE_KEY


class Partition:
    """The host of a partition and its current incarnation."""

    def __init__(self, pool: Pool, index: int, keys: PoolKeys, directory: Path) -> None:
        draw = pool.scheduler.draw
        self.pool = pool
        self.index = index
        self.records = AuditRecords()
        self.machine: Machine | None = None
        self.replica: Replica | None = None
        self.link: Link | None = None
        self.incarnation = 0
        # The drift bound applies between any two clocks; both extremes are drawn often.
        self._rate = draw.choice([1.0, 1.01, draw.uniform(1.0, 1.01)])
        self._booted_at = draw.uniform(0, 1e6)
        self.skew_seconds = draw.choice([0.0, draw.uniform(-0.45, 0.45)])
        self._keys = keys
        self._directory = directory
        self._serving: _Serving | None = None

    def __str__(self) -> str:
        replica = self.replica
        if replica is None or self.machine is None:
            return f"partition {self.index} does not run"
        tasks = ", ".join(task.name for task in self.machine.tasks)
        return (
            f"partition {self.index}: drained {replica.lease.drained}, "
            f"stopped {replica.lease.stopped}, sequence {replica.snapshot.head.sequence}, "
            f"revision {replica.revision}, "
            f"tasks: {tasks}"
        )

    def start(self) -> None:
        """Start the next incarnation, unless one is running."""
        if self.machine:
            return
        name = f"partition {self.index}"
        self.machine = Machine(name, self._rate, self._booted_at, self.skew_seconds)
        self.link = Link(self.pool.store, self.machine, self.pool.network_faults)
        self.pool.scheduler.spawn(self.machine, self._boot, "start")

    def _boot(self) -> None:
        assert self.link
        state = StateDirectory(self._directory)
        replica = new_replica(self._keys, self.index, state.incarnation, mutation_log=self.records)
        self._count_turns(replica)
        is_older = self.pool.scheduler.draw.random() < _OLDER_SHARE
        serving: _Serving = object.__new__(_Serving)
        serving.pool = self.pool
        serving.replica = replica
        confirmations = Confirmations(
            replica,
            state,
            self.pool.fail,
            (lambda _: None) if is_older else partial(self._send_receipt, state),
        )
        follower = Follower(cast("Any", self.link), replica, state, confirmations, self._tampered)
        carrying = SimpleNamespace(transact=partial(self._transact_with_renewal, self.link, confirmations))
        serving.committer = new_committer(carrying if is_older else self.link, replica)
        self.incarnation = state.incarnation
        self.replica, self._serving = replica, serving
        follower.start()

    def _send_receipt(self, state: StateDirectory, receipt: bytes) -> None:
        sequence = record_pb2.Receipt.FromString(receipt[:-32]).sequence
        if min(state.unverified_sequence(), self.records.sequence) < sequence:
            self.pool.fail(f"partition {self.index} confirmed {sequence} before it had applied and saved it")
        self.pool.receipts.send(self, receipt)

    def _transact_with_renewal(
        self, link: Link, confirmations: Confirmations, key: str, head: bytes, puts: Any, *deletes: Any
    ) -> Any:
        renewal = confirmations.next_renewal()
        if renewal and not renewal.surrendered:
            self.pool.counts["carried renewals"] += 1
            puts = puts | as_puts(renewal)
        return link.transact(key, head, puts, *deletes)

    def _count_turns(self, replica: Replica) -> None:
        """Count the waits of the round robin, to show that the schedules reach them."""
        wait = replica.turns._wait

        def counted(delay: Callable[[float], float], seconds_max: float) -> None:
            if delay.__name__ == "wait_seconds" and delay(boot_time()):
                self.pool.counts["waits for a turn"] += 1
            wait(delay, seconds_max)

        replica.turns._wait = counted

    def _tampered(self, reason: str, _cause: str = "") -> None:
        self.pool.fail(
            f"partition {self.index} is quarantined although the store was not tampered with: {reason}"
        )

    def kill(self) -> None:
        """Simulate kill -9. Must not be called from a task."""
        assert self.machine
        self.pool.scheduler.kill(self.machine)
        self.pool.disks.crash(self.machine)
        self.machine, self.replica, self._serving = None, None, None

    def drain(self) -> None:
        """Drain the partition, as the fabric controller would."""
        if self._serving and not self._serving.replica.lease.drained:
            with self._serving.replica.lease.deferred_drain():
                self._commit(DrainPartition(self.index, self._serving.replica.peers.await_serving()))
                self.pool.scheduler.sleep(self.pool.scheduler.draw.choice([0.0, limits.DRAIN_GRACE_SECONDS]))

    def resume(self) -> None:
        """Return a drained partition to service."""
        if self._serving and self._serving.replica.lease.drained:
            self._commit(ResumePartition(self.index, self.incarnation))

    def _commit(self, command: Any) -> None:
        assert self._serving
        # After an error or an unknown outcome, the caller retries if it needs to.
        with suppress(MHSMError, Stopped):
            self._serving.committer.submit(Mutation(command), Deadline.after(5.0))

    def perform(
        self,
        verb: str,
        key_id: str,
        argument: bool,
        request_id: bytes | None,
        seconds: float,
        record: Operation,
    ) -> tuple[Any, ...]:
        """Serve a client's request with the product's own services; runs on the partition.

        Raises:
            MHSMError: The request is rejected.
            Stopped: The partition is shutting down.
        """
        serving = self._serving
        assert serving
        partition = cast("Any", SimpleNamespace(serving=lambda: serving))
        call = Call(CALLER, RULES[verb], record, Deadline.after(seconds))
        key = call.select_object(key_id)
        if verb == "sign":
            done = Crypto(partition).sign(call, Use(key, "ES256"), [DIGEST])
            return ("ok", done.version.version_id)
        objects = Objects(partition, cast("Any", None))
        if verb == "get":
            version = objects.get(call, key).version
            return ("ok", version.version_id, version.enabled)
        request: Request[str] = Request(
            key=lambda: request_id,
            digest=verb.encode(),
            render=lambda reply: reply.version.version_id if verb in {"create", "update"} else "",
            encode=str.encode,
            decode=bytes.decode,
        )
        match verb:
            case "create":
                return ("ok", self._create(serving, call, key, argument, request))
            case "update":
                keys = Keys(partition, cast("Any", None))
                return ("ok", keys.update(call, key, Attributes(enabled=argument), KeyChange(), request))
            case "delete":
                objects.delete(call, key, request)
            case "recover":
                objects.recover(call, key, request)
            case "purge":
                objects.purge(call, key, request)
        return ("ok",)

    @staticmethod
    def _create(
        serving: Serving, call: Call, key: ObjectReference, must_not_exist: bool, request: Request[str]
    ) -> str:
        access = call.access_to_object(key)
        stored = mutations.stored_response(serving, call, access, request)
        if stored is not None:
            return stored
        version_id = os.urandom(16).hex()
        sealed = seal_material(serving.keyring(), key.object_id, version_id, PAYLOAD, SecretBytes(b"unused"))
        command = CreateObjectVersion(
            serving.now_ms(), key.object_id, version_id, PAYLOAD, sealed, must_not_exist=must_not_exist
        )
        return mutations.commit(serving, call, access, command, request)
