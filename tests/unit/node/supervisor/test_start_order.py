"""New etcd members start one after another; all others start at once."""

from __future__ import annotations

from pathlib import Path

import pytest

from hsm_pool.node.process_control.processes import Child
from hsm_pool.node.supervisor import start_order
from hsm_pool.node.supervisor.start_order import StartOrder
from tests.support import member_logs


@pytest.fixture
def members(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> list[Path]:
    monkeypatch.setattr(start_order, "_WAIT_SECONDS_MAX", 3600.0)
    return [tmp_path / str(index) for index in range(3)]


def ordered(members: list[Path]) -> tuple[StartOrder, list[Child]]:
    agents = [Child("agent", (), None, (1.0, 1.0)) for _ in members]
    return StartOrder(zip(members, agents, strict=True)), agents


def due(agents: list[Child]) -> list[int]:
    return [index for index, agent in enumerate(agents) if agent.due()]


def create_log(member: Path) -> None:
    member_logs.create(member)


def test_a_new_member_waits_for_the_log_of_the_previous_one(members: list[Path]) -> None:
    order, agents = ordered(members)
    for index in (0, 1):
        order.poll()
        assert due(agents) == list(range(index + 1))
        assert order.wait_seconds(5.0) < 5.0
        create_log(members[index])
        order.poll()
    assert due(agents) == [0, 1, 2]
    assert order.wait_seconds(5.0) == 5.0


def test_existing_members_do_not_wait_for_one_that_lost_its_disk(members: list[Path]) -> None:
    for member in members[1:]:
        create_log(member)
    assert due(ordered(members)[1]) == [0, 1, 2]


def test_the_wait_is_limited(members: list[Path], monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(start_order, "_WAIT_SECONDS_MAX", 0.0)
    assert due(ordered(members)[1]) == [0, 1, 2]
