"""G2, G6: when a partition may start and hold a lease, and how its reads fail without one."""

from __future__ import annotations

from contextlib import nullcontext
from dataclasses import replace
from itertools import count

import pytest

from hsm_pool.errors import NotFresh, PartitionDrained
from hsm_pool.partition.core.model import POOL, Admission
from hsm_pool.partition.deadline import Deadline, boot_time
from hsm_pool.partition.store import chain
from hsm_pool.partition.store.peers import Stopped
from hsm_pool.partition.store.sealing import Tampered
from tests.support.renewing_replicas import Store
from tests.support.states import new_replica
from tests.unit.partition.store.store_history import revision_of


@pytest.fixture
def store():
    store = Store()
    store.renew_all()
    return store


def change_pool(store, **fields):
    """Commit a transaction, which no partition receives."""
    snapshot = store.partitions[0].snapshot
    changes = {POOL: replace(snapshot.state.pool(), **fields)}
    puts = chain.build_transaction(store.keys, 0, snapshot.head, snapshot.table, changes, [b"audit"]).puts
    store.table.update(puts)
    return revision_of(puts)


class FewWaits:
    """A call's slot, which turns an endless wait into a failure."""

    def __init__(self):
        self._waits = count()

    def pause(self):
        assert next(self._waits) < 100, "the call waits beyond its deadline"

    def resume(self, *_):
        pass


@pytest.mark.parametrize(
    ("admissions", "may_start"),
    [
        pytest.param({0: Admission(1, 2, 0, ready=True)}, True, id="admitted"),
        pytest.param({1: Admission(1, 2, 0, ready=True)}, False, id="another is admitted"),
        pytest.param({0: Admission(1, 2, 0, ready=False)}, False, id="not ready"),
        pytest.param({0: Admission(1, 1, 0, ready=True)}, False, id="used"),
    ],
)
def test_a_partition_without_its_state_file_needs_an_unused_admission(store, admissions, may_start):
    change_pool(store, admissions=admissions)
    replica = new_replica(store.keys, 0, 2)
    with nullcontext() if may_start else pytest.raises(Tampered):
        replica.load(100, store.table, None)
    assert replica.snapshot.head.sequence == (2 if may_start else 0)


def test_a_renewal_that_overtakes_a_transaction_is_tampering(store):
    change_pool(store)
    with pytest.raises(Tampered):
        store.commit(store.renewal(0))


@pytest.mark.parametrize("error", [NotFresh, PartitionDrained, Stopped])
def test_a_read_without_a_lease_fails_with_the_cause(error):
    store = Store()
    replica = store.partitions[0]
    if error is PartitionDrained:
        replica.apply(change_pool(store, drained=frozenset({0})))
    if error is Stopped:
        replica.lease.stop()
    with pytest.raises(error):
        replica.read(lambda view: view.get(POOL), Deadline(boot_time(), FewWaits()))


def test_a_stop_ends_the_wait_for_the_peers(store):
    replica = store.partitions[0]
    replica.apply(change_pool(store))
    replica.lease.stop()
    with pytest.raises(Stopped):
        replica.peers.wait_stable(2, Deadline.after(0))
