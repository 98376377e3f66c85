"""A simulated pool under one schedule: partitions, clients, faults, and what must hold afterwards."""

from __future__ import annotations

import os
import shutil
import tempfile
from collections import Counter
from collections.abc import Callable
from dataclasses import dataclass, field
from functools import partial
from pathlib import Path
from types import SimpleNamespace
from typing import Any, cast

from greenlet import getcurrent

from hsm_pool import limits
from hsm_pool.common.secret import SecretBytes
from hsm_pool.errors import MHSMError
from hsm_pool.partition.audit.record import Operation as AuditOperation
from hsm_pool.partition.core.access import roles
from hsm_pool.partition.runtime import pool_header
from hsm_pool.partition.runtime.activation import first_transaction
from hsm_pool.partition.store import chain, loading, state_file
from hsm_pool.partition.store.peers import Stopped
from hsm_pool.partition.store.sealing import PoolKeys, Tampered
from hsm_pool.tools.chaos.checkers.key_life_cycle import KEY_LIFE_CYCLE, REASONS
from hsm_pool.tools.chaos.checkers.linearizability import Model, Operation, Verdict, check
from hsm_pool.tools.chaos.workloads.recorded import explain
from mhsm.record.v1 import record_pb2
from tests.simulation import stand_ins
from tests.simulation.cryptography_setup import POOL_ID
from tests.simulation.disk import Disks
from tests.simulation.partition import CALLER, Partition
from tests.simulation.receipts import ReceiptNetwork
from tests.simulation.scheduler import Machine, Scheduler
from tests.simulation.store import NetworkFaults, Store

PARTITIONS = 3
KEYS = PoolKeys.generate(POOL_ID, 1, SecretBytes(bytes(32)))
"""The keys of the first epoch."""
CHECKER = 99
"""The client that prepares a schedule, probes partitions and makes the final reads. It does not fail over."""
LEASE_SECONDS_MAX = limits.LEASE_SECONDS * (1 + limits.CLOCK_RATE_ERROR)
VERBS = ("sign", "get", "update", "create", "delete", "recover", "purge")
WEIGHTS = (10, 4, 8, 4, 3, 3, 1)
RECOVERY_SECONDS = 60.0
"""Virtual time in which a pool without faults must serve again."""


class Failure(Exception):
    """A guarantee did not hold."""


def _first_values() -> dict[str, bytes]:
    first_epoch = record_pb2.SealedEpoch(epoch=1)
    header = pool_header.serialize(
        record_pb2.PoolHeader(pool_id=POOL_ID, generation=1, sealed_epoch=first_epoch)
    )
    settings = SimpleNamespace(
        pool_id=POOL_ID,
        index=0,
        recoverable_days=7,
        purge_protection=False,
        keys_max=100,
        versions_per_key_max=100,
        testing=False,
        initial_administrators=CALLER.principals,
        initial_assignments=[
            SimpleNamespace(principal_id=CALLER.principals[0], role_definition_id=role.role_definition_id)
            for role in (roles.CRYPTO_USER, roles.CRYPTO_OFFICER)
        ],
    )
    first = first_transaction(cast("Any", settings), header, KEYS, AuditOperation("Activate", "officers"))
    return {**first.puts, chain.HEADER_KEY: header}


FIRST_VALUES = _first_values()


@dataclass(slots=True)
class Attempted:
    """A client's call, with all its retries."""

    verb: str
    key_id: str
    records: list[str] = field(default_factory=list)
    """Correlation IDs; if the call changed anything, it is audited under one of them."""
    acknowledged: bool = False


