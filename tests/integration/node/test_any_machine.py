"""The recipes of machines.md, on three simulated hosts with DNS names: no client depends on one machine."""

from __future__ import annotations

import json
import os
import re
import select
import shlex
import subprocess
import sys
import time
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, contextmanager
from pathlib import Path

import pytest

from hsm_pool.cli.common.exit_codes import UNREACHABLE
from hsm_pool.tools.chaos.hosts import BRIDGE, Hosts, NoHosts
from tests.support.loopback_machines import ALL, copy
from tests.support.running_pool import ROOT, until
from tests.upgrade.stored_pool import ACTIVATION

pytest.importorskip("azure.keyvault.keys", reason="Azure's SDK is not installed (scripts/setup azure)")
pytestmark = [pytest.mark.pool, pytest.mark.slow, pytest.mark.full, pytest.mark.needs("azure")]

TOKEN_SECONDS = 10
CALL_SECONDS = 90
"""Far below the 300 s after which Azure's SDK gives up on a silent connection."""
HAPROXY = ROOT / ".programs/haproxy/haproxy"
MANUAL = (ROOT / "docs/guides/operating/machines.md").read_text()
SHORTEN_TOKENS = f"""
import pathlib
from hsm_pool.client import connection, tokens
tokens.set_token_lifetime(connection.load_connection(pathlib.Path("hsm/operator")), {TOKEN_SECONDS})
"""
SIGN_IN = """
import pathlib, sys
from azure.identity import ClientSecretCredential
from hsm_pool.client.connection import load_connection
pool, host = sys.argv[1:]
rest = load_connection(pathlib.Path(pool, "operator")).rest
credential = ClientSecretCredential(
    rest.tenant_id, rest.client_id, rest.client_secret,
    authority=f"https://{host}:7308", connection_verify=rest.ca_file,
)
pathlib.Path(f"{pool}.token").write_text(credential.get_token("https://managedhsm.azure.net/.default").token)
"""
IS_ACCEPTED = """
import socket, ssl, sys
port, identity, ca_file = sys.argv[1:]
context = ssl.create_default_context(cafile=ca_file)
context.maximum_version = ssl.TLSVersion.TLSv1_2  # its handshake includes the server's verdict
context.set_alpn_protocols(["h2", "http/1.1"])
context.load_cert_chain(identity + ".crt", identity + ".key")
plain = socket.create_connection(("h1.example", int(port)), 30)
try:
    context.wrap_socket(plain, server_hostname="h1.example")
except (ssl.SSLError, ConnectionResetError):
    sys.exit(9)
"""


def documented(heading):
    """Return the commands in a section of the manual."""
    section = MANUAL.split(f"\n## {heading}\n")[1].split("\n## ")[0]
    return re.findall(r"^ *(mhsm[ -].*)", section.replace("\\\n", ""), re.MULTILINE)


