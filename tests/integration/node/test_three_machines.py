"""A pool on three machines, each a host with a network of its own (G1, G2)."""

from __future__ import annotations

import json
import shutil
import subprocess
import sys
from collections.abc import Iterator
from dataclasses import dataclass
from pathlib import Path

import pytest

from hsm_pool.cli.common.exit_codes import UNREACHABLE
from hsm_pool.tools.chaos.hosts import BRIDGE, Hosts, NoHosts
from tests.support.fabric_access import retry_until_others_serve
from tests.support.retries import report_retry
from tests.support.running_pool import until

pytestmark = [pytest.mark.pool, pytest.mark.slow]

WRITER = """
import select, sys
from hsm_pool.client.pool import Pool
from hsm_pool.errors import MHSMError

# Makes keys until its input ends, and says which ones were acknowledged.
with Pool.connect(sys.argv[1]) as pool:
    number = 0
    while not select.select([sys.stdin], [], [], 0)[0]:
        name = f"{sys.argv[2]}-{number}"
        number += 1
        try:
            pool.create_key(name, key_type="EC", curve="P-256")
        except MHSMError as error:
            print(type(error).__name__, file=sys.stderr, flush=True)
        else:
            print(name, flush=True)
"""
ON_EACH = """
import hashlib, json, pathlib, sys
from hsm_pool.client.connection import load_running
from tests.support.running_pool import RetryingPool

# Signs with a key at each partition, and verifies at the next one.
digest = hashlib.sha256(b"text").digest()
connection = load_running(pathlib.Path(sys.argv[1]))
pools = [RetryingPool(connection, partition=index) for index in range(3)]
signatures = [pool.sign(f"keys/{sys.argv[2]}", "ES256", digest) for pool in pools]
for index, signature in enumerate(signatures):
    pools[(index + 1) % 3].verify(f"keys/{sys.argv[2]}", "ES256", digest, signature)
print(json.dumps([sorted(key.name.split("/")[1] for key in pool.list_keys()) for pool in pools]))
"""


@dataclass
class Machines:
    """A running pool on three hosts."""

    hosts: Hosts
    directory: Path

    @property
    def operator(self) -> str:
        return str(self.directory / "operator")

    def ended(self, host: int, *command: str) -> subprocess.CompletedProcess[str]:
        return subprocess.run(
            self.hosts.command(host, [sys.executable, *command]),
            capture_output=True,
            text=True,
            timeout=200,
            check=False,
        )

    def run(self, host: int, *command: str, code: int = 0) -> str:
        for _ in range(2):
            done = self.ended(host, *command)
            if done.returncode == code or done.returncode != UNREACHABLE:
                break
            report_retry("a command that reached no pool")
        assert done.returncode == code, f"{command}: {done.returncode}\n{done.stdout}{done.stderr}"
        return done.stdout

    def mhsm(self, host: int, *arguments: str, code: int = 0) -> str:
        return self.run(host, "-m", "hsm_pool.cli", *arguments, code=code)

    def use(self, *arguments: str) -> str:
        """Run mhsm with the operator's directory, beside the hosts."""
        return self.mhsm(BRIDGE, *arguments, "--data-dir", self.operator)

    def up(self, host: int) -> dict[str, object]:
        """Start the node of a machine."""
        directory = str(self.directory / f"machine-{host}")
        response: dict[str, object] = json.loads(self.mhsm(host, "up", "--data-dir", directory, "--json"))
        return response

    def up_to(self, host: int, state: str) -> None:
        """Start a machine's node; retry, since ``up`` returns early if it mistakes slow machines for down."""
        until(lambda: self.up(host)["states"] == [state], 60, f"machine {host} is {state}")

    def states(self) -> list[str]:
        """Return the state of each partition, as a client of the pool sees it."""
        done = self.ended(BRIDGE, "-m", "hsm_pool.cli", "status", "--json", "--data-dir", self.operator)
        # Without a lease a partition serves nobody.
        return [row["state"] if row["fresh"] else "" for row in json.loads(done.stdout)["partitions"]]

    def await_all(self) -> None:
        until(lambda: self.states() == ["SERVING"] * 3, 90, lambda: f"all serve, now {self.states()}")


