"""The operator's status names each stopped process, blocked port and cut link."""

import itertools
import json
import os
import shlex
import signal
import subprocess
import sys
import time
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack

import pytest

from hsm_pool.client.connection import load_connection
from hsm_pool.node.provisioning.machines import FIRST_PORT
from hsm_pool.tools.chaos.hosts import BRIDGE, Hosts, NoHosts
from tests.support.running_pool import until
from tests.upgrade.stored_pool import ACTIVATION

pytestmark = [pytest.mark.pool, pytest.mark.full]

ALL = (0, 1, 2)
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


class Machines:
    def __init__(self, hosts, home):
        self.hosts = hosts
        self.home = home

    def run(self, host, line, check=True):
        directory = "operator" if host == BRIDGE else f"machine-{host}"
        words = shlex.split(line)
        if words[0] == "mhsm":
            words[:1] = [sys.executable, "-m", "hsm_pool.cli"]
        command = [
            "env",
            f"--chdir={self.home}",
            "no_grpc_proxy=10.0.0.0/8",
            f"MHSM_DATA_DIR=hsm/{directory}",
        ]
        done = subprocess.run(
            self.hosts.command(host, command + words),
            capture_output=True,
            text=True,
            timeout=200,
            check=False,
        )
        assert not (check and done.returncode), done
        return done.stdout

    def status(self):
        return json.loads(self.run(BRIDGE, "mhsm status --json", check=False))

    def await_status(self, tolerance, accepts, seconds):
        """Wait until ``accepts`` is true of the problems, as a list of (component, index, message)."""
        began = time.monotonic()
        while True:
            status = self.status()
            found = [(each["component"], each["index"], each["message"]) for each in status["problems"]]
            found += [
                ("partition", row["index"], row["reason"]) for row in status["partitions"] if not row["fresh"]
            ]
            assert time.monotonic() - began < seconds, (status["failure_tolerance"], found)
            if status["failure_tolerance"] == tolerance and accepts(found):
                return

    def await_problem(self, tolerance, component, index, text=""):
        # The controller adds no redundancy, and is named only after 20 s.
        seconds = 2 * SECONDS_MAX if component == "fabric_controller" else SECONDS_MAX
        self.await_status(
            tolerance,
            lambda found: any(each[:2] == (component, index) and text in each[2] for each in found),
            seconds,
        )

    def process_id(self, host, name):
        connection = load_connection(self.home / f"hsm/machine-{host}")
        known = connection.partitions[host].process_ids | {
            "supervisor": connection.supervisor_process_id,
            "token_issuer": connection.token_issuer["process_id"],
            "fabric_controller": connection.fabric_controller["process_id"],
        }
        return self.hosts.processes(host)[known[name]]


@pytest.fixture(scope="module")
def started(tmp_path_factory):
    with ExitStack() as stack:
        try:
            hosts = stack.enter_context(Hosts())
        except NoHosts as missing:
            pytest.skip(str(missing))
        machines = Machines(hosts, tmp_path_factory.mktemp("faults"))
        for host in ALL:
            machines.run(host, f"ip rule add priority {LOCAL_ROUTES} lookup local")
            machines.run(host, "ip rule delete priority 0")
        addresses = " ".join(f"--address {address}" for address in hosts.addresses)
        machines.run(BRIDGE, f"mhsm machines create {addresses} --output-dir hsm")
        machines.run(BRIDGE, "mhsm officers create --output-dir officers")
        with ThreadPoolExecutor() as executor:
            list(executor.map(lambda host: machines.run(host, "mhsm up"), ALL))
        until(
            lambda: {row["state"] for row in machines.status()["partitions"]} == {"PROVISIONED"},
            90,
            "a start",
        )
        for line in ACTIVATION:
            machines.run(BRIDGE, line)
        yield machines


@pytest.fixture
def machines(started):
    started.await_status(1, lambda found: not found, seconds=120)
    return started


@pytest.mark.parametrize(("host", "name"), PROCESSES)
def test_a_stopped_process_is_named(machines, host, name):
    """The process is paused, because a killed one is restarted at once."""
    process_id = machines.process_id(host, name)
    os.kill(process_id, signal.SIGSTOP)
    try:
        machines.await_problem(int(name != "store_member"), name, host)
    finally:
        os.kill(process_id, signal.SIGCONT)


@pytest.mark.parametrize("host", ALL)
@pytest.mark.parametrize("offset", PORTS)
def test_a_blocked_port_is_named(machines, host, offset):
    port = FIRST_PORT + offset
    priority = LOCAL_ROUTES - 1 if offset == ENCLAVE else LOCAL_ROUTES + 1  # the controller may be local
    rule = f"priority {priority} ipproto tcp sport {port} blackhole"
    machines.run(host, f"ip rule add {rule}")
    try:
        endpoint = f"{machines.hosts.addresses[host]}:{port}"
        machines.await_problem(int(offset != STORE_PEER), PORTS[offset], host, endpoint)
    finally:
        machines.run(host, f"ip rule delete {rule}")


@pytest.mark.parametrize(("sender", "receiver"), list(itertools.combinations(ALL, 2)))
def test_a_cut_link_is_named(machines, sender, receiver):
    machines.hosts.cut(sender, receiver)
    try:
        machines.await_problem(0, "link", receiver, f"machine {sender} cannot connect")
    finally:
        machines.hosts.heal()