class Site:
    """The pool in ``home/hsm``. Each host has its own /etc/hosts, and clients run beside the hosts."""

    def __init__(self, hosts, home):
        self.hosts = hosts
        self.home = home
        self.records = "127.0.0.1 localhost\n" + "".join(f"{hosts.addresses[i]} h{i}.example\n" for i in ALL)
        for host in (BRIDGE, *ALL):
            self._mount_hosts_file(host)

    def _mount_hosts_file(self, host):
        (self.home / f"hosts{host}").write_text(self.records)
        self.run(f"mount --bind hosts{host} /etc/hosts", host)

    def resolve_name_to(self, *addresses):
        records = "".join(f"{address} hsm.example\n" for address in addresses)
        (self.home / f"hosts{BRIDGE}").write_text(self.records + records)

    def command(self, line, host=BRIDGE):
        variables = [
            f"PATH={Path(sys.executable).parent}:{os.environ['PATH']}:{HAPROXY.parent}",
            "MHSM_DATA_DIR=hsm/operator",
            "RESOLV_MULTI=on",
            "GRPC_DNS_RESOLVER=native",  # c-ares merges the names that share an address in a hosts file
            "no_proxy=.example",
        ]
        return self.hosts.command(host, ["env", f"--chdir={self.home}", *variables, *shlex.split(line)])

    def run(self, line, host=BRIDGE, codes=(0,)):
        command = self.command(line, host)
        done = subprocess.run(command, input="", capture_output=True, text=True, timeout=300, check=False)
        assert codes is None or done.returncode in codes, f"{line}: {done.stdout}{done.stderr}"
        assert "Invalid toplevel subdomain" not in done.stderr
        return done

    def retry(self, line, host=BRIDGE):
        until(lambda: self.run(line, host, None).returncode == 0, 90, lambda: str(self.run(line, host, None)))

    def fabric(self, words):
        self.retry(f"mhsm-fabric {words} --data-dir hsm/machine-0", 0)

    def power_on(self, host):
        self.hosts.power_on(host)
        self._mount_hosts_file(host)

    def up(self, host):
        self.run(f"mhsm up --data-dir hsm/machine-{host}", host)

    def create(self):
        self.run(documented("Create the pool")[0])
        with ThreadPoolExecutor() as executor:
            list(executor.map(self.up, ALL))
        self.await_state("PROVISIONED")

    def await_state(self, state="SERVING", indexes=ALL):
        def reached():
            rows = json.loads(self.run("mhsm status --json", codes=None).stdout)["partitions"]
            return all((rows[i]["state"], rows[i]["fresh"]) == (state, state == "SERVING") for i in indexes)

        until(reached, 90, lambda: str(self.run("mhsm status", codes=None)))

    @contextmanager
    def off(self, host):
        self.hosts.power_off(host)
        self.run(f"ip link delete host{host}", codes=None)  # it can outlive the host, and answer ARP
        # Without this permanent entry, ARP reports the host as unreachable, as on a real network.
        self.run(f"ip neighbour delete {self.hosts.addresses[host]} dev bridge")
        try:
            yield
        finally:
            self.power_on(host)
            self.up(host)

    @contextmanager
    def drained(self, host):
        self.fabric(f"drain {host}")
        try:
            yield
        finally:
            self.fabric(f"resume {host}")

    @contextmanager
    def isolated(self, host, others=ALL):
        for other in set(others) - {host}:
            self.hosts.cut(host, other)
            self.hosts.cut(other, host)
        try:
            yield
        finally:
            self.hosts.heal()

    @contextmanager
    def program(self):
        """Start ``signing_clients``, and yield a function that signs once with each client."""
        variables = json.loads(self.run("mhsm env --json").stdout)
        script = shlex.quote(str(ROOT / "tests/support/signing_clients.py"))
        process = subprocess.Popen(
            self.command(f"python -P {script} hsm/operator"),
            env=os.environ | variables,
            stdin=subprocess.PIPE,
            stdout=subprocess.PIPE,
            text=True,
        )

        def sign():
            print(file=process.stdin, flush=True)
            assert select.select([process.stdout], [], [], CALL_SECONDS)[0], "a call hangs"
            return json.loads(process.stdout.readline())

        with process:
            yield sign


@pytest.fixture(scope="module")
def running_site(tmp_path_factory):
    with ExitStack() as stack:
        try:
            hosts = stack.enter_context(Hosts())
        except NoHosts as missing:
            pytest.skip(str(missing))
        site = Site(hosts, tmp_path_factory.mktemp("site"))
        site.create()
        for line in ("mhsm officers create --output-dir officers", *ACTIVATION):
            site.run(line)
        site.await_state()
        site.run("mhsm key create signer --type EC --curve P-256")
        yield site


@pytest.fixture
def site(running_site):
    running_site.await_state()
    return running_site


def oldest_token(results):
    assert not [error for error in results.values() if isinstance(error, str)], results
    return min(results.values())


def assert_programs_outlast(site, fault, has_settled):
    """Every call must succeed once the fault is detected, until each client has a token from much later."""
    site.run(f"python -c {shlex.quote(SHORTEN_TOKENS)}")
    with site.program() as running:
        oldest_token(running())
        with fault:
            began = time.time()
            first = running()  # it may fail with the machine, but must not hang
            print(f"the first calls took {time.time() - began:.1f} s: {first}")
            has_settled()
            until(lambda: oldest_token(running()) > began + TOKEN_SECONDS, 120, "renewed tokens")
            with site.program() as new:
                assert oldest_token(new()) > began + TOKEN_SECONDS


@pytest.mark.parametrize(
    ("fault", "machine"), [("off", 0), ("off", 1), ("off", 2), ("drained", 0), ("isolated", 0)]
)
def test_programs_sign_in_and_sign_without_the_first_address_of_the_name(site, fault, machine):
    addresses = site.hosts.addresses
    site.resolve_name_to(*addresses[machine:], *addresses[:machine])
    assert site.run("getent ahosts hsm.example").stdout.split()[0] == addresses[machine]
    others = set(ALL) - {machine}
    assert_programs_outlast(site, getattr(site, fault)(machine), lambda: site.await_state(indexes=others))


