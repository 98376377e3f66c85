"""G2: each rule of receipts as a short script. Partition 0 applies writes; partitions 1 and 2 hold leases.

A write is stable once no peer can still serve the state from before it. The clock stands still unless a
script advances it, so only a receipt or a renewal can make a write stable.
"""

from __future__ import annotations

import pytest

from hsm_pool.partition.core.cluster.freshness import (
    WAIT_SECONDS,
    FreshnessTracker,
    PeerRenewal,
    Position,
    Receipt,
)


def position(sequence, history="ours", epoch=1):
    return Position(sequence, f"{history} {sequence}".encode(), epoch)


class Partition:
    def __init__(self):
        self.tracker = FreshnessTracker(0)
        self._renewals = 0

    def sees_renewal(self, peer, *, applied=0, incarnation=1):
        self._renewals += 1
        self.tracker.observe_renewal(peer, PeerRenewal(incarnation, self._renewals, applied, False, 0.0))

    def applies(self, *sequences):
        for sequence in sequences:
            self.tracker.applied(sequence, (("key", "a"),), 0.0, position(sequence))

    def gets_receipt(self, peer, of, *, incarnation=1):
        self.tracker.observe_receipt(peer, Receipt(incarnation, of))

    def gets_both_receipts(self, of):
        self.gets_receipt(1, of)
        self.gets_receipt(2, of)

    def stable(self, now=0.0):
        self.tracker.advance(now)
        return self.tracker.stable_sequence


@pytest.fixture
def partition():
    partition = Partition()
    partition.sees_renewal(1)
    partition.sees_renewal(2)
    return partition


def test_a_write_needs_a_receipt_from_each_lease_holder(partition):
    partition.applies(1)
    partition.gets_receipt(1, position(1))
    assert partition.stable() == 0  # partition 2 can still serve the old record
    partition.gets_receipt(2, position(1))
    assert partition.stable() == 1


def test_a_receipt_confirms_earlier_writes_but_no_later_one(partition):
    partition.applies(1, 2, 3)
    partition.gets_both_receipts(position(2))  # the digest of write 2 covers write 1
    assert partition.stable() == 2


def test_an_early_receipt_counts_once_its_write_is_applied(partition):
    partition.applies(1)
    partition.gets_both_receipts(position(2))  # receipts bypass etcd, so they can overtake the watch
    assert partition.stable() == 0  # nothing shows yet that the peers' write 2 follows our write 1
    partition.applies(2)
    assert partition.stable() == 2


def test_a_receipt_of_another_history_confirms_nothing(partition):
    partition.applies(1)
    partition.gets_both_receipts(position(1, history="a fork"))  # the same number, but another transaction
    assert partition.stable() == 0


def test_a_receipt_under_an_older_key_confirms_nothing(partition):
    partition.applies(1)
    partition.gets_both_receipts(position(1, epoch=0))  # a replaced partition may still have that key
    assert partition.stable() == 0


def test_a_receipt_speaks_only_for_the_process_that_sent_it(partition):
    partition.applies(1)
    partition.gets_receipt(1, position(1))
    partition.gets_receipt(2, position(1), incarnation=2)  # partition 2 was replaced
    assert partition.stable() == 0  # the old process may still run, and holds the lease
    assert partition.stable(now=WAIT_SECONDS) == 1  # its lease has expired


def test_a_lost_receipt_only_delays_the_write_until_the_next_renewal(partition):
    partition.applies(1)
    partition.gets_receipt(1, position(1))
    partition.sees_renewal(2, applied=1)
    assert partition.stable() == 1


def test_no_receipt_ends_a_lease_that_a_load_may_have_missed(partition):
    partition.tracker.reset(sequence=1, revision=10, now=0.0)  # an unseen process may hold a lease
    partition.applies(2)
    partition.gets_both_receipts(position(2))
    assert partition.stable() == 0
    assert partition.stable(now=WAIT_SECONDS) == 2


def test_a_peer_whose_receipts_are_missing_must_confirm_with_renewals(partition):
    """A renewal lists the peers in ``receipts_from``. The others then renew after each write."""
    partition.applies(1, 2)
    partition.gets_both_receipts(position(1))
    assert partition.tracker.receipts_from() == {1, 2}
    partition.sees_renewal(1, applied=2)  # partition 1 has applied write 2, but that receipt never arrived
    assert partition.tracker.receipts_from() == {2}
    partition.sees_renewal(2, applied=1, incarnation=2)  # the new process has sent no receipt yet
    assert partition.tracker.receipts_from() == set()
