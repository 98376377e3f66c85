"""Three partitions write concurrently, on real threads, to an in-memory store that loses responses."""

from __future__ import annotations

import errno
import queue
import random
import threading
from collections.abc import Iterator, Mapping, Sequence
from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress
from dataclasses import replace
from pathlib import Path
from types import SimpleNamespace

import orjson
import pytest

from hsm_pool.common.secret import SecretBytes
from hsm_pool.errors import CommitUnknown, PayloadTooLarge
from hsm_pool.partition.core.cluster.turns import Turns
from hsm_pool.partition.core.model import POOL, PoolRecord, Record, object_name
from hsm_pool.partition.deadline import Deadline
from hsm_pool.partition.store import chain, committer, loading, record_levels
from hsm_pool.partition.store.committer import Mutation
from hsm_pool.partition.store.confirmations import Confirmations
from hsm_pool.partition.store.etcd_client import (
    Committed,
    Conflict,
    EtcdError,
    KeyValue,
    Rejected,
    Revision,
)
from hsm_pool.partition.store.follower import Follower
from hsm_pool.partition.store.sealing import PoolKeys, seal_material
from hsm_pool.partition.store.state_file import StateDirectory
from mhsm.record.v1 import record_pb2
from tests.support import core_commands
from tests.support.core_commands import oid
from tests.support.running_pool import until
from tests.support.states import new_committer, new_replica

pytestmark = pytest.mark.slow

POOL_ID = "0" * 32
KEYS = PoolKeys.generate(POOL_ID, 1, SecretBytes(bytes(32)))
WRITERS = 6


class Store:
    """An in-memory etcd that fails a share of transactions, either before or after committing them."""

    def __init__(self, first: Mapping[str, bytes], lost: float) -> None:
        self.lock = threading.RLock()
        self.values = dict(first)
        self.history = [Revision(1, tuple(KeyValue(key, value) for key, value in first.items()))]
        self.watches: list[queue.Queue[Revision | None]] = []
        self.random = random.Random(7)
        self.lost = lost
        self.committed = 0
        self.operations_max = 10_000

    def transact(
        self,
        compare_key: str | None,
        compare_value: bytes | None,
        puts: Mapping[str, bytes],
        deletes: Sequence[str] = (),
        read_key: str | None = None,
    ) -> Committed | Conflict:
        with self.lock:
            if len(puts) + len(deletes) > self.operations_max:
                raise Rejected("too many operations")
            chance = self.random.random() if compare_key == chain.HEAD_KEY else 1.0
            if chance < self.lost / 2:
                raise EtcdError("lost before")
            if compare_key and self.values.get(compare_key) != compare_value:
                return Conflict()
            self.committed += compare_key == chain.HEAD_KEY
            self.values.update(puts)
            for key in deletes:
                del self.values[key]
            changes = [KeyValue(key, value) for key, value in puts.items()]
            revision = Revision(len(self.history) + 1, (*changes, *(KeyValue(key, None) for key in deletes)))
            self.history.append(revision)
            for watch in self.watches:
                watch.put(revision)
            if chance < self.lost:
                raise EtcdError("lost after")
            return Committed(revision.revision, self.values.get(read_key) if read_key else None)

    def get(self, key: str) -> bytes | None:
        with self.lock:
            return self.values.get(key)

    def load(self, first: str = "", end: str = "", revision: int = 0) -> tuple[int, dict[str, bytes]]:
        with self.lock:
            past = self.history[: revision or None]
        values = {change.key: change.value for one in past for change in one.changes}
        return len(past), {
            key: value for key, value in values.items() if value and first <= key and (not end or key < end)
        }

    def watch(self, start_revision: int, stop: threading.Event) -> Iterator[Revision | None]:
        watch: queue.Queue[Revision | None] = queue.Queue()
        with self.lock:
            for revision in self.history[start_revision - 1 :]:
                if revision.changes:  # as in etcd, the revisions of other keys cause no event
                    watch.put(revision)
            self.watches.append(watch)
        while not stop.is_set():
            with suppress(queue.Empty):
                if (found := watch.get(timeout=0.1)) is None:
                    return
                if found.revision >= start_revision:
                    yield found
        raise EtcdError("cancelled")

    def roll_back(self, revision: int) -> None:
        """Roll back to a revision, as a snapshot restore does, and break all watches."""
        with self.lock:
            del self.history[revision:]
            for watch in self.watches:
                watch.put(None)
            self.watches.clear()
            self.values = self.load()[1]

    def watch_stalled(self) -> None:
        """Do nothing: there is no other member to switch to."""

    def close(self) -> None:
        with self.lock:
            for watch in self.watches:
                watch.put(None)