@pytest.mark.needs("haproxy")
@pytest.mark.parametrize("machine", ALL)
def test_the_load_balancer_avoids_a_machine_that_drops_packets(site, machine):
    if not HAPROXY.exists():
        pytest.skip("HAProxy is not installed (scripts/setup haproxy)")
    configuration = re.search(r"```haproxy\n(.*?)```", MANUAL, re.DOTALL)[1]
    (site.home / "haproxy.cfg").write_text(configuration.replace("/etc/haproxy", "hsm/operator/pki"))
    site.resolve_name_to("127.0.0.1")
    log = site.home / "haproxy.log"

    def await_detection():
        site.await_state(indexes=set(ALL) - {machine})
        lines = [f"{name}/h{machine} is DOWN" for name in ("partitions", "issuers")]
        until(lambda: all(line in log.read_text() for line in lines), 30, log.read_text)

    until_input_ends = "sh -c 'haproxy -db -f haproxy.cfg 2>haproxy.log & read line; kill $!; wait'"
    with subprocess.Popen(site.command(until_input_ends), stdin=subprocess.PIPE):
        until(lambda: ":7308" in site.run("ss -ltn").stdout, 30, log.read_text)
        assert_programs_outlast(site, site.isolated(machine, (BRIDGE, *ALL)), await_detection)


def test_a_copy_of_the_fabric_directory_resumes_a_partition(site):
    (site.home / "standby").mkdir()
    copy(site.home / "hsm/machine-0/fabric", site.home / "standby/fabric")
    site.fabric("drain 1")
    with site.off(0):
        resume, status = documented("Without the first machine")
        site.retry(resume)
        site.await_state(indexes=(1, 2))
        assert site.run(status, codes=None).stdout.count("SERVING") == 2
    with site.drained(2):  # the original still works after the copy's commands
        site.await_state("DRAINED", [2])


def test_g2_an_isolated_issuer_does_not_serve_a_locked_out_administrator(site):
    assign = "mhsm role assignment create --role Administrator --assignee"
    site.run("mhsm client create deputy")
    site.run(f"{assign} client/deputy")
    listed = site.run("mhsm role assignment list --assignee client/administrator --json")
    (assignment,) = json.loads(listed.stdout)["role_assignments"]
    with site.isolated(0):
        site.await_state(indexes=(1, 2))
        site.run(f"mhsm role assignment delete {assignment['name']}")
        try:
            assert "HTTP 403" in site.run("mhsm token --as development --output denied", codes=(1,)).stderr
        finally:
            site.run(f"{assign} client/administrator --as deputy")
        site.run("mhsm token --as development --output granted")


def test_g3_a_stolen_machine_can_neither_join_nor_read_the_new_pool(site):
    """The new pool takes the place of the old one, at the same addresses, and serves the other tests."""
    backup, *recovery = documented("A stolen machine or new addresses")
    signature = "signer --algorithm ES256 --file hosts0"
    site.run(f"mhsm crypto sign {signature} --output signature")
    site.hosts.power_off(0)
    site.await_state(indexes=(1, 2))
    site.run(backup)
    for host in (1, 2):
        site.run(f"mhsm down --data-dir hsm/machine-{host}", host)
    (site.home / "hsm").rename(site.home / "old")
    site.power_on(0)
    site.create()
    for line in recovery:
        if "restore" in line:
            site.await_state()
        site.run(line)
    site.run(f"mhsm crypto verify {signature} --signature signature")

    site.run("mhsm down --data-dir hsm/machine-0", 0)
    try:
        site.run("mhsm up --start-timeout 20 --data-dir old/machine-0", 0, (0, UNREACHABLE))
        site.await_state(indexes=(1, 2))
        site.run("mhsm key create later --type EC --curve P-256")
        planes = {7300: "client", 7301: "peer", 7303: "agent", 7304: "store-client", 7305: "store-peer"}
        identities = {port: f"nodes/0/pki/{name}" for port, name in planes.items()}
        for port, name in (identities | {7302: "fabric/controller"}).items():
            for pool, code in (("hsm", 0), ("old", 9)):
                files = f"{pool}/machine-0/{name} hsm/machine-0/{name}-trusted.crt"
                site.run(f"python -c {shlex.quote(IS_ACCEPTED)} {port} {files}", 0, (code,))
        site.run(f"python -c {shlex.quote(SIGN_IN)} old h0.example")
        denied = site.run("mhsm key list --token-file old.token --json", codes=(1,))
        assert "UNAUTHENTICATED" in denied.stdout + denied.stderr
        site.run(f"python -c {shlex.quote(SIGN_IN)} hsm h1.example")
        assert "later" in site.run("mhsm key list --token-file hsm.token").stdout
        status = site.run("mhsm status --json --data-dir old/machine-0", 0, None)
        assert json.loads(status.stdout)["partitions"][0]["state"] == "STARTING"
    finally:
        site.run("mhsm down --data-dir old/machine-0", 0)
        site.up(0)
