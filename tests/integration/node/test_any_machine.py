"""The recipes of machines.md, on three simulated hosts with DNS names: no client depends on one machine."""

from __future__ import annotations

import json
import re
import shlex
import subprocess
import time

import pytest

from hsm_pool.cli.common.exit_codes import UNREACHABLE
from hsm_pool.tools.chaos.hosts import BRIDGE
from tests.support.loopback_machines import copy
from tests.support.named_machines import HAPROXY, MANUAL, Site, documented
from tests.support.operated_machines import ALL, hosts_or_skip
from tests.support.running_pool import until

pytest.importorskip("azure.keyvault.keys", reason="Azure's SDK is not installed (scripts/setup azure)")
pytestmark = [pytest.mark.pool, pytest.mark.slow, pytest.mark.full, pytest.mark.needs("azure")]

TOKEN_SECONDS = 10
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


@pytest.fixture(scope="module")
def running_site(tmp_path_factory):
    with hosts_or_skip() as hosts:
        site = Site(tmp_path_factory.mktemp("site"), hosts)
        site.create()
        site.run("mhsm officers create --output-dir officers")
        site.activate()
        site.run("mhsm key create signer --type EC --curve P-256")
        yield site


@pytest.fixture
def site(running_site):
    running_site.await_states("SERVING")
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


@pytest.mark.sampled
@pytest.mark.parametrize(
    ("fault", "machine"), [("off", 0), ("off", 1), ("off", 2), ("drained", 0), ("isolated", 0)]
)
def test_programs_sign_in_and_sign_without_the_first_address_of_the_name(site, fault, machine):
    addresses = site.hosts.addresses
    site.resolve_name_to(*addresses[machine:], *addresses[:machine])
    assert site.run("getent ahosts hsm.example").stdout.split()[0] == addresses[machine]
    others = set(ALL) - {machine}
    assert_programs_outlast(site, getattr(site, fault)(machine), lambda: site.await_states("SERVING", others))


@pytest.mark.needs("haproxy")
@pytest.mark.sampled
@pytest.mark.parametrize("machine", ALL)
def test_the_load_balancer_avoids_a_machine_that_drops_packets(site, machine):
    if not HAPROXY.exists():
        pytest.skip("HAProxy is not installed (scripts/setup haproxy)")
    configuration = re.search(r"```haproxy\n(.*?)```", MANUAL, re.DOTALL)[1]
    (site.home / "haproxy.cfg").write_text(configuration.replace("/etc/haproxy", "hsm/operator/pki"))
    site.resolve_name_to("127.0.0.1")
    log = site.home / "haproxy.log"

    def await_detection():
        site.await_states("SERVING", set(ALL) - {machine})
        lines = [f"{name}/h{machine} is DOWN" for name in ("partitions", "issuers")]
        until(lambda: all(line in log.read_text() for line in lines), 30, log.read_text)

    until_input_ends = (
        f"{shlex.quote(str(HAPROXY))} -db -f haproxy.cfg 2>haproxy.log & read line; kill $!; wait"
    )
    with subprocess.Popen(site.command(["sh", "-c", until_input_ends]), stdin=subprocess.PIPE):
        until(lambda: ":7308" in site.run("ss -ltn").stdout, 30, log.read_text)
        assert_programs_outlast(site, site.isolated(machine, (BRIDGE, *ALL)), await_detection)


def test_the_status_reports_a_name_that_does_not_resolve(site):
    site.resolve_name_to()
    assert "cannot use hsm.example:7307: the name lookup fails" in site.run("mhsm status").stdout
    site.resolve_name_to(*site.hosts.addresses)
    until(lambda: "cannot use" not in site.run("mhsm status").stdout, 60, "a status without the problem")


def test_a_copy_of_the_fabric_directory_resumes_a_partition(site):
    (site.home / "standby").mkdir()
    copy(site.home / "hsm/machine-0/fabric", site.home / "standby/fabric")
    site.retry_fabric("mhsm-fabric drain 1")
    with site.off(0):
        resume, status = documented("Without the first machine")
        site.retry(resume)
        site.await_states("SERVING", (1, 2))
        assert site.run(status, codes=None).stdout.count("SERVING") == 2
    with site.drained(2):  # the original still works after the copy's commands
        site.await_states("DRAINED", [2])


def test_g2_an_isolated_issuer_does_not_serve_a_locked_out_administrator(site):
    assign = "mhsm role assignment create --role Administrator --assignee"
    site.run("mhsm client create deputy")
    site.run(f"{assign} client/deputy")
    listed = site.run("mhsm role assignment list --assignee client/administrator --json")
    (assignment,) = json.loads(listed.stdout)["role_assignments"]
    with site.isolated(0):
        site.await_states("SERVING", (1, 2))
        site.run(f"mhsm role assignment delete {assignment['name']}")
        try:
            assert "HTTP 403" in site.run("mhsm token --as development --output denied", codes=(1,)).stderr
        finally:
            site.run(f"{assign} client/administrator --as deputy")
        site.run("mhsm token --as development --output granted")


def test_g3_a_stolen_machine_can_neither_join_nor_read_the_new_pool(site):
    """The new pool takes the place of the old one, at the same addresses, and serves the other tests."""
    backup, *recovery = documented("A stolen machine")
    signature = "signer --algorithm ES256 --file hosts0"
    site.run(f"mhsm crypto sign {signature} --output signature")
    site.hosts.power_off(0)
    site.await_states("SERVING", (1, 2))
    site.run(backup)
    for host in (1, 2):
        site.run(f"mhsm down --data-dir hsm/machine-{host}", host)
    (site.home / "hsm").rename(site.home / "old")
    site.power_on(0)
    site.create()
    for line in recovery:
        if "restore" in line:
            site.await_states("SERVING")
        site.run(line)
    site.run(f"mhsm crypto verify {signature} --signature signature")

    site.run("mhsm down --data-dir hsm/machine-0", 0)
    try:
        site.run("mhsm up --start-timeout 20 --data-dir old/machine-0", 0, (0, UNREACHABLE))
        site.await_states("SERVING", (1, 2))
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
