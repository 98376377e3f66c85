"""The operator's status names each stopped process, blocked port and cut link."""

import itertools
import json
import os
import signal
import time

import pytest

from hsm_pool.client.connection import load_connection
from hsm_pool.node.provisioning.machines import FIRST_PORT
from tests.support.operated_machines import ALL, OperatedMachines, hosts_or_skip

pytestmark = [pytest.mark.pool, pytest.mark.full]

SECONDS_MAX = 30
PROCESSES = [
    *itertools.product(ALL, ("partition", "store_member", "node_agent", "supervisor", "token_issuer")),
    (0, "fabric_controller"),
]
PORTS = {
    0: "partition",
    1: "link",
    2: "fabric_controller",
    3: "link",
    4: "link",
    5: "link",
    6: "client_port",
    7: "client_port",
    8: "token_issuer",
}
"""The component that the status names, by the port's distance from the first one."""
ENCLAVE = 2
STORE_PEER = 5
LOCAL_ROUTES = 100
"""The priority of a host's routes to itself. A rule with a lower number also blocks local connections."""


def await_status(machines, tolerance, accepts, seconds):
    """Wait until ``accepts`` is true of the problems, as a list of (component, index, message)."""
    began = time.monotonic()
    while True:
        status = json.loads(machines.status("--json").stdout)
        found = [(each["component"], each["index"], each["message"]) for each in status["problems"]]
        found += [
            ("partition", row["index"], row["reason"]) for row in status["partitions"] if not row["fresh"]
        ]
        assert time.monotonic() - began < seconds, (status["failure_tolerance"], found)
        if status["failure_tolerance"] == tolerance and accepts(found):
            return


def await_problem(machines, tolerance, component, index, text=""):
    # The controller adds no redundancy, and is named only after 20 s.
    seconds = 2 * SECONDS_MAX if component == "fabric_controller" else SECONDS_MAX
    await_status(
        machines,
        tolerance,
        lambda found: any(each[:2] == (component, index) and text in each[2] for each in found),
        seconds,
    )


def find_process(machines, host, name):
    connection = load_connection(machines.directory(host))
    known = connection.partitions[host].process_ids | {
        "supervisor": connection.supervisor_process_id,
        "token_issuer": connection.token_issuer["process_id"],
        "fabric_controller": connection.fabric_controller["process_id"],
    }
    return machines.translate_process_id(host, known[name])


@pytest.fixture(scope="module")
def started(tmp_path_factory):
    with hosts_or_skip() as hosts:
        machines = OperatedMachines(tmp_path_factory.mktemp("faults"), hosts, command_seconds=200)
        for host in ALL:
            machines.run(f"ip rule add priority {LOCAL_ROUTES} lookup local", host)
            machines.run("ip rule delete priority 0", host)
        machines.create()
        machines.up(*ALL)
        machines.activate()
        yield machines


@pytest.fixture
def machines(started):
    await_status(started, 1, lambda found: not found, seconds=120)
    return started


@pytest.mark.sampled("host", "name")
@pytest.mark.parametrize(("host", "name"), PROCESSES)
def test_a_stopped_process_is_named(machines, host, name):
    """The process is paused, because a killed one is restarted at once."""
    process_id = find_process(machines, host, name)
    os.kill(process_id, signal.SIGSTOP)
    try:
        await_problem(machines, int(name != "store_member"), name, host)
    finally:
        os.kill(process_id, signal.SIGCONT)


@pytest.mark.sampled("host", "offset")
@pytest.mark.parametrize("host", ALL)
@pytest.mark.parametrize("offset", PORTS)
def test_a_blocked_port_is_named(machines, host, offset):
    port = FIRST_PORT + offset
    priority = LOCAL_ROUTES - 1 if offset == ENCLAVE else LOCAL_ROUTES + 1  # the controller may be local
    rule = f"priority {priority} ipproto tcp sport {port} blackhole"
    machines.run(f"ip rule add {rule}", host)
    try:
        endpoint = f"{machines.hosts.addresses[host]}:{port}"
        await_problem(machines, int(offset != STORE_PEER), PORTS[offset], host, endpoint)
    finally:
        machines.run(f"ip rule delete {rule}", host)


@pytest.mark.sampled
@pytest.mark.parametrize(("sender", "receiver"), list(itertools.combinations(ALL, 2)))
def test_a_cut_link_is_named(machines, sender, receiver):
    machines.hosts.cut(sender, receiver)
    try:
        await_problem(machines, 0, "link", receiver, f"machine {sender} cannot connect")
    finally:
        machines.hosts.heal()
