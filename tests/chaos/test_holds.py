"""A held fault lasts until it is released, on a real pool."""

from __future__ import annotations

import json
import os
import signal
import socket
import subprocess
import sys
from contextlib import ExitStack
from urllib.parse import urlsplit

import grpc
import pytest

from hsm_pool.client.waiting import attempts
from hsm_pool.common import held_faults
from hsm_pool.common.network import inner_channels, probes
from hsm_pool.data_directory import node_settings
from hsm_pool.errors import NotFresh
from hsm_pool.node.process_control.processes import state_of
from hsm_pool.testing.managed_hsm import Chaos
from hsm_pool.tools.chaos.faults import HOLDABLE, holds
from hsm_pool.tools.chaos.plan import REGION_FAULTS, PlanRefused
from hsm_pool.tools.chaos.under_test import PoolUnderTest
from mhsm.peer.v1 import peer_pb2
from tests.integration.status import sites
from tests.support.gateway_client import GatewayClient
from tests.support.loopback_machines import ALL, LoopbackMachines
from tests.support.running_pool import mhsm, until

pytestmark = [
    pytest.mark.pool,
    pytest.mark.slow,
    pytest.mark.shared_pool("testing", with_full=False),
    pytest.mark.timeout(600),
]

DIGEST = bytes(32)
HOLDER = """
import pathlib, sys
from hsm_pool.testing.managed_hsm import ManagedHSM

chaos = ManagedHSM(pathlib.Path(sys.argv[1]), start=False).chaos()
with chaos.hold("drain-partition", 0), chaos.hold("kill-node", 0), chaos.hold("pause-supervisor"):
    print("holding", flush=True)
    sys.stdin.read()
"""


@pytest.fixture
def chaos(testing_pool):
    with testing_pool.client() as client:
        client.create_key("signer", key_type="EC", curve="P-256")
    chaos = Chaos(testing_pool)
    yield chaos
    chaos.heal()


def run(directory, line, code=0):
    """Return the command's JSON result, or its error."""
    done = mhsm(*line.split(), "--json", "--data-dir", str(directory), check=False)
    assert done.returncode == code, done.stdout + done.stderr
    return json.loads(done.stdout) if done.stdout else json.loads(done.stderr.splitlines()[-1])["error"]


def advice(directory):
    steps = [step for finding in run(directory, "status")["findings"] for step in finding["steps"]]
    return [(" ".join(step["command"]), step["machine"]) for step in steps]


def refuses_connections(endpoint):
    host, _, port = endpoint.rpartition(":")
    try:
        socket.create_connection((host, int(port)), 10).close()
    except ConnectionRefusedError:
        return True
    return False


@pytest.mark.parametrize("seconds", [2, pytest.param(60, marks=pytest.mark.soak)])
@pytest.mark.usefixtures("chaos")
def test_a_killed_partition_stays_dead_while_clients_work(testing_pool, seconds):
    directory = testing_pool.directory
    connection = testing_pool.connection
    entry = connection.partitions[1]
    files = (directory / f"clients/application.{suffix}" for suffix in ("crt", "key"))
    tls = probes.tls_context(connection.client_ca_file, *files)
    held = {"fault": "kill-partition", "partitions": [1]}
    with PoolUnderTest(directory).client() as client:
        assert run(directory, "fault hold kill-partition --partition 1") == held
        for _ in attempts(seconds, 0.1):
            assert refuses_connections(entry.endpoint)
            assert refuses_connections(entry.rest_endpoint)
            assert probes.find_faults([urlsplit(connection.rest.url).netloc], 30, tls) == {}
            client.update_key("signer", tags={"written": "yes"})
            client.sign("signer", "ES256", DIGEST)
    assert advice(directory) == [("mhsm fault release", None)]
    assert run(directory, "fault hold kill-partition --partition 1", 1)["reason"] == "FAULT_HELD"
    assert run(directory, "fault release --partition 0") == {"released": [], "held": [held]}
    released = held | {"ended_early": False, "miss": "NOT_CHECKED"}
    assert run(directory, "fault release") == {"released": [released], "held": []}
    assert testing_pool.all_serve()
    owner = GatewayClient(directory)
    for _ in range(30):  # a third of these reach the restarted partition's socket on the shared port
        assert owner.call("GET", f"{owner.subscription}/resourceGroups").status == 200


