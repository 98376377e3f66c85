"""G2: reads and commands run on one snapshot, without the replica's lock, and are still linearizable."""

from __future__ import annotations

from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor

import pytest

from hsm_pool.common.secret import SecretBytes
from hsm_pool.errors import KeyNotFound, NotFresh, PermissionDenied
from hsm_pool.partition.core.cluster.freshness import PeerRenewal
from hsm_pool.partition.core.commands import DeleteObject, Reply
from hsm_pool.partition.core.model import POOL, ObjectRecord, Record, object_name
from hsm_pool.partition.core.state import State, View
from hsm_pool.partition.deadline import Deadline, boot_time
from hsm_pool.partition.store.committer import Committer, Mutation
from hsm_pool.partition.store.sealing import PoolKeys
from tests.support.core_commands import create, oid
from tests.support.states import new_committer
from tests.unit.partition.store.store_history import POOL_ID, StoreHistory, header_of, pool_of, revision_of

NAME = object_name(oid("key"))


class Pool:
    """A replica with a lease, and a peer that applies writes only when the test says so."""

    def __init__(self) -> None:
        keys = PoolKeys.generate(POOL_ID, 1, SecretBytes(bytes(32)))
        self.history = StoreHistory(keys, keys)
        self.history.commit({POOL: pool_of(1)}, header_of(1))
        self.replica = self.history.replica()
        self.grant_lease()
        self.peer_catches_up()

    def grant_lease(self) -> None:
        self.replica.lease._fresh_until = boot_time() + 60

    def peer_catches_up(self) -> None:
        sequence = self.history.head.sequence
        self.replica.peers._tracker.observe_renewal(
            1, PeerRenewal(1, sequence, sequence, False, boot_time() + 60)
        )
        self.replica.peers._tracker.advance(boot_time())

    def write(self) -> ObjectRecord:
        """Change the key. Another thread applies the change, so this fails if the caller holds the lock."""
        record = ObjectRecord(oid("key"), (f"{self.history.head.sequence:032x}",))
        self.history.commit({NAME: record})
        last = self.history.transactions[-1]
        revision = revision_of({**last.puts, **dict.fromkeys(last.deletes)}, self.replica.revision + 1)
        follower = ThreadPoolExecutor(1)
        try:
            follower.submit(self.replica.apply, revision).result(timeout=10)
        finally:
            follower.shutdown(wait=False)
        return record


@pytest.fixture
def pool() -> Pool:
    return Pool()


@pytest.fixture
def committer(pool: Pool) -> Iterator[Committer]:
    started = new_committer(None, pool.replica)  # type: ignore[arg-type]  # nothing is sent
    yield started
    started.close()


def test_a_snapshot_is_unaffected_by_later_writes_and_keys(pool: Pool) -> None:
    before = pool.replica.snapshot
    record = pool.write()
    pool.replica.add_keys(before.keys.with_epoch(2).at_epoch(2))
    after = pool.replica.snapshot
    assert (before.head.sequence, before.state.get(NAME), before.state.object_ids(9)) == (1, None, [])
    assert (before.state.object_count(), before.state.bytes_held("key"), before.keys.holds(2)) == (
        0,
        0,
        False,
    )
    assert (after.head.sequence, after.state.get(NAME), after.state.object_ids(9)) == (
        2,
        record,
        [oid("key")],
    )
    assert (after.keys.holds(2), after.keys.epoch) == (True, 1)


def test_a_read_sees_one_snapshot_and_does_not_wait_for_later_writes(pool: Pool) -> None:
    stable = pool.write()
    pool.peer_catches_up()

    def read_twice(view: View) -> list[Record | None]:
        first = view.get(NAME)
        pool.write()
        return [first, view.get(NAME)]

    result = pool.replica.read(read_twice, Deadline.after(0))
    assert result.value == [stable, stable]
    assert not pool.replica.unchanged(result)


def test_a_later_write_does_not_hide_a_pending_write_in_the_snapshot(pool: Pool) -> None:
    pool.write()

    def read(view: View) -> Record | None:
        pool.write()
        return view.get(NAME)

    with pytest.raises(NotFresh, match="not confirmed"):
        pool.replica.read(read, Deadline.after(0))


def test_a_read_fails_if_the_lease_ends_while_it_runs(pool: Pool) -> None:
    def lose_lease(_: View) -> None:
        pool.replica.lease._fresh_until = 0.0

    for read in (pool.replica.read, pool.replica.read_all):
        pool.grant_lease()
        with pytest.raises(NotFresh, match="no freshness lease"):
            read(lose_lease, Deadline.after(0))


def test_a_listing_is_not_denied_because_of_a_pending_write(pool: Pool) -> None:
    def deny(_: State) -> None:
        raise PermissionDenied("the role was removed")

    pool.write()
    with pytest.raises(NotFresh):
        pool.replica.read_all(deny, Deadline.after(0))
    pool.peer_catches_up()
    with pytest.raises(PermissionDenied):
        pool.replica.read_all(deny, Deadline.after(0))


def test_a_new_lease_does_not_validate_a_cached_read_of_older_state(
    pool: Pool, monkeypatch: pytest.MonkeyPatch
) -> None:
    cached = pool.replica.read(lambda view: view.get(NAME), Deadline.after(0))

    def catch_up_and_renew() -> float:
        monkeypatch.setattr(pool.replica.lease, "remaining", lambda: 1.0)
        pool.write()
        return 1.0

    monkeypatch.setattr(pool.replica.lease, "remaining", catch_up_and_renew)
    assert not pool.replica.unchanged(cached)


def test_a_new_lease_does_not_validate_a_rejection_based_on_older_state(
    pool: Pool, committer: Committer, monkeypatch: pytest.MonkeyPatch
) -> None:
    mutation = Mutation(DeleteObject(1, oid("key")))
    with pytest.raises(KeyNotFound):
        committer.submit(mutation, Deadline.after(10))
    decide = committer._decide

    def catch_up_and_decide(*arguments: object, **options: object) -> object:
        pool.write()
        pool.grant_lease()
        return decide(*arguments, **options)  # type: ignore[arg-type]

    pool.replica.lease._fresh_until = 0.0
    monkeypatch.setattr(committer, "_decide", catch_up_and_decide)
    with pytest.raises(NotFresh):
        committer.submit(mutation, Deadline.after(10))


def test_a_response_is_encoded_without_the_lock(pool: Pool, committer: Committer) -> None:
    def encode(_: Reply) -> bytes:
        pool.write()
        raise ValueError("encoded")

    with pytest.raises(ValueError, match="encoded"):
        committer.submit(Mutation(create("other", 1), encode_reply=encode), Deadline.after(30))
