"""Committers take turns under contention, one that keeps losing goes first, and a dead one costs one wait."""

from __future__ import annotations

import itertools
import threading
import time
from concurrent.futures import ThreadPoolExecutor

import pytest

from hsm_pool.partition.core.cluster.turns import (
    CONTENTION_SECONDS,
    PRECEDENCE_SECONDS,
    TURN_SECONDS,
    Turns,
)
from hsm_pool.partition.core.commands import UpdateSettings
from hsm_pool.partition.deadline import Deadline
from hsm_pool.partition.store.committer import Mutation


def after_transactions(index, writers):
    """Return the view of a partition that had a write in progress during all these transactions."""
    order = Turns(index)
    order.is_writing = True
    for writer in writers:
        order.observe_transaction(writer, sequence=1, now=0.0)
    return order


@pytest.mark.parametrize(
    ("writers", "expected"),
    [([0, 1, 2], 0), ([0, 1, 2, 0], 1), ([0, 1, 2, 0, 1], 2), ([0, 2], 0), ([2, 0], 2), ([1, 2, 1], 2)],
)
def test_only_the_next_writer_goes_without_a_wait(writers, expected):
    ready = [index for index in set(writers) if not after_transactions(index, writers).wait_seconds(0.0)]
    assert ready == [expected]


def test_one_client_that_rotates_between_partitions_never_waits():
    orders = [Turns(index) for index in range(3)]
    for writer in [0, 1, 2, 0, 2, 1, 1, 0]:
        orders[writer].is_writing = True
        assert orders[writer].wait_seconds(0.0) == 0
        for order in orders:
            order.observe_transaction(writer, sequence=1, now=0.0)
        orders[writer].is_writing = False


def test_a_peer_that_stops_writing_costs_one_wait():
    order = after_transactions(0, [0, 1, 2, 0])
    assert order.wait_seconds(0.0) == TURN_SECONDS
    assert order.wait_seconds(TURN_SECONDS) == 0
    order.observe_transaction(0, sequence=1, now=TURN_SECONDS)
    assert order.wait_seconds(TURN_SECONDS) == 0


def test_turns_end_when_the_writes_no_longer_overlap():
    order = after_transactions(0, [0, 1, 2])
    order.is_writing = False
    for writer in [0, 1, 2, 0]:
        order.observe_transaction(writer, sequence=1, now=CONTENTION_SECONDS)
    assert order.wait_seconds(CONTENTION_SECONDS) == 0


def test_one_loss_gives_no_precedence_and_two_do_until_the_peer_commits():
    turns = Turns(0)
    turns.observe_renewal(1, losses=1, applied_sequence=5, now=10.0)
    assert turns.precedence_wait_seconds(10.0) == 0
    turns.observe_renewal(1, losses=2, applied_sequence=5, now=10.0)
    assert turns.precedence_wait_seconds(10.0) == PRECEDENCE_SECONDS
    turns.observe_transaction(writer=1, sequence=6, now=10.0)
    assert turns.precedence_wait_seconds(10.0) == 0
    turns.observe_renewal(1, losses=2, applied_sequence=5, now=10.0)
    assert turns.precedence_wait_seconds(10.0) == 0, "this renewal was sent before the peer's transaction"


def test_the_precedence_of_a_dead_or_finished_peer_ends():
    turns = Turns(0)
    turns.observe_renewal(1, losses=9, applied_sequence=5, now=10.0)
    assert turns.precedence_wait_seconds(10.0 + PRECEDENCE_SECONDS) == 0
    turns.observe_renewal(1, losses=0, applied_sequence=5, now=10.0)
    assert turns.precedence_wait_seconds(10.0) == 0


@pytest.mark.parametrize("losses", list(itertools.product([2, 3], repeat=2)))
def test_exactly_one_of_two_losers_waits(losses):
    waits = []
    for index in range(2):
        turns = Turns(index)
        turns.losses = losses[index]
        turns.observe_renewal(1 - index, losses[1 - index], applied_sequence=5, now=10.0)
        waits.append(turns.precedence_wait_seconds(10.0) > 0)
    assert sorted(waits) == [False, True]


@pytest.mark.slow
def test_a_slow_batch_commits_while_the_other_partitions_write_without_pause(api_pool):
    slow, *quick = (server.partition.serving().committer for server in api_pool.servers)
    writing = threading.Barrier(len(quick) + 1)
    done = threading.Event()

    def write(committer):
        writing.wait()
        while not done.is_set():
            committer.submit(Mutation(UpdateSettings(key_management_through_arm=False)), Deadline.after(60))

    def encode_slowly(reply):
        time.sleep(0.2)  # the work that makes this batch lose
        return b"committed"

    with ThreadPoolExecutor(len(quick)) as threads:
        writers = [threads.submit(write, committer) for committer in quick]
        try:
            writing.wait()
            mutation = Mutation(UpdateSettings(key_management_through_arm=False), encode_reply=encode_slowly)
            assert slow.submit(mutation, Deadline.after(30)) == b"committed"
        finally:
            done.set()
    for writer in writers:
        writer.result()