def peer_codes(pool, target):
    """Call each method of a partition's peer listener, and one that does not exist yet."""
    settings = node_settings.partition(pool.directory, (target + 1) % 3)
    service = peer_pb2.DESCRIPTOR.services_by_name["PeerService"]
    endpoint = pool.connection.partitions[target].peer_endpoint
    with inner_channels.open_channel(endpoint, inner_channels.credentials(settings.peer_plane)) as channel:
        return {
            channel.unary_unary(f"/{service.full_name}/{name}").future(b"", timeout=30).code()
            for name in [*service.methods_by_name, "Later"]
        }


def test_an_isolated_partition_learns_nothing_from_etcd_or_its_peers(testing_pool, chaos):
    """G2. The partition still responds to clients, and rejects their requests because it has no lease."""
    pool = PoolUnderTest(testing_pool.directory)
    with chaos.hold("isolate-partition", 2), pool.client(partition=2, timeout_seconds=2) as isolated:
        assert peer_codes(pool, 2) == {grpc.StatusCode.UNAVAILABLE}
        before = testing_pool.status(2).applied_sequence
        with testing_pool.client(partition=0) as other:
            other.delete_key("signer")
        with pytest.raises(NotFresh):
            isolated.sign("signer", "ES256", DIGEST)
        assert testing_pool.status(2).applied_sequence == before
    assert testing_pool.status(2).applied_sequence > before


def test_the_list_of_faults_names_a_held_one(testing_pool, chaos):
    with chaos.hold("drain-partition", partition=1):
        listed = mhsm("fault", "list", "--data-dir", str(testing_pool.directory))
    assert "holding drain-partition" in listed.stderr


def test_a_block_fails_if_its_fault_ends_early(testing_pool, chaos):
    with pytest.raises(AssertionError, match="ended before"), chaos.hold("pause-agent", 1):
        testing_pool.send_signal(1, "node_agent", signal.SIGCONT)
    with pytest.raises(AssertionError, match="ended before"), chaos.hold("pause-agent", 1):
        chaos.heal()


def test_a_failed_block_leaves_no_fault(testing_pool, chaos):
    with pytest.raises(PlanRefused, match="is held"), chaos.hold("pause-agent"), chaos.inject_faults():
        pass
    assert state_of(testing_pool.process_id(0, "node_agent")) != "T"
    assert not (testing_pool.directory / held_faults.FILE).exists()


def hold_and_release(pool, name):
    """Without the hold, a killed process would be back within a second."""
    with Chaos(pool).hold(name):
        (hold,) = held_faults.read(pool.directory)
        assert all(holds.lasts(PoolUnderTest(pool.directory), hold) for _ in attempts(1, 0.25))
    assert pool.is_healthy()


@pytest.mark.full
@pytest.mark.sampled(count=3)
@pytest.mark.parametrize("name", [name for name in HOLDABLE if name not in REGION_FAULTS])
def test_each_fault_lasts_and_the_pool_recovers(testing_pool, name):
    hold_and_release(testing_pool, name)


@pytest.mark.full
@pytest.mark.pool(count=2, own=True)
def test_two_regions(extended_pool):
    regions = PoolUnderTest(extended_pool.pool.directory).regions()
    for region in regions:
        for name in filter(HOLDABLE.__contains__, REGION_FAULTS):
            hold_and_release(region, name)
            region.wait_for_all_regions()
    run(regions[1].directory, "fault hold drain-partition")
    regions[0].down()
    assert held_faults.read(regions[1].directory) == []


@pytest.mark.full
def test_a_fault_can_be_repeated_at_once(testing_pool, chaos):
    for name in ("kill-partition", "isolate-partition", "pause-partition"):
        with chaos.hold("pause-issuer"):  # so that no release waits for the pool
            for _ in range(4):
                with chaos.hold(name):
                    pass
    assert not any(testing_pool.connection.partitions[0].failures.values())


@pytest.mark.full
def test_faults_outlast_the_restart_of_their_node(testing_pool, chaos):
    with chaos.hold("isolate-partition"), chaos.hold("kill-store"):
        incarnation = testing_pool.status(0).incarnation
        testing_pool.send_signal(0, "node_agent", signal.SIGKILL)
        until(lambda: (new := testing_pool.status(0)) and new.incarnation > incarnation, 60, "a restart")
        assert not any(testing_pool.status(0).applied_sequence for _ in attempts(2, 0.25))


@pytest.mark.full
def test_faults_end_in_any_order(testing_pool, chaos):
    with ExitStack() as first:
        first.enter_context(chaos.hold("pause-agent"))
        with chaos.hold("kill-two-partitions", (2, 0)) as partitions:
            assert partitions == (0, 2)
            first.close()
            assert run(testing_pool.directory, "up", 5)["reason"] == "FAULT_HELD"
            with pytest.raises(holds.HoldFailed, match="must be serving"), chaos.hold("drain-partition", 1):
                pass


