"""A node agent starts its etcd member, and nothing else, with a larger timer slack."""

from __future__ import annotations

from dataclasses import replace
from pathlib import Path

from hsm_pool.node.etcd import store_member
from hsm_pool.node.etcd.store_disk import StoreDisk
from hsm_pool.node.node_agent import agent
from hsm_pool.node.process_control.processes import Child
from tests.unit.node.node_agent.node_directory import node

SECONDS_MAX = 20.0
PRINT_SLACK = "cat /proc/self/timerslack_ns"


def slack_of(child: Child) -> int:
    assert child.process
    assert child.process.wait(SECONDS_MAX) == 0
    return int(Path(f"{child.log_directory}/{child.name}.log").read_text())


def test_only_the_member_has_the_timer_slack(tmp_path: Path) -> None:
    binary = tmp_path / "printing-etcd"
    binary.write_text(f'#!/bin/sh\n[ "$1" = --version ] && echo etcd Version: 3.4.23 || {PRINT_SLACK}\n')
    binary.chmod(0o700)
    settings = node(tmp_path, 1)
    assert settings.store_member
    settings = replace(settings, store_member=replace(settings.store_member, binary=str(binary)))
    member, other = (
        Child("store", (), tmp_path, (1, 1)),
        Child("other", PRINT_SLACK.split(), tmp_path, (1, 1)),
    )

    agent._start_store(settings, member, StoreDisk(settings, 0), None)
    other.start()
    assert slack_of(member) == store_member.TIMER_SLACK_NANOSECONDS
    assert slack_of(other) != store_member.TIMER_SLACK_NANOSECONDS
