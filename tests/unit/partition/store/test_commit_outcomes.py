"""G1: a write that does not complete fails with an error that says whether it may have been committed."""

from __future__ import annotations

import threading
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing

import pytest

from hsm_pool.errors import CommitUnknown, FloorOfTwo, NotFresh, Overloaded, StoreUnavailable
from hsm_pool.partition.core.commands import DrainPartition
from hsm_pool.partition.deadline import Deadline
from hsm_pool.partition.store.committer import Mutation
from hsm_pool.partition.store.etcd_client import Committed
from hsm_pool.partition.store.peers import Stopped
from tests.support.renewing_replicas import ALL_PARTITIONS, Store, frozen_boot_clock
from tests.support.states import new_committer
from tests.unit.partition.store.store_history import revision_of

WRITE = Mutation(DrainPartition(1, ALL_PARTITIONS))
SECONDS_MAX = 20


class Etcd:
    """Commits each transaction, but leaves its delivery to the test."""

    def __init__(self):
        self.received = threading.Event()
        self.puts = None

    def transact(self, _key, _value, puts, _deletes):
        self.puts = puts
        self.received.set()
        return Committed(100, None)


class UntilSent:
    """A deadline that ends when etcd has received a transaction."""

    at = 0.0

    def __init__(self, etcd):
        self._etcd = etcd

    def remaining(self):
        assert self._etcd.received.wait(SECONDS_MAX)
        return 0.0


class UntilDecided:
    """A deadline that leaves no time to wait for the peers."""

    at = 0.0

    def remaining(self):
        return SECONDS_MAX


@pytest.fixture
def replica(monkeypatch):
    """Its peers confirm nothing, and their leases never end."""
    frozen_boot_clock(monkeypatch)
    monkeypatch.setattr("hsm_pool.partition.store.committer._APPLIED_SECONDS", float("-inf"))
    store = Store()
    store.renew_all()
    return store.partitions[0]


@pytest.fixture
def etcd():
    return Etcd()


@pytest.fixture
def committer(etcd, replica):
    with closing(new_committer(etcd, replica)) as committer:
        yield committer


def test_writes_behind_a_pending_one_are_not_sent(committer, etcd, monkeypatch):
    monkeypatch.setattr("hsm_pool.partition.store.committer._QUEUE_MAX", 1)
    for error in (CommitUnknown, StoreUnavailable, Overloaded):
        with pytest.raises(error):
            committer.submit(WRITE, UntilSent(etcd))


def test_a_closed_committer_accepts_no_write(committer):
    committer.close()
    with pytest.raises(Stopped):
        committer.submit(WRITE, Deadline.after(0))


def test_a_stopped_replica_ends_the_committer_during_a_write(committer, etcd, replica):
    with ThreadPoolExecutor() as executor:
        pending = executor.submit(committer.submit, WRITE, UntilDecided())
        assert etcd.received.wait(SECONDS_MAX)
        replica.lease.stop()
        assert isinstance(pending.exception(), CommitUnknown)
    with pytest.raises(Stopped):
        committer.submit(WRITE, UntilDecided())


def test_a_rejection_that_rests_on_an_unconfirmed_write_can_be_retried(committer, etcd, replica):
    rejected = Mutation(DrainPartition(2, frozenset({0, 2})))
    with pytest.raises(FloorOfTwo):
        committer.submit(rejected, UntilDecided())
    with pytest.raises(CommitUnknown):
        committer.submit(WRITE, UntilSent(etcd))
    replica.apply(revision_of(etcd.puts))
    with pytest.raises(NotFresh):
        committer.submit(rejected, UntilDecided())