@pytest.mark.full
def test_a_rolling_restart_does_not_end_a_drain(testing_pool, chaos):
    with chaos.hold("drain-partition", 1):
        done = testing_pool.fabric("restart", "1")
        assert done.returncode == 0, done.stderr


@pytest.mark.full
@pytest.mark.usefixtures("chaos")
def test_the_faults_of_a_killed_holder_are_released(testing_pool):
    command = [sys.executable, "-c", HOLDER, testing_pool.directory]
    with subprocess.Popen(command, stdin=subprocess.PIPE, stdout=subprocess.PIPE, process_group=0) as holder:
        assert holder.stdout.readline() == b"holding\n"
        os.killpg(holder.pid, signal.SIGKILL)
    until(lambda: not held_faults.read(testing_pool.directory), 120, "the release")
    testing_pool.wait_until_healthy()


@pytest.mark.full
@pytest.mark.usefixtures("chaos")
@pytest.mark.parametrize(("stop", "left"), [("down", []), ("kill_supervisor", ["drain-partition"])])
def test_only_a_drain_outlasts_a_crash_and_nothing_outlasts_mhsm_down(testing_pool, stop, left):
    for name in ("drain-partition", "isolate-partition", "kill-node", "pause-supervisor"):
        run(testing_pool.directory, f"fault hold {name}")
    pool = PoolUnderTest(testing_pool.directory)
    getattr(pool, stop)()
    until(lambda: pool.supervisor() is None, 60, "the stop")
    testing_pool.up()
    assert [each["fault"] for each in run(testing_pool.directory, "fault release")["released"]] == left


@pytest.mark.full
def test_an_attended_pool_without_test_controls(make_pool, officers):
    pool = make_pool()
    pool.activate(officers, 2)
    assert "--testing" in run(pool.directory, "fault hold isolate-partition", 1)["message"]
    run(pool.directory, "fault hold kill-two-partitions")
    run(pool.directory, "fault release")
    for name in ("kill-all-partitions", "kill-pool"):
        run(pool.directory, f"fault hold {name}")
        assert "FAULT_HELD" in str(run(pool.directory, "status", 5))
        error = run(pool.directory, "fault release", 3)
        assert error["reason"] == "NOT_RECOVERED"
        assert "init-recovery" in error["next"][0]
        pool.unlock(officers[:2])
        assert run(pool.directory, "fault release") == {"released": [], "held": []}


@pytest.mark.full
@pytest.mark.pool(own=True)
@pytest.mark.needs("etcdctl")
def test_an_external_etcd(tmp_path):
    with sites.prepared(tmp_path, sites.ExternalStore, attended=False) as site:
        site.start()
        assert "external" in run(site.operator, "fault hold kill-store", 1)["message"]
        run(site.operator, "fault hold kill-node")
        run(site.operator, "fault hold pause-node --partition 1")
        run(site.operator, "fault release")


@pytest.mark.full
@pytest.mark.pool(own=True)
def test_three_machines(tmp_path):
    with LoopbackMachines(tmp_path) as machines:
        machines.create("--testing")
        machines.up(*ALL)
        machines.activate()
        first, second, third = map(machines.directory, ALL)
        for directory, line, message in (
            (machines.operator, "hold kill-partition", "one of the pool's machines"),
            (machines.operator, "release", "the machine that holds it"),
            (first, "hold kill-partition --partition 1", "on machine 1"),
            (second, "hold drain-partition", "on machine 0"),
            (second, "hold kill-controller", "on machine 0"),
            (first, "hold kill-two-partitions", "several machines"),
            (first, "hold kill-pool", "several machines"),
        ):
            assert message in run(directory, f"fault {line}", 1)["message"]
        run(first, "fault hold drain-partition --partition 2")
        run(first, "fault release")
        assert run(second, "fault hold isolate-partition")["partitions"] == [1]
        until(lambda: not machines.rows()[1]["fresh"], 60, "the end of the lease")
        assert advice(machines.operator) == [("mhsm fault release", 1)]
        run(third, "fault hold kill-node")
        run(third, "fault hold kill-issuer")
        assert run(third, "fault release", 5)["next"] == [
            "mhsm fault release --data-dir DIRECTORY_OF_MACHINE_1"
        ]
        run(second, "fault release")