class Pool:
    """Three partitions, a store and clients. This is the key scenario: key life cycles under one epoch."""

    partition_type = Partition
    networks = (NetworkFaults(), NetworkFaults(0.01, 0.02, 0.01), NetworkFaults(0.05, 0.1, 0.02))
    reads = frozenset({"get", "sign"})
    reasons = REASONS
    """The errors that are results in the reference models."""

    def __init__(self, seed: int, disks: Disks, say: Callable[[str], None]) -> None:
        self.scheduler = Scheduler(seed)
        stand_ins.use(self.scheduler)
        disks.use(self.scheduler)
        draw = self.scheduler.draw
        self.disks = disks
        self.counts: Counter[str] = Counter()
        self.history: list[Operation] = []
        self.attempts: list[Attempted] = []
        self.network_faults = draw.choice(self.networks)
        self.store = Store(self.scheduler, FIRST_VALUES)
        self.receipts = ReceiptNetwork(self.scheduler, lambda: self.partitions, self.counts)
        self._say = say
        self._outside = Machine("outside")
        self._load_seconds = draw.choice([0.5, 1.5, 5.0])
        self._ends_at = 0.0
        self._key_ids = ["a", "b"][: draw.choice([1, 2])]
        self._directory = Path(tempfile.mkdtemp(prefix="simulation-", dir=_memory()))
        self.partitions = [
            self.partition_type(self, index, KEYS, self._directory / str(index))
            for index in range(PARTITIONS)
        ]

    def say(self, text: str) -> None:
        """Write a trace line with the virtual time."""
        self._say(f"{self.scheduler.now:9.4f}  {text}")

    def fail(self, reason: str) -> None:
        """End the schedule: a guarantee does not hold."""
        self.scheduler.failure = self.scheduler.failure or Failure(reason)

    def run(self) -> None:
        """Run the schedule and check the guarantees.

        Raises:
            Failure: A guarantee did not hold.
        """
        try:
            self.scheduler.run(self.scheduler.spawn(self._outside, self._live, "schedule"), 1000.0)
        except TimeoutError as error:
            raise Failure(f"the pool hangs: {error}") from None
        finally:
            for partition in self.partitions:
                if partition.machine:
                    partition.kill()
            self.scheduler.kill(self._outside)
            shutil.rmtree(self._directory)

    # -- the schedule ----------------------------------------------------------------------

    def _live(self) -> None:
        for partition in self.partitions:
            partition.start()
        self._prepare()
        self._ends_at = self.scheduler.now + self._load_seconds
        tasks = [self.scheduler.spawn(self._outside, actor, "actor") for actor in self._actors()]
        self.scheduler.sleep(self._load_seconds)
        while not all(task.dead for task in tasks):
            self.scheduler.sleep(0.05)
        self._heal()
        self._check()

    def _prepare(self) -> None:
        """Create what the clients need."""

    def _actors(self) -> list[Callable[[], None]]:
        """Return what runs concurrently until the load ends."""
        clients = [partial(self._use, number) for number in range(self.scheduler.draw.randint(2, 5))]
        return [*clients, self._inject_faults]

    def _until(self, condition: Callable[[], bool], what: str) -> None:
        ends_at = self.scheduler.now + RECOVERY_SECONDS
        while not condition():
            if self.scheduler.now > ends_at:
                partitions = "\n".join(f"  {partition}" for partition in self.partitions)
                raise Failure(f"without any fault, {what} within {RECOVERY_SECONDS:.0f} s\n{partitions}")
            self.scheduler.sleep(0.05)

    def _heal(self) -> None:
        """Remove all faults, then read the final state from each partition."""
        self.store.silent_until = 0.0
        for partition in self.partitions:
            partition.start()
            assert partition.machine and partition.link
            partition.link.network_faults, partition.link.cut_until = NetworkFaults(), 0.0
            partition.machine.skew_seconds = partition.skew_seconds
        self.network_faults = NetworkFaults()
        for partition in self.partitions:
            for name, operation in self._final_reads():
                responses = partial(self._responds, partition, name, operation)
                self._until(responses, f"partition {partition.index} does not respond")

    def _final_reads(self) -> list[tuple[str, tuple[Any, ...]]]:
        return [(key_id, ("get",)) for key_id in self._key_ids]

    def _responds(self, partition: Partition, name: str, operation: tuple[Any, ...]) -> bool:
        self._resume(partition)
        return self._call(CHECKER, name, operation, partition.index)

    def _resume(self, partition: Partition) -> None:
        if partition.replica and partition.replica.lease.drained:
            self._ask(partition, partition.resume)
            self.scheduler.sleep(1.0)

    # -- clients ---------------------------------------------------------------------------

    def _use(self, process: int) -> None:
        draw = self.scheduler.draw
        while self.scheduler.now < self._ends_at:
            self.scheduler.sleep(draw.choice([0.0, draw.expovariate(20), draw.expovariate(3)]))
            self._call(process, *self._choose(), draw.randrange(PARTITIONS))

    def _choose(self) -> tuple[str, tuple[Any, ...]]:
        """Return the object and the operation of a client's next call."""
        draw = self.scheduler.draw
        verb = draw.choices(VERBS, WEIGHTS)[0]
        operation = (verb, draw.random() < 0.5) if verb in {"create", "update"} else (verb,)
        return draw.choice(self._key_ids), operation

    def _call(self, process: int, key_id: str, operation: tuple[Any, ...], index: int) -> bool:
        """Try the partitions in turn until one responds; return whether one did."""
        draw, verb = self.scheduler.draw, operation[0]
        # As with REST, some calls have no request ID, and so must not be retried.
        request_id = os.urandom(16) if draw.random() < 0.6 else None
        attempted = Attempted(verb, key_id)
        invoked_at = self.scheduler.tick()
        open_outcome = False
        for _ in range(1 if process == CHECKER else draw.randint(1, 4)):
            if verb in self.reads:
                invoked_at = self.scheduler.tick()
            outcome, used_at = self._try(index, key_id, operation, request_id, attempted)
            if outcome == ("unknown",):
                open_outcome = True
            elif outcome is not None and (outcome[0] == "ok" or not open_outcome or verb in self.reads):
                self.counts[f"{verb} {outcome[0]}"] += 1
                attempted.acknowledged = outcome[0] == "ok"
                # Stricter than linearizability: a key must not even be used after it was disabled.
                self._note(process, key_id, operation, used_at or invoked_at, outcome, attempted)
                return True
            if open_outcome and request_id is None and verb not in self.reads:
                break
            index = (index + draw.choice([1, 2])) % PARTITIONS
        if open_outcome and verb not in self.reads:
            self.counts[f"{verb} unknown"] += 1
            self._note(process, key_id, operation, invoked_at, None, attempted)
        return False

    def _note(
        self,
        process: int,
        key_id: str,
        operation: tuple[Any, ...],
        invoked_at: int,
        result: tuple[Any, ...] | None,
        attempted: Attempted,
    ) -> None:
        returned_at = None if result is None else self.scheduler.tick()
        self.history.append(Operation(process, key_id, invoked_at, returned_at, operation, result))
        if operation[0] not in self.reads:
            self.attempts.append(attempted)

    def _try(
        self,
        index: int,
        key_id: str,
        operation: tuple[Any, ...],
        request_id: bytes | None,
        attempted: Attempted,
    ) -> tuple[tuple[Any, ...] | None, int]:
        """Call one partition.

        Returns:
            The outcome (None if the call definitely had no effect), and the tick at which the private key was
                used (0 if it was not).
        """
        scheduler, draw, me = self.scheduler, self.scheduler.draw, getcurrent()
        partition, verb = self.partitions[index], operation[0]
        machine = partition.machine
        if machine is None or partition.replica is None:
            return None, 0
        seconds = draw.choice([0.5, 1.5, 5.0])
        record = AuditOperation(verb, CALLER.uri, partition=index)
        attempted.records.append(record.correlation_id)
        responses: list[tuple[tuple[Any, ...] | None, int]] = []
        waited = me.waits + 1

        def serve() -> None:
            arrived_at = scheduler.now
            try:
                response: tuple[Any, ...] | None
                response = self._perform(partition, key_id, operation, request_id, seconds, record)
            except MHSMError as error:
                response = ("error", error.reason) if error.reason in self.reasons else None
                if not error.definite:
                    response = ("unknown",)
            except Stopped:
                response = None
            if response is not None and response != ("unknown",) and verb in self.reads:
                self._check_lease(partition, getattr(getcurrent(), "used_at", (0, arrived_at))[1])
            if draw.random() >= self.network_faults.lost:
                used_at = (
                    getattr(getcurrent(), "used_at", (0, 0.0))[0] if response and response[0] == "ok" else 0
                )
                scheduler.after(latency(), lambda: leave(response, used_at))

        def leave(response: tuple[Any, ...] | None, used_at: int) -> None:
            if me.waits == waited and me.waiting:
                responses.append((response, used_at))
                scheduler.wake(me)

        def latency() -> float:
            return draw.expovariate(5 if draw.random() < self.network_faults.late else 3000)

        def arrive() -> None:
            if machine.alive:
                scheduler.spawn(machine, serve, f"{verb} {key_id}")

        if draw.random() >= self.network_faults.lost:
            scheduler.after(latency(), arrive)
        else:
            scheduler.after(draw.expovariate(5), lambda: leave(("unknown",), 0))
        scheduler.suspend(seconds)
        outcome = responses[0] if responses else (("unknown",), 0)
        self.say(f"client: {' '.join(map(str, operation))} {key_id} at partition {index}: {outcome[0]}")
        return outcome

    def _perform(
        self, partition: Any, name: str, operation: tuple[Any, ...], *request: Any
    ) -> tuple[Any, ...]:
        """Serve a request, given its id, timeout and audit record. Runs on the partition."""
        return partition.perform(operation[0], name, len(operation) > 1 and operation[1], *request)

    def _check_lease(self, partition: Partition, since: float) -> None:
        """Check in the store's history that the partition held a lease at some point during the request."""
        for revision, committed_at in zip(
            reversed(self.store.revisions), reversed(self.store.committed_at), strict=True
        ):
            if committed_at + LEASE_SECONDS_MAX < since:
                break
            if len(revision.changes) > 1:
                continue  # a renewal within a transaction grants no lease
            for change in revision.changes:
                if change.key == f"{chain.FRESH_PREFIX}{partition.index}":
                    renewal = record_pb2.Renewal.FromString(change.value or b"")
                    if renewal.incarnation == partition.incarnation and not renewal.surrendered:
                        return
        self.fail(f"partition {partition.index} responded without a lease")

    # -- faults ----------------------------------------------------------------------------

    def _faults(self) -> list[Callable[[Any, float], None]]:
        return [
            self._crash,
            self._pause,
            self._cut,
            self._silence,
            self._stick,
            self._compact,
            self._drain,
            self._fill_disk,
            self._set_clock,
            self._lose_commit_replies,
            self._expire_lease,
        ]

    def _inject_faults(self) -> None:
        draw, scheduler, faults = self.scheduler.draw, self.scheduler, self._faults()
        faults = draw.sample(faults, draw.randint(1, len(faults)))
        pause_seconds = draw.choice([0.3, 1.0, 3.0])
        while True:
            scheduler.sleep(draw.expovariate(1 / pause_seconds))
            if scheduler.now >= self._ends_at:
                return
            draw.choice(faults)(
                draw.choice(self.partitions), draw.choice([0.01, 0.5, 3.2, 5.0]) * draw.random()
            )

    def _crash(self, partition: Partition, seconds: float) -> None:
        if partition.machine is None:
            return
        scheduler, incarnation = self.scheduler, partition.incarnation
        self.say(f"kill partition {partition.index} for {seconds:.3f} s")
        scheduler.after(0.0, partition.kill)
        scheduler.sleep(0.0001)
        for other in self.partitions:
            if other is not partition and other.replica and other.machine and scheduler.draw.random() < 0.7:
                self._notify_exit(other, partition.index, incarnation)
        scheduler.after(seconds, partition.start)

    def _notify_exit(self, partition: Partition, index: int, incarnation: int) -> None:
        """Deliver the node agent's notice that an incarnation exited."""
        machine, replica = partition.machine, partition.replica
        assert machine and replica

        def arrive() -> None:
            if machine.alive:
                self.scheduler.spawn(
                    machine, lambda: replica.peers.observe_exit(index, incarnation), "exit notice"
                )

        self.scheduler.after(self.scheduler.draw.expovariate(20), arrive)

    def _pause(self, partition: Partition, seconds: float) -> None:
        machine = partition.machine
        if machine and not machine.paused:
            self.say(f"pause partition {partition.index} for {seconds:.3f} s")
            self.scheduler.pause(machine)
            self.scheduler.after(seconds, lambda: self.scheduler.resume(machine))

    def _cut(self, partition: Partition, seconds: float) -> None:
        if partition.link:
            self.say(f"cut partition {partition.index} off the store for {seconds:.3f} s")
            partition.link.cut_until = self.scheduler.now + seconds

    def _lose_commit_replies(self, _: Partition, __: float) -> None:
        self.say("the next commits of each partition get no response")
        for partition in self.partitions:
            if partition.link:
                partition.link.commit_replies_to_lose = 3

    def _expire_lease(self, partition: Partition, _: float) -> None:
        """Delay a partition's renewals, cut it off, and keep signing there while its lease runs out."""
        scheduler, link = self.scheduler, partition.link
        assert link
        sign = partial(self._call, CHECKER, scheduler.draw.choice(self._key_ids), ("sign",), partition.index)
        network_faults, link.network_faults = link.network_faults, NetworkFaults(late=1.0)
        scheduler.sleep(2 * limits.RENEWAL_SECONDS * scheduler.draw.random())
        link.network_faults = network_faults
        self._cut(partition, limits.LEASE_SECONDS + 1.0)
        while scheduler.now < link.cut_until:
            sign()
            scheduler.sleep(0.3)

    def _silence(self, _: Partition, seconds: float) -> None:
        self.say(f"the store has no leader for {seconds:.3f} s")
        self.store.silent_until = self.scheduler.now + seconds

    def _stick(self, partition: Partition, _: float) -> None:
        if partition.link:
            self.say(f"the watch of partition {partition.index} is stuck")
            partition.link.stuck = True

    def _compact(self, _: Partition, __: float) -> None:
        self.say("compact the store")
        self.store.compact()

    def _drain(self, partition: Partition, seconds: float) -> None:
        self.say(f"drain partition {partition.index} for {seconds:.3f} s")
        self._ask(partition, partition.drain)
        self.scheduler.after(seconds, lambda: self._ask(partition, partition.resume))

    def _ask(self, partition: Partition, run: Callable[[], None]) -> None:
        if partition.machine:
            self.scheduler.spawn(partition.machine, run, "controller")

    def _fill_disk(self, partition: Partition, seconds: float) -> None:
        self.say(f"partition {partition.index} cannot write audit records for {seconds:.3f} s")
        partition.records.refuses = True
        self.scheduler.after(seconds, lambda: setattr(partition.records, "refuses", False))

    def _set_clock(self, partition: Partition, seconds: float) -> None:
        machine = partition.machine
        if machine:
            machine.skew_seconds = self.scheduler.draw.uniform(-5, 5)
            self.say(f"the clock of partition {partition.index} is {machine.skew_seconds:.1f} s ahead")
            self.scheduler.after(seconds, lambda: setattr(machine, "skew_seconds", partition.skew_seconds))

    # -- checks ----------------------------------------------------------------------------

    def _model(self, _name: str) -> Model:
        """Return the reference model of an object."""
        return KEY_LIFE_CYCLE

    def _keyring(self) -> PoolKeys:
        """Return keys with which the checks can read the store."""
        return KEYS

    def _check(self) -> None:
        for name in sorted({operation.key for operation in self.history}):
            report = check([each for each in self.history if each.key == name], self._model(name), 20.0)
            if report.verdict is Verdict.INVALID:
                raise Failure(explain(report))
            self.counts[f"histories {report.verdict.value}"] += 1
        self._check_chain()
        self._check_records()

    def _check_chain(self) -> None:
        # A transaction that was sent long ago may still commit.
        self._until(self._all_follow, "not all partitions follow the chain")
        self.scheduler.until_pause = 1 << 60
        table = loading.read_table(self._keyring(), self.store.values, (0, chain.genesis_digest(POOL_ID)))
        for partition in self.partitions:
            replica = partition.replica
            assert replica
            if (
                replica.snapshot.head.digest != table.head.digest
                or replica.snapshot.table.root() != table.table.root()
            ):
                raise Failure(f"partition {partition.index} has applied a different history")
            if any(replica.snapshot.state.get(name) != table.state.get(name) for name in table.state.names()):
                raise Failure(f"partition {partition.index} has a state that differs from its chain")

    def _all_follow(self) -> bool:
        with self.scheduler.uninterrupted(self._outside):
            try:
                sequence = chain.read_head(self._keyring(), self.store.values[chain.HEAD_KEY]).sequence
            except Tampered:  # the partitions that hold the head's epoch are restarting
                return False
            return all(
                each.replica and each.replica.snapshot.head.sequence == sequence for each in self.partitions
            )

    def _check_records(self) -> None:
        """Check that each acknowledged change is in the chain once, and that no change is there twice."""
        first, *others = (partition.records.records for partition in self.partitions)
        if any(first != other for other in others):
            raise Failure("the partitions have audited different changes")
        text = b"\n".join(record for records in first.values() for record in records).decode()
        for attempted in self.attempts:
            times = sum(text.count(correlation_id) for correlation_id in attempted.records)
            if times > 1 or (attempted.acknowledged and not times):
                raise Failure(f"{attempted.verb} {attempted.key_id} appears in the chain {times} times")


def _memory() -> str | None:
    return "/dev/shm" if os.access("/dev/shm", os.W_OK) else None  # noqa: S108


def new_disks() -> Disks:
    """Create simulated disks and install them in the product's state_file module."""
    disks = Disks()
    state_file.os = cast("Any", disks)
    return disks
