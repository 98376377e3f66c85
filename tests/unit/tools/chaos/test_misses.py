"""What the audit logs show about the clients of a held fault."""

from __future__ import annotations

import itertools
from dataclasses import replace
from types import SimpleNamespace

import pytest

from hsm_pool.client.connection import token_partition
from hsm_pool.common.held_faults import Hold
from hsm_pool.partition.audit.log import AuditLog
from hsm_pool.partition.audit.record import Operation, timestamp
from hsm_pool.tools.chaos import client_requests
from hsm_pool.tools.chaos.client_requests import Request
from hsm_pool.tools.chaos.faults import HOLDABLE, holds
from hsm_pool.tools.chaos.log_files import LogUnavailable
from hsm_pool.tools.chaos.misses import Kind, find, judge

ALL = range(3)
AT_A_PARTITION = (
    "kill-partition",
    "kill-node",
    "pause-partition",
    "pause-node",
    "drain-partition",
    "isolate-partition",
)


def hold(name, first=0):
    scope = HOLDABLE[name].scope
    nodes = tuple((first + offset) % 3 for offset in range(scope.nodes))
    return Hold(name, name, scope.action, nodes, scope.parts)


def requests(time, partitions, client="a", *, is_rest=True, is_write=False):
    return [Request(time, partition, (client, ""), is_rest, is_write) for partition in partitions]


def kind(held, *lists, **options):
    """The hold begins at the time "5"."""
    miss = judge(held, "5", list(itertools.chain(*lists)), **options)
    return miss and miss.kind


@pytest.mark.parametrize("is_rest", [False, True])
def test_a_client_that_stays_with_another_partition_misses(is_rest):
    for name, held, used in itertools.product(AT_A_PARTITION, ALL, ALL):
        before = requests("1", [*ALL, used], is_rest=is_rest)
        found = kind(hold(name, held), before, requests("5", [used, used], is_rest=is_rest))
        assert found == (Kind.NOT_CHECKED if held == used else Kind.OTHER_PARTITION)


@pytest.mark.parametrize("is_rest", [False, True])
def test_a_client_that_fails_over_or_balances_may_have_avoided_the_fault(is_rest):
    for held, first, second in itertools.permutations(ALL):
        for before, during in (([held], [first]), ([first], [first, second]), ([], [held])):
            history = requests("1", before, is_rest=is_rest), requests("6", during, is_rest=is_rest)
            assert kind(hold("pause-partition", held), *history) is Kind.NOT_CHECKED


@pytest.mark.parametrize(("is_rest", "expected"), [(False, Kind.NOT_CHECKED), (True, Kind.OTHER_PARTITION)])
def test_only_a_grpc_client_may_have_tried_the_partition_first(is_rest, expected):
    for before, is_write in (([], False), ([0], False), ([2], True)):
        history = (
            requests("1", before, is_rest=is_rest),
            requests("6", [2], is_rest=is_rest, is_write=is_write),
        )
        assert kind(hold("kill-partition", 1), *history) == expected


def test_each_client_is_judged_by_itself():
    paused = hold("pause-partition", 1)
    during = requests("6", [0], "a") + requests("7", [2], "b")
    assert kind(paused, during) == Kind.OTHER_PARTITION
    assert kind(paused, requests("1", [1], "a"), requests("2", [2], "b"), during) is Kind.NOT_CHECKED
    assert kind(paused, requests("1", [1], "hangs"), during) is Kind.NOT_CHECKED


def test_only_a_partition_that_turned_a_request_away_shows_a_hit():
    for name, held, used, was_unavailable in itertools.product(AT_A_PARTITION, ALL, ALL, (False, True)):
        during = [Request("6", used, ("a", ""), True, False, was_unavailable)]
        miss = judge(hold(name, held), "5", during)
        can_record = name in {"drain-partition", "isolate-partition"}
        assert (miss is None) == (can_record and held == used and was_unavailable)
        assert miss is None or miss.message.endswith("hold it at next-request")