def create(name: str, version: int):
    """Return a key creation whose material decrypts, as the committer's read-back requires."""
    command = core_commands.create(name, version)
    sealed = seal_material(KEYS, command.object_id, command.version_id, command.payload, SecretBytes(b"key"))
    return replace(command, sealed_material=sealed)


class Partitions:
    def __init__(self, lost: float, directory: Path) -> None:
        genesis = chain.Head(0, chain.genesis_digest(POOL_ID), b"")
        pool: dict[tuple[str, ...], Record | None] = {POOL: PoolRecord(header_digest=chain.value_digest(b""))}
        first = chain.build_transaction(KEYS, 0, genesis, chain.TableDigest(), pool, [b"audit"])
        self.store = store = Store(first.puts, lost)
        self.tampered: list[str] = []
        self.replicas = [new_replica(PoolKeys(POOL_ID, KEYS.export()), index, 1) for index in range(3)]
        self.followers = []
        self.committers = []
        for replica in self.replicas:
            state = StateDirectory(directory / str(replica.index))
            confirmations = Confirmations(replica, state, self.tampered.append)
            self.followers.append(
                Follower(store, replica, state, confirmations, lambda reason, _: self.tampered.append(reason))
            )
            self.committers.append(new_committer(store, replica, confirmations.for_transaction))
        for follower in self.followers:
            follower.start()
        until(lambda: all(replica.lease.remaining() for replica in self.replicas), 60, "three leases")

    def write(self, indices: Sequence[int], count: int) -> list[str]:
        """Run one writer per given partition, each creating keys in sequence, and return all key names."""
        written: list[str] = []
        version = len(self.store.history)  # a second call adds versions to the same keys

        def run(writer: int, index: int) -> None:
            for number in range(count):
                name = f"k-{writer}-{number}"
                self.committers[index].submit(Mutation(create(name, version)), Deadline.after(120))
                written.append(name)

        writers = [threading.Thread(target=run, args=pair) for pair in enumerate(indices)]
        for writer in writers:
            writer.start()
        for writer in writers:
            writer.join()
        return written

    def close(self) -> None:
        for running in self.committers:
            running.close()
        for follower in self.followers:
            follower._stopping.set()
        self.store.close()
        for follower in self.followers:
            follower.close()


@pytest.fixture
def partitions(tmp_path: Path, request: pytest.FixtureRequest) -> Iterator[Partitions]:
    started = Partitions(request.param, tmp_path)
    yield started
    started.close()