@pytest.fixture(scope="module")
def machines(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Machines]:
    directory = tmp_path_factory.mktemp("machines")
    try:
        hosts = Hosts().__enter__()
    except NoHosts as missing:
        pytest.skip(str(missing))
    try:
        machines = Machines(hosts, directory / "pool")
        addresses = [word for address in hosts.addresses for word in ("--address", address)]
        machines.mhsm(
            BRIDGE, "machines", "create", *addresses, "--output-dir", str(machines.directory), "--attended"
        )
        assert machines.up(0)["awaited_machines"] == list(hosts.addresses[1:]), "alone it has no majority"
        for host in (1, 2):
            machines.up_to(host, "PROVISIONED")
        officers, domain, attempt = (
            directory / "officers",
            directory / "domain.json",
            directory / "attempt.json",
        )
        machines.mhsm(BRIDGE, "officers", "make", "--output-dir", str(officers))
        chosen = [word for n in (1, 2, 3) for word in ("--officer", str(officers / f"officer-{n}.crt"))]
        files = ["--output", str(domain), "--attempt-output", str(attempt)]
        machines.use("security-domain", "download", "--required", "2", *files, *chosen)
        files = ["--attempt", str(attempt), "--security-domain", str(domain)]
        for n in (1, 2, 3):
            key = str(officers / f"officer-{n}.key")
            machines.use("security-domain", "submit-share", "--yes", *files, "--officer-key", key)
        machines.await_all()
        yield machines
    finally:
        hosts.__exit__(None, None, None)


def test_g2_a_key_created_on_one_machine_works_on_the_others(machines: Machines) -> None:
    machines.use("key", "create", "signer", "--type", "EC", "--curve", "P-256")
    machines.run(BRIDGE, "-c", ON_EACH, machines.operator, "signer")


@pytest.mark.full
def test_g1_no_acknowledged_key_is_lost_while_a_machine_is_cut_off_in_one_direction(
    machines: Machines,
) -> None:
    """The first machine's packets do not reach the others, while it still receives theirs."""
    writer = subprocess.Popen(
        machines.hosts.command(BRIDGE, [sys.executable, "-c", WRITER, machines.operator, "cut"]),
        stdin=subprocess.PIPE,
        stdout=subprocess.PIPE,
        text=True,
    )
    assert writer.stdin
    assert writer.stdout
    acknowledged = [writer.stdout.readline().strip()]
    for other in (1, 2):
        machines.hosts.cut(0, other)
    until(lambda: machines.states()[0] != "SERVING", 60, "the first partition has no lease")
    acknowledged += [writer.stdout.readline().strip() for _ in range(5)]
    machines.hosts.heal()
    machines.await_all()
    writer.stdin.close()
    acknowledged += writer.stdout.read().split()
    assert writer.wait(60) == 0
    machines.use("key", "create", "after", "--type", "EC", "--curve", "P-256")
    for names in json.loads(machines.run(BRIDGE, "-c", ON_EACH, machines.operator, "after")):
        assert set(acknowledged) <= set(names)


@pytest.mark.full
def test_g1_a_machine_that_lost_its_disk_is_replaced_from_the_first_one(machines: Machines) -> None:
    """The machine keeps only what was copied to it at pool creation: its node's identity."""
    machines.use("key", "create", "kept", "--type", "EC", "--curve", "P-256")
    machines.hosts.power_off(2)
    directory = machines.directory / "machine-2"
    for lost in ("partition", "store", "audit", "logs", "admission.json", "store-member.json"):
        path = directory / "nodes/2" / lost
        if path.is_dir():
            shutil.rmtree(path)
        else:
            path.unlink(missing_ok=True)
    machines.hosts.power_on(2)

    def up_reports_the_loss() -> bool:
        """``up`` reports the first event: the etcd member fails, or the partition is quarantined."""
        done = machines.ended(2, "-m", "hsm_pool.cli", "up", "--json", "--data-dir", str(directory))
        return done.returncode == UNREACHABLE or json.loads(done.stdout)["states"] == ["QUARANTINED"]

    # The command exits with 0 too early if it mistakes slow machines for unreachable ones.
    until(up_reports_the_loss, 60, "it stays out without its disk")
    first = str(machines.directory / "machine-0")
    replace = ("-m", "fabric_controller", "replace", "2", "--yes", "--data-dir", first)
    retry_until_others_serve(lambda: machines.ended(0, *replace))
    machines.await_all()
    for names in json.loads(machines.run(BRIDGE, "-c", ON_EACH, machines.operator, "kept")):
        assert "kept" in names


@pytest.mark.full
def test_a_machine_is_restarted_alone(machines: Machines) -> None:
    """In an attended pool, a machine that lost its keys in a power cut gets them from the others."""
    machines.use("key", "create", "before", "--type", "EC", "--curve", "P-256")
    machines.hosts.power_off(1)
    until(lambda: machines.states() == ["SERVING", "", "SERVING"], 60, "the other two serve")
    machines.use("key", "create", "meanwhile", "--type", "EC", "--curve", "P-256")
    machines.hosts.power_on(1)
    machines.up_to(1, "SERVING")
    machines.await_all()
    for names in json.loads(machines.run(BRIDGE, "-c", ON_EACH, machines.operator, "meanwhile")):
        assert {"before", "meanwhile"} <= set(names)