def test_a_pause_by_mhsm_kill_is_not_judged():
    assert find(None, hold("pause-partition")._replace(id="signal-1-partition")) is None


def test_a_hold_at_the_next_request_needs_no_log():
    held = hold("kill-partition")._replace(id="a@1")
    waiting = held._replace(nodes=(), parts=(), awaits_request=True)
    assert find(None, waiting).kind is Kind.NO_REQUEST
    assert find(None, held._replace(request="KeySign signer")) is None
    assert find(None, held._replace(problem="the caller gave up")).kind is Kind.NOT_CHECKED


def test_a_hold_without_requests_is_missed_unless_nothing_could_record_one():
    silent = {name for name in HOLDABLE if kind(hold(name), requests("4", ALL)) != Kind.NO_REQUEST}
    assert silent == {"kill-pool", "kill-all-partitions", "kill-region", "pause-region"}
    assert kind(hold("kill-region"), has_other_region=True) == Kind.NO_REQUEST


def test_any_request_counts_for_a_fault_of_a_process_that_clients_do_not_connect_to():
    missed = {name for name in HOLDABLE if kind(hold(name), requests("1", [2]), requests("6", [2]))}
    assert missed == {*AT_A_PARTITION, "kill-two-partitions", "kill-issuer", "pause-issuer"}


@pytest.mark.parametrize("name", ["last-used", "next-request"])
def test_a_named_partition_is_valid_only_for_a_fault_at_one_partition(name):
    for fault, partitions in itertools.product(HOLDABLE.values(), ([name], [name, 1], ["last"])):
        if fault.scope.selectable_nodes == 1 and partitions == [name]:
            holds.check_partitions(fault, partitions)
        else:
            with pytest.raises(ValueError, match="partition"):
                holds.check_partitions(fault, partitions)


def pool_with_log(directory, *entries):
    """An entry has an operation and a caller. The entries are one millisecond apart, in several files."""
    log = AuditLog(directory / "audit", "spiffe://pool/partition/0", 0, file_bytes=2000)
    for time_ms, (name, caller) in enumerate(entries):
        log.append(Operation(name, f"spiffe://pool/{caller}", time_ms=time_ms).record())
    log.close()
    return SimpleNamespace(partitions=[replace(token_partition(0, ""), data_directory=str(directory))])


def test_the_requests_of_the_tools_and_the_pool_do_not_count(tmp_path):
    others = [
        ("KeySign", "client/administrator"),
        ("KeyDelete", "partition/0"),
        ("Check", "client/application"),
    ]
    pool = pool_with_log(tmp_path, ("KeySign", "client/application"), ("KeyGet", "token/1"), *others * 10)
    assert [request.time for request in client_requests.read(pool, timestamp(20))] == [
        timestamp(0),
        timestamp(1),
    ]


def test_a_request_before_a_clock_step_is_in_its_period(tmp_path):
    pool = pool_with_log(tmp_path)
    log = AuditLog(tmp_path / "audit", "spiffe://pool/partition/0", 0)
    log.append(*(Operation("KeySign", "token/1", time_ms=time_ms).record() for time_ms in (900, *range(300))))
    log.close()
    assert client_requests.read(pool, timestamp(800))[-1].time == timestamp(900)


def test_an_incomplete_period_is_not_judged(tmp_path, monkeypatch):
    monkeypatch.setattr(client_requests, "AUDIT_SCAN_RECORDS_MAX", 10)
    pool = pool_with_log(tmp_path, *[("KeySign", "client/application")] * 20)
    assert len(client_requests.read(pool, timestamp(15))) == 10
    with pytest.raises(LogUnavailable, match="more than 10"):
        client_requests.read(pool, timestamp(5))
    for directory, message in (("", "another machine"), (str(tmp_path / "lost"), "missing")):
        pool.partitions[0] = replace(pool.partitions[0], data_directory=directory)
        with pytest.raises(LogUnavailable, match=message):
            client_requests.read(pool, timestamp(15))
