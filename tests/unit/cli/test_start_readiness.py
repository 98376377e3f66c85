"""When a start is over, and what it reports. The probes and the clock are injected."""

import itertools
from types import SimpleNamespace

import pytest

from hsm_pool.cli.pool.up.start_probes import Sighting
from hsm_pool.cli.pool.up.start_readiness import Readiness, Started
from hsm_pool.common.network.probes import ConnectionFault
from hsm_pool.limits import LEASE_SECONDS
from hsm_pool.status import reachability, waiting_member
from mhsm.pool.v1.pool_pb2 import GetPartitionStatusResponse

TIMEOUT_SECONDS = 90


def reporting(state, **fields):
    return Sighting(state, state.lower(), GetPartitionStatusResponse(**fields))


def failing(fault):
    return Sighting(description=fault.value, fault=fault)


SERVING, NO_LEASE = reporting("SERVING", fresh=True), reporting("SERVING")
STARTING, LOCKED, QUARANTINED, NEW = map(reporting, ("STARTING", "LOCKED", "QUARANTINED", "PROVISIONED"))
CORRUPT = reporting("SERVING", state_cause="STATE_CAUSE_STORE_CORRUPT")
SILENT, OFF = Sighting(), failing(ConnectionFault.REFUSED)


def start(
    *rounds,
    machines=1,
    own=None,
    rest_opens_at=0,
    timeout_seconds=TIMEOUT_SECONDS,
    was_running=False,
    **options,
):
    """Poll machine 0 once a second, and return the last result and its time.

    Each round has the three partitions' responses in one second. The last round lasts.
    """
    second = 0
    entries = [
        SimpleNamespace(
            index=index,
            is_here=machines == 1 or index == 0,
            endpoint=f"host{index}:1",
            node_endpoint=f"host{index}:2",
            process_ids={"partition": 1, "store_member": 2},
            failures={},
            store_disk_lost=False,
        )
        for index in range(3)
    ]
    vars(entries[0]).update(own or {})
    connection = SimpleNamespace(
        partitions=entries, is_machine_directory=machines == 3, rest=SimpleNamespace(url="")
    )
    probes = SimpleNamespace(
        ask=lambda _, index: rounds[min(second, len(rounds) - 1)][index],
        listens=lambda _: second >= rest_opens_at,
        describe_member=" or ".join,
    )
    readiness = Readiness(probes, timeout_seconds, was_running=was_running, clock=lambda: second)
    while not isinstance(found := readiness.check(connection, **options), Started):
        if found.is_futile or second == timeout_seconds:
            break
        second += 1
    return found, second


@pytest.mark.parametrize("was_running", [False, True])
def test_only_a_partition_with_a_lease_is_called_serving(was_running):
    kinds = (SERVING, NO_LEASE, CORRUPT, LOCKED, QUARANTINED, SILENT)
    for last in itertools.product(kinds, repeat=3):
        found, _ = start((SERVING, SERVING, NO_LEASE), last, was_running=was_running)
        if isinstance(found, Started):
            assert [state == "SERVING" for state in found.states] == [each is SERVING for each in last]
            assert found.serves == (SERVING in last)
        else:
            assert SERVING not in last or LOCKED in last or SILENT in last


@pytest.mark.parametrize(
    ("responses", "is_over"),
    [
        ((QUARANTINED, QUARANTINED, NO_LEASE), False),
        ((QUARANTINED, LOCKED, LOCKED), True),
        ((SERVING, LOCKED, LOCKED), False),
        ((CORRUPT,) * 3, True),
        ((SERVING, reporting("SERVING", isolated=True), SERVING), True),
    ],
)
def test_a_start_waits_until_it_is_known_whether_the_pool_serves(responses, is_over):
    assert start(responses)[1] == (0 if is_over else TIMEOUT_SECONDS)


