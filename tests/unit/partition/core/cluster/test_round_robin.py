"""Committers take turns only under contention, and a dead or idle peer costs one short wait."""

from __future__ import annotations

import pytest

from hsm_pool.partition.core.cluster.round_robin import (
    CONFIRMATION_SECONDS,
    CONTENTION_SECONDS,
    TURN_SECONDS,
    RoundRobin,
)


def after_transactions(index, writers):
    """Return the view of a partition that had a write in progress during all these transactions."""
    order = RoundRobin(index)
    order.is_writing = True
    for writer in writers:
        order.observe_transaction(writer, now=0.0)
    return order


@pytest.mark.parametrize(
    ("writers", "expected"),
    [([0, 1, 2], 0), ([0, 1, 2, 0], 1), ([0, 1, 2, 0, 1], 2), ([0, 2], 0), ([2, 0], 2), ([1, 2, 1], 2)],
)
def test_only_the_next_writer_goes_without_a_wait(writers, expected):
    ready = [index for index in set(writers) if not after_transactions(index, writers).wait_seconds(0.0)]
    assert ready == [expected]


def test_one_client_that_rotates_between_partitions_never_waits():
    orders = [RoundRobin(index) for index in range(3)]
    for writer in [0, 1, 2, 0, 2, 1, 1, 0]:
        orders[writer].is_writing = True
        assert orders[writer].wait_seconds(0.0) == 0
        for order in orders:
            order.observe_transaction(writer, now=0.0)
        assert orders[writer].confirmation_wait_seconds(0.0) == 0
        orders[writer].is_writing = False


def test_a_peer_that_stops_writing_costs_one_wait():
    order = after_transactions(0, [0, 1, 2, 0])
    assert order.wait_seconds(0.0) == TURN_SECONDS
    assert order.wait_seconds(TURN_SECONDS) == 0
    order.observe_transaction(0, now=TURN_SECONDS)
    assert order.wait_seconds(TURN_SECONDS) == 0


def test_turns_end_when_the_writes_no_longer_overlap():
    order = after_transactions(0, [0, 1, 2])
    order.is_writing = False
    for writer in [0, 1, 2, 0]:
        order.observe_transaction(writer, now=CONTENTION_SECONDS)
    assert order.wait_seconds(CONTENTION_SECONDS) == 0


def test_without_carrying_only_the_writer_delays_its_confirmation():
    """The writer's response needs the confirmations of the other two."""
    writers = [0, 1, 2, 0]
    waits = [after_transactions(index, writers).confirmation_wait_seconds(0.0) for index in range(3)]
    assert waits == [CONFIRMATION_SECONDS, 0, 0]


@pytest.mark.parametrize(
    ("writers", "carriers"), [([0, 1, 2, 0], [1]), ([0, 1, 2], [0]), ([0, 1, 0], []), ([0, 1, 2, 1], [])]
)
def test_next_of_three_writers_confirms_within_its_transaction(writers, carriers):
    for index in range(3):
        order = after_transactions(index, writers)
        order.may_carry = True
        assert order.carries_confirmation(0.0) == (index in carriers)
        if index != writers[-1]:
            assert order.confirmation_wait_seconds(0.0) == (CONFIRMATION_SECONDS if index in carriers else 0)
        assert order.confirmation_wait_seconds(CONFIRMATION_SECONDS) == 0
        assert not order.carries_confirmation(CONTENTION_SECONDS)
