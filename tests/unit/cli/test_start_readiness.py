"""What mhsm up reports on one machine of three if it cannot reach its own partition or the others."""

from contextlib import closing
from dataclasses import replace

import pytest

from hsm_pool.cli.pool.up import pool_start, start_readiness
from hsm_pool.client.errors import PoolUnreachable
from hsm_pool.client.pool import Pool
from hsm_pool.common.network.probes import ConnectionFault
from hsm_pool.status import reachability
from mhsm.enclave.v1.enclave_pb2 import PartitionState
from mhsm.pool.v1.pool_pb2 import GetPartitionStatusResponse

OFF = ConnectionFault.REFUSED


@pytest.fixture
def start(servers, monkeypatch):
    """Return a function that awaits machine 0, given the fault of each unreachable machine."""
    servers.write_connection_file()
    connection = pool_start.load_connection(servers.directory)
    entries = [
        replace(entry, endpoint=f"127.0.0.{entry.index + 1}:1", data_directory="")
        for entry in connection.partitions
    ]
    entries[0] = replace(connection.partitions[0], data_directory="here", process_ids={"partition": 1})
    monkeypatch.setattr(pool_start, "load_connection", lambda _: replace(connection, partitions=entries))
    monkeypatch.setattr(pool_start, "_FAULT_SECONDS", 0)
    monkeypatch.setattr(start_readiness, "_DISK_REPORT_SECONDS", 0)
    monkeypatch.setattr(pool_start.PoolStart, "_network_problems", lambda _: [])

    def start(faults, state="STARTING", **fields):
        def respond(_, index):
            if index in faults:
                raise PoolUnreachable("nothing was sent")
            return GetPartitionStatusResponse(state=f"PARTITION_STATE_{state}", **fields)

        monkeypatch.setattr(Pool, "partition_status", respond)
        monkeypatch.setattr(reachability, "find_fault", lambda _, entry: faults[entry.index])
        started = pool_start.PoolStart(servers.directory, timeout_seconds=1)
        started.await_ready()
        return started

    return start


@pytest.mark.parametrize("fault", [each for each in ConnectionFault if each is not ConnectionFault.SLOW])
def test_an_unreachable_own_partition_is_not_reported_as_slow(start, fault):
    with pytest.raises(pool_start.NotStarted, match=fault.value) as raised:
        start({0: fault})
    assert "wait longer" not in str(raised.value)


def test_a_machine_that_has_lost_its_disk_is_not_awaited(start):
    assert start({1: OFF, 2: OFF}, lost_disks=[1]).awaited == ["127.0.0.3"]


def test_a_slow_machine_is_not_named_as_one_to_start(start):
    with pytest.raises(pool_start.NotStarted, match="wait longer"):
        start({1: ConnectionFault.SLOW, 2: OFF})


def test_another_machines_wrong_certificate_is_named(start):
    (warning,) = start({1: OFF, 2: ConnectionFault.WRONG_NAME}).warnings
    assert "machine 2: it cannot be reached at 127.0.0.3:1: the TLS certificate" in warning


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


@pytest.mark.parametrize(
    ("member", "waits"),
    [
        ({}, True),
        ({"process_ids": {"partition": 1, "store_member": 2}}, False),
        ({"failures": {"store_member": 1}}, False),
        ({"store_disk_lost": True}, False),
    ],
)
def test_a_waiting_member_is_reported_with_the_ports_that_it_needs(start, monkeypatch, member, waits):
    connection = pool_start.load_connection(None)
    own, *others = connection.partitions
    others = [replace(entry, node_endpoint=entry.endpoint) for entry in others]
    connection = replace(connection, partitions=[replace(own, **member), *others])
    monkeypatch.setattr(pool_start, "load_connection", lambda _: connection)
    monkeypatch.setattr(pool_start, "_MEMBER_SECONDS", 0)
    started = start({}, state="SERVING", fresh=True)
    assert started.member_waits_for == ["127.0.0.2:1", "127.0.0.3:1"] * waits
    assert ["127.0.0.3:1 (the connection is refused)" in text for text in started.warnings] == [True] * waits


@pytest.mark.parametrize(("seconds", "expected"), [(60, None), (0, ["SERVING", "STARTING", "SERVING"])])
def test_a_partition_without_a_lease_is_awaited_and_never_called_serving(
    servers, monkeypatch, seconds, expected
):
    servers.write_connection_file()
    connection = pool_start.load_connection(servers.directory)
    here = {"data_directory": "here", "process_ids": {"partition": 1}}
    connection = replace(connection, partitions=[replace(each, **here) for each in connection.partitions])

    def respond(_, index):
        return GetPartitionStatusResponse(state="PARTITION_STATE_SERVING", fresh=index != 1)

    monkeypatch.setattr(Pool, "partition_status", respond)
    with closing(start_readiness.Readiness(seconds)) as readiness:
        states = readiness.check(replace(connection, rest=None), first_only=False).states
    assert states == (expected and [PartitionState.Value(f"PARTITION_STATE_{name}") for name in expected])