@pytest.mark.parametrize(
    ("was_running", "earlier", "seconds"),
    [
        (False, [], TIMEOUT_SECONDS / 3),
        (True, [], LEASE_SECONDS),
        (True, [(SERVING, STARTING, SERVING)], 1 + TIMEOUT_SECONDS / 3),
    ],
)
def test_a_lease_is_awaited_for_long_only_while_the_pool_starts(was_running, earlier, seconds):
    found = start(*earlier, (SERVING, NO_LEASE, SERVING), was_running=was_running)
    assert found == (Started(("SERVING", "NO_LEASE", "SERVING"), serves=True), seconds)


@pytest.mark.parametrize(("rest_opens_at", "seconds"), [(0, 5), (6, 6), (1000, 7)])
def test_the_rest_port_has_its_own_time_after_slow_leases(rest_opens_at, seconds):
    found = start(*[(SERVING, NO_LEASE, SERVING)] * 5, (SERVING,) * 3, rest_opens_at=rest_opens_at)
    assert found == (Started(("SERVING",) * 3, serves=True), seconds)


def test_what_the_pool_can_do_without_does_not_cause_a_timeout():
    found, _ = start(*[(SILENT,) * 3] * 8, (SERVING, NO_LEASE, SERVING), rest_opens_at=99, timeout_seconds=9)
    assert found.serves


def test_a_failed_node_is_not_awaited():
    assert start((SERVING, SILENT, SERVING), skipped=1)[0].states == ("SERVING", "STARTING", "SERVING")


@pytest.mark.parametrize(("first", "count"), [(NEW, 1), (SERVING, 3), (LOCKED, 3)])
def test_only_an_activation_begins_before_the_other_partitions_are_ready(first, count):
    assert len(start((first, SILENT, SILENT), (first,) * 3, first_only=True)[0].states) == count


@pytest.mark.parametrize("fault", [each for each in ConnectionFault if each is not ConnectionFault.SLOW])
def test_an_unreachable_own_partition_is_not_reported_as_slow(fault):
    found, seconds = start((failing(fault), SERVING, SERVING), machines=3)
    assert (found.fault, found.reason) == (fault, f"partition 0: {fault.value}")
    assert (seconds == TIMEOUT_SECONDS) == (fault is ConnectionFault.LOOKUP_FAILED)


def test_a_machine_that_has_lost_its_disk_is_not_awaited():
    found, _ = start((STARTING, OFF, OFF), (reporting("STARTING", lost_disks=[1]), OFF, OFF), machines=3)
    assert found.awaited_machines == ("host2",)


def test_a_slow_machine_is_not_named_as_one_to_start():
    assert not isinstance(start((STARTING, SILENT, OFF), machines=3)[0], Started)


def test_another_machines_wrong_certificate_is_named():
    found, _ = start((STARTING, OFF, failing(ConnectionFault.WRONG_NAME)), machines=3)
    assert found.warnings == (f"machine 2: {ConnectionFault.WRONG_NAME.value}",)


@pytest.mark.parametrize(
    ("member", "waits"),
    [
        ({}, True),
        ({"process_ids": {"partition": 1, "store_member": 2}}, False),
        ({"failures": {"store_member": 1}}, False),
        ({"store_disk_lost": True}, False),
    ],
)
def test_a_waiting_member_is_reported_with_the_ports_that_it_needs(member, waits):
    found, _ = start((SERVING,) * 3, machines=3, own={"process_ids": {"partition": 1}} | member)
    assert found.member_waits_for == ("host1:2", "host2:2") * waits
    assert found.warnings == ("host1:2 or host2:2",) * waits
    assert found.has_lost_disk == ("store_disk_lost" in member)


def test_the_warning_of_a_waiting_member_says_why_a_port_fails():
    assert "127.0.0.1:1 (the connection is refused)" in waiting_member.describe(["127.0.0.1:1"])


@pytest.mark.parametrize(
    ("host", "exceptions", "expected"),
    [
        ("a.example", "b", True),
        ("a.example", "b, .example", False),
        ("192.0.2.1", "192.0.2.0/24", False),
        ("localhost", "b", False),
    ],
)
def test_a_proxy_is_detected(monkeypatch, host, exceptions, expected):
    monkeypatch.setenv("https_proxy", "http://127.0.0.1:1")
    monkeypatch.setenv("no_grpc_proxy", exceptions)
    assert reachability.is_proxied(f"{host}:7300") is expected