@pytest.mark.parametrize("partitions", [0.2], indirect=True)
def test_concurrent_writers_lose_nothing_when_responses_are_lost(partitions: Partitions) -> None:
    """G1: conflicts are retried and unknown outcomes are resolved, so each key exists exactly once."""
    written = partitions.write([0, 1, 2] * (WRITERS // 3), 8)
    assert len(written) == 8 * WRITERS
    for replica in partitions.replicas:
        until(
            lambda state=replica.snapshot.state: state.object_count() == len(written),
            60,
            "a partition with all keys",
        )
        assert all(replica.snapshot.state.get(object_name(oid(name))) for name in written)
    assert not partitions.tampered


@pytest.mark.parametrize("partitions", [0.0], indirect=True)
def test_concurrent_writes_at_one_partition_are_batched(partitions: Partitions) -> None:
    """Each transaction costs a renewal from every partition, so writes must share transactions."""
    written = partitions.write([0] * WRITERS, 20)
    assert len(written) == 20 * WRITERS
    assert partitions.store.committed <= len(written) / 2


@pytest.mark.parametrize("partitions", [0.0], indirect=True)
@pytest.mark.parametrize("returns", [True, False])
def test_queued_write_waits_a_limited_time_for_the_previous_caller(
    partitions: Partitions, monkeypatch: pytest.MonkeyPatch, returns: bool
) -> None:
    """Without the wait, two callers commit alternately and never share a transaction."""
    writer, evaluating = partitions.committers[0], threading.Event()
    # On this clock, the first commit takes a minute.
    monkeypatch.setattr(committer, "time", SimpleNamespace(monotonic=lambda: 60.0 * evaluating.is_set()))
    if returns:
        monkeypatch.setattr(committer, "_GATHER_SECONDS_MAX", 60.0)

    def wait_for_second_caller(_: object) -> bytes:
        evaluating.set()
        until(lambda: writer._queue, 60, "a queued write")
        return b""

    def submit_second() -> None:
        assert evaluating.wait(60)
        writer.submit(Mutation(create("queued", 1)), Deadline.after(20))

    with ThreadPoolExecutor(1) as threads:
        queued = threads.submit(submit_second)
        first = Mutation(create("first", 1), encode_reply=wait_for_second_caller)
        writer.submit(first, Deadline.after(20))
        if returns:
            until(lambda: writer._wanted == 2 or queued.done(), 60, "the next batch")
            writer.submit(Mutation(create("again", 1)), Deadline.after(20))
        queued.result()
    assert partitions.store.committed == 2


@pytest.mark.parametrize("partitions", [0.0], indirect=True)
def test_renewal_that_confirms_a_peers_transaction_is_not_delayed(
    partitions: Partitions, monkeypatch: pytest.MonkeyPatch
) -> None:
    """The peer's response waits for that renewal, although the newest transaction is this partition's."""
    partitions.write([0], 1)
    replica = partitions.replicas[0]
    state = partitions.followers[0]._state
    write_head = state.write_head
    saving = threading.Event()
    resumed = threading.Event()
    delayed = threading.Event()

    def write_head_when_resumed(*arguments: object) -> None:
        saving.set()
        assert resumed.wait(60)
        write_head(*arguments)

    def record_delay() -> None:
        if partitions.followers[0]._confirmations.saved_sequence < sequence:
            delayed.set()

    monkeypatch.setattr(state, "write_head", write_head_when_resumed)
    with ThreadPoolExecutor(3) as threads:
        writes = []
        for name, index in (("blocks-the-renewer", 1), ("peers", 2), ("own", 0)):
            sequence = replica.snapshot.head.sequence + 1
            submit = partitions.committers[index].submit
            writes.append(threads.submit(submit, Mutation(create(name, 1)), Deadline.after(60)))
            assert replica.wait_applied(sequence, 60)
            assert saving.wait(60)
        monkeypatch.setattr(replica.turns, "await_next_transaction", record_delay)
        resumed.set()
    for write in writes:
        write.result()
    until(lambda: partitions.followers[0]._confirmations.saved_sequence == sequence, 60, "the renewal")
    assert not delayed.is_set()


def carried_renewals(store: Store) -> list[record_pb2.Renewal]:
    with store.lock:
        revisions = [{change.key: change.value for change in one.changes} for one in store.history]
    return [
        record_pb2.Renewal.FromString(value)
        for values in revisions
        for key, value in values.items()
        if chain.HEAD_KEY in values and key.startswith(chain.FRESH_PREFIX)
    ]


@pytest.mark.parametrize("partitions", [0.0], indirect=True)
@pytest.mark.parametrize("is_writable", [True, False])
def test_transaction_confirms_its_predecessor_only_after_saving_it(
    partitions: Partitions, monkeypatch: pytest.MonkeyPatch, is_writable: bool
) -> None:
    """G6: a partition must be able to detect the rollback of each transaction that it has confirmed."""
    carrier = partitions.replicas[1]
    state = partitions.followers[1]._state
    is_held = threading.Event()
    resumed = threading.Event()

    def hold_renewer() -> None:
        is_held.set()
        assert resumed.wait(60)

    def fail(*_: object) -> None:
        raise OSError(errno.ENOSPC, "No space left on device")

    monkeypatch.setattr(carrier.turns, "await_next_transaction", hold_renewer)
    monkeypatch.setattr(carrier.turns, "carries_confirmation", lambda: True)
    assert is_held.wait(60)
    sequence = carrier.snapshot.head.sequence + 1
    with ThreadPoolExecutor(1) as threads, monkeypatch.context() as patch:
        if not is_writable:
            patch.setattr(state, "write_head", fail)
        first = threads.submit(partitions.write, [0], 1)
        assert carrier.wait_applied(sequence, 60)
        partitions.committers[1].submit(Mutation(create("carrier", 1)), Deadline.after(60))
        assert partitions.replicas[0].wait_applied(sequence + 1, 60)
        confirmed = partitions.replicas[0].peers._tracker.peers()[1].applied_sequence
        saved, _ = state.read_head(carrier.snapshot.keys)
        patch.undo()
        resumed.set()
    assert len(first.result()) == 1
    assert confirmed == saved == (sequence if is_writable else sequence - 1)
    assert not partitions.tampered


@pytest.mark.parametrize("partitions", [0.0], indirect=True)
@pytest.mark.parametrize("level", [record_levels.CARRIED_RENEWALS, record_levels.CARRIED_RENEWALS - 1])
def test_transactions_carry_renewals_only_if_all_partitions_accept_them(
    partitions: Partitions, monkeypatch: pytest.MonkeyPatch, level: int
) -> None:
    """An older partition would take the renewal for a change that the log entry does not list."""
    monkeypatch.setattr(record_levels, "CURRENT", level)
    # Only the level decides; the other conditions depend on timing.
    monkeypatch.setattr(Turns, "carries_confirmation", lambda turns, _: turns._may_carry())
    partitions.write([0, 1, 2], 3)
    assert bool(carried_renewals(partitions.store)) == (level == record_levels.CARRIED_RENEWALS)
    assert not partitions.tampered


@pytest.mark.parametrize("partitions", [0.0], indirect=True)
def test_transaction_never_carries_a_surrender(
    partitions: Partitions, monkeypatch: pytest.MonkeyPatch
) -> None:
    """G2: it could overwrite a later renewal, and so hide a lease from a peer with older firmware."""
    confirmations = partitions.followers[0]._confirmations
    monkeypatch.setattr(partitions.replicas[0].turns, "carries_confirmation", lambda: True)
    assert confirmations.for_transaction()
    partitions.replicas[0].lease.stop()
    assert confirmations.for_transaction() == {}


@pytest.mark.parametrize("partitions", [0.0], indirect=True)
def test_late_surrender_does_not_replace_a_newer_renewal(
    partitions: Partitions, monkeypatch: pytest.MonkeyPatch
) -> None:
    """G2: older firmware that loads the store would not wait for the lease that the newer renewal granted."""
    store = partitions.store
    replica = partitions.replicas[0]
    key = f"{chain.FRESH_PREFIX}0"
    transact = store.transact
    delayed = []

    def delay_surrenders(compare_key, compare_value, puts, **options):
        if key in puts and record_pb2.Renewal.FromString(puts[key]).surrendered:
            delayed.append((compare_key, compare_value, puts))
            raise EtcdError("timed out")
        return transact(compare_key, compare_value, puts, **options)

    monkeypatch.setattr(store, "transact", delay_surrenders)
    with replica.renewals.monitor:
        replica.lease.observe_drain(leaving=True)
    replica.renewal_due.set()
    until(lambda: delayed, 60, "a surrender")
    with replica.renewals.monitor:
        replica.lease.observe_drain(leaving=False)
    replica.renewal_due.set()
    until(replica.lease.remaining, 60, "a new lease")

    assert transact(*delayed[0]) == Conflict()

    monkeypatch.setattr(store, "transact", transact)
    replica.lease.stop()
    until(lambda: record_pb2.Renewal.FromString(store.get(key)).surrendered, 60, "a timely surrender")


@pytest.mark.parametrize("partitions", [0.0], indirect=True)
def test_permanently_rejected_write_fails_and_blocks_no_others(partitions: Partitions) -> None:
    """G8 regression: the transaction was retried forever and blocked later writes."""
    partitions.write([0], 1)
    partitions.store.operations_max = 3
    with pytest.raises(PayloadTooLarge):
        partitions.committers[0].submit(Mutation(create("large", 1)), Deadline.after(20))
    partitions.store.operations_max = 4
    partitions.committers[0].submit(Mutation(create("small", 1)), Deadline.after(20))
    assert partitions.replicas[0].snapshot.state.get(object_name(oid("large"))) is None


@pytest.mark.parametrize("partitions", [0.0], indirect=True)
def test_forgotten_outcome_is_reported_as_unknown(
    partitions: Partitions, monkeypatch: pytest.MonkeyPatch
) -> None:
    """G1: after missing more transactions than are remembered, a write is neither failed nor repeated."""
    monkeypatch.setattr(loading, "RECENT_TRANSACTIONS", 0)
    with pytest.raises(CommitUnknown):
        partitions.committers[0].submit(Mutation(create("once", 1)), Deadline.after(20))
    assert partitions.store.committed == 1


@pytest.mark.parametrize("partitions", [0.0], indirect=True)
def test_response_encoding_failure_affects_only_its_caller(partitions: Partitions) -> None:
    """G8 regression: the exception killed the commit thread, and with it the partition."""

    def too_deep(_: object) -> bytes:
        nested: dict[str, object] = {}
        for _ in range(300):
            nested = {"sku": nested}
        return orjson.dumps(nested)

    with pytest.raises(orjson.JSONEncodeError):
        partitions.committers[0].submit(
            Mutation(create("deep", 1), encode_reply=too_deep), Deadline.after(20)
        )
    partitions.write([0], 1)
    assert partitions.replicas[0].snapshot.state.get(object_name(oid("deep"))) is None


@pytest.mark.parametrize("partitions", [0.0], indirect=True)
def test_unwritable_disk_only_suspends_the_lease(
    partitions: Partitions, monkeypatch: pytest.MonkeyPatch
) -> None:
    """G1 regression: the process exited, locking an attended pool if it was the last. It now recovers."""
    called = threading.Event()

    def fails(*_: object) -> None:
        called.set()
        raise OSError(errno.ENOSPC, "No space left on device")

    replica = partitions.replicas[0]
    with monkeypatch.context() as broken:
        broken.setattr(partitions.followers[0]._state, "write_head", fails)
        partitions.write([1], 1)
        assert called.wait(60)
        until(lambda: not replica.lease.remaining(), 60, "the end of the lease")
    until(replica.lease.remaining, 20, "a lease again")


@pytest.mark.parametrize("partitions", [0.0], indirect=True)
def test_store_rollback_under_a_running_partition_is_detected_at_once(partitions: Partitions) -> None:
    """G6 regression: no partition served or gave a reason until the store regained its old revision."""
    partitions.write([0], 1)
    store = partitions.store
    with store.lock:
        snapshot = len(store.history)
        store.history += [Revision(snapshot + number, ()) for number in range(1, 100_000)]
    partitions.write([0], 1)
    store.roll_back(snapshot)
    until(lambda: len(partitions.tampered) == 3, 60, "three partitions that say why")
    assert all("rolled back" in reason for reason in partitions.tampered)
