"""G5: the states in which a partition rejects a command of the fabric controller."""

from __future__ import annotations

import itertools
from types import SimpleNamespace
from unittest.mock import Mock

import pytest

from hsm_pool.common.health.member_health import MemberHealth
from hsm_pool.errors import InvalidField, NotActivated, Overloaded, PartitionStarting
from hsm_pool.partition.audit.record import Operation
from hsm_pool.partition.core.commands import DrainPartition
from hsm_pool.partition.deadline import Deadline
from hsm_pool.partition.runtime.command_counter import CommandCounter
from hsm_pool.partition.runtime.status import PartitionState, Status
from hsm_pool.partition.services.admin import controller
from hsm_pool.partition.services.pipeline.call import wall_time_ms

_counters = itertools.count(1)


def request():
    call = SimpleNamespace(record=Operation("", "fabric"), deadline=Deadline.after(30))
    return call, controller.Stamp(next(_counters), wall_time_ms() + 30_000)


@pytest.fixture
def announce_drain():
    return Mock()


@pytest.fixture
def commands(partition, tmp_path, monkeypatch, announce_drain):
    monkeypatch.setattr(controller, "os", Mock())  # a restart must not signal the test process
    partition.replica.peers.await_serving = lambda: frozenset({0, 1, 2})
    partition.firmware = Mock()
    partition.state_directory = SimpleNamespace(incarnation=1)
    return controller.Commands(partition, CommandCounter(tmp_path), announce_drain)


def test_a_command_requires_the_pools_keys(partition, commands):
    commands.resume(*request())
    partition.status = Status(PartitionState.PROVISIONED)
    with pytest.raises(NotActivated):
        commands.resume(*request())


def test_a_partition_cannot_be_resumed_during_a_drain(commands, announce_drain):
    def resume():
        with pytest.raises(Overloaded):
            commands.resume(*request())

    announce_drain.side_effect = resume
    commands.drain(*request())
    announce_drain.assert_called_once()
    commands.resume(*request())


def test_a_partition_cannot_be_resumed_while_it_shuts_down(partition, commands):
    partition.served.do(DrainPartition(0, frozenset({0, 1, 2})))
    partition.replica.lease.drained = True
    commands.restart(*request())
    with pytest.raises(PartitionStarting):
        commands.resume(*request())
    assert partition.replica.snapshot.state.pool().drained == {0}


def test_a_partition_never_approves_its_own_replacement(partition, commands):
    """The core does not prevent this if the partition's lease had lapsed when it listed those that serve."""
    partition.store = Mock(members=dict, member_health=lambda: [MemberHealth.HEALTHY] * 3)
    partition.peer_disks = SimpleNamespace(recent=dict)
    partition.replica.peers.await_serving = lambda: frozenset({1, 2})
    with pytest.raises(InvalidField):
        commands.heal(*request(), 0)
    partition.replica.peers.await_serving = lambda: frozenset({0, 1})
    commands.heal(*request(), 2)
    assert partition.replica.snapshot.state.pool().admissions.keys() == {2}
