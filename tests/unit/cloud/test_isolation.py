"""The network of ``mhsm run --isolate``, with echo servers in place of the pool."""

from __future__ import annotations

import asyncio
import json
import socket
import subprocess
import sys

import dns.message
import dns.rcode
import pytest
from click.testing import CliRunner

from hsm_pool import limits
from hsm_pool.cli.pool.programs.run_command import run
from hsm_pool.cloud.isolation.destinations import Destinations
from hsm_pool.cloud.isolation.relay import Relay
from hsm_pool.cloud.routing import routes
from tests.support.kernel import needs_seccomp
from tests.support.unprivileged_machine import USER, unprivileged_machine

ROUTES = routes.Routes(
    7001,
    routes.FirstPool("contoso", 7002),
    3,
    allowed_hosts=("stored.test:7005",),
    hsms={"contoso": routes.HsmRoute("active", 7002)},
)


def destinations(*allowed):
    return Destinations(lambda: ROUTES, allowed)


def test_azure_hosts_go_to_the_pool_even_if_all_hosts_are_allowed():
    all_allowed = destinations("*")
    login, vault = map(all_allowed.resolve, ("login.microsoftonline.com", "kv.vault.azure.net"))
    assert all_allowed.targets(login, 443) == [("127.0.0.1", 7001)]
    assert all_allowed.targets(vault, 443) == [("127.0.0.1", 7002)]
    with pytest.raises(routes.Rejected, match="port 443 only"):
        all_allowed.targets(vault, 80)


def test_a_port_that_is_allowed_for_one_host_is_not_allowed_for_another():
    allowing = destinations("*.Example.test:443", "db.test:5432")
    web, database = allowing.resolve("a.example.test"), allowing.resolve("db.test")
    assert allowing.targets(database, 5432) == [("db.test", 5432)]
    for address, host in ((web, "a.example.test"), ("127.0.0.1", "localhost"), ("::1", "localhost")):
        with pytest.raises(routes.Rejected, match=f"--allow-host {host}:5432"):
            allowing.targets(address, 5432)


@pytest.mark.parametrize(
    ("pattern", "ports"),
    [("a.test", {80, 443}), ("a.test:*", {80, 443}), ("a.test:22", {22, 443}), ("a.test:99999", {443})],
)
def test_the_ports_of_a_pattern(pattern, ports):
    assert destinations(pattern).ports() == ports


def test_only_ordinary_addresses_are_assigned_to_the_namespace():
    allowing = destinations("192.0.2.7:80", "192.0.2.7", "169.254.169.254", "127.0.0.1:1", "10.*", "a.test")
    assert allowing.literal_addresses() == ["192.0.2.7"]


def test_the_number_of_names_is_limited(monkeypatch):
    monkeypatch.setattr(limits, "ISOLATION_NAMES_MAX", 1)
    limited = destinations()
    first = limited.resolve("a.vault.azure.net")
    with pytest.raises(routes.Rejected, match="at most 1 names"):
        limited.resolve("b.vault.azure.net")
    assert limited.resolve("a.vault.azure.net") == first


def test_dns_responses_and_reports():
    reports = []
    relay = Relay(destinations(), reports.append)

    def ask(name, kind):
        response = dns.message.from_wire(relay.dns_response(dns.message.make_query(name, kind).to_wire()))
        return response.rcode(), [str(record) for records in response.answer for record in records]

    assert ask("KV.Vault.azure.net", "A") == ask("kv.vault.azure.net", "A") == (0, ["127.77.0.1"])
    assert ask("kv.vault.azure.net", "AAAA") == (0, [])
    assert ask("kv.vault.localhost", "A") == (0, ["127.0.0.1"])
    for question in (("a.test", "A"), ("a.test", "AAAA"), ("1.in-addr.arpa", "PTR"), ("\\027c.test", "A")):
        assert ask(*question) == (dns.rcode.NXDOMAIN, [])
    assert [report.split()[5] for report in reports] == ["a.test:", "\\027c.test:"]
    for malformed in (b"", bytes(12), b"\xff" * 100):
        assert relay.dns_response(malformed) is None


def test_closing_the_relay_delivers_the_last_data_and_connections_are_limited(monkeypatch):
    monkeypatch.setattr(limits, "ISOLATION_DRAIN_SECONDS", 60)
    monkeypatch.setattr(limits, "GATEWAY_TUNNELS_MAX", 1)
    received, reports = [], []

    class ToLoopback(Destinations):
        def targets(self, _address, port):
            return [("127.0.0.1", port)]

    async def receive(reader, writer):
        received.append(await reader.read())
        writer.close()

    async def send_and_exit():
        async with await asyncio.start_server(receive, "127.0.0.1", 0) as outside:
            port = outside.sockets[0].getsockname()[1]
            relay = Relay(ToLoopback(lambda: ROUTES, ()), reports.append)
            for address in ("127.0.0.2", "127.0.0.3"):
                relay.serve(socket.create_server((address, port)))
                with socket.create_connection((address, port)) as client:
                    client.sendall(address.encode())
            await relay.close()
            assert received == [b"127.0.0.2"]

    asyncio.run(send_and_exit())
    assert reports == ["the isolated command cannot reach further hosts: 1 connections are open already"]


@pytest.mark.parametrize(
    ("pattern", "message"),
    [("localhost", "localhost:5432"), ("127.0.0.1:*", "port number"), ("169.254.169.254:80", "link-local")],
)
def test_a_pattern_that_cannot_take_effect_is_a_usage_error(pattern, message, tmp_path):
    ended = CliRunner().invoke(run, [f"--data-dir={tmp_path}", "--isolate", "--allow-host", pattern, "true"])
    assert (ended.exit_code, message in ended.output) == (2, True), ended.output


SYSTEMD_HOST = """
mount -t tmpfs none /run
mkdir /run/etc /run/nscd
touch /run/nscd/socket
echo 'nameserver 192.0.2.53' > /run/stub-resolv.conf
ln -s ../run/stub-resolv.conf /run/etc/resolv.conf
printf 'passwd: files\\nhosts: files resolve [!UNAVAIL=return]\\n' > /run/etc/nsswitch.conf
echo '127.0.0.1 localhost stored.test a.wild.test hidden.test' > /run/etc/hosts
ip address add 192.0.2.7/32 dev lo
mount --bind /run/etc /etc
"""
OUTSIDE = """
import socket, subprocess, sys, threading
from pathlib import Path
from hsm_pool.cloud.isolation import namespaces, network

def echo(listener):
    while True:
        with listener.accept()[0] as client, client.makefile("rb") as stream:
            client.sendall(b"%d " % listener.getsockname()[1] + stream.read())

listeners = [socket.create_server(("", port)) for port in range(7001, 7008)]
namespaces.acquire_privileges()
for listener in listeners:
    threading.Thread(target=echo, args=(listener,), daemon=True).start()
allowed = ("localhost:7003", "*.wild.test:7004", "192.0.2.7:7006", "localhost:7009")
with network.isolated(Path(sys.argv[1]), "http://127.0.0.1:7001", allowed, lambda line: print(line)):
    subprocess.run([sys.executable, "-c", *sys.argv[2:]], check=True)
"""
INSIDE = """
import errno, json, os, re, socket, sys
from pathlib import Path

def call(host, port):
    try:
        with socket.create_connection((host, int(port)), 60) as client, client.makefile("rb") as stream:
            client.sendall(b"hello")
            client.shutdown(socket.SHUT_WR)
            return stream.read().decode() or "closed"
    except socket.gaierror:
        return "unknown"
    except OSError as error:
        return {errno.ECONNREFUSED: "refused", errno.ENETUNREACH: "no route"}.get(error.errno, "closed")

seen = {target: call(*target.rsplit(":", 1)) for target in sys.argv[2:]}
socket.getaddrinfo("kv.vault.azure.net", 443, socket.AF_INET, flags=socket.AI_ADDRCONFIG)
Path(sys.argv[1]).write_text(json.dumps({
    "calls": seen,
    "ids": [os.getuid(), os.getgid()],
    "capabilities": re.findall(r"Cap(?:Prm|Eff|Amb):\\s*(\\w+)", Path("/proc/self/status").read_text()),
    "interfaces": [name for _, name in socket.if_nameindex()],
    "routes": re.findall(r"-- ([0-9.]+)\\n +/([0-9]+)", Path("/proc/net/fib_trie").read_text()),
    "nscd": os.listdir("/run/nscd"),
}))
"""
CALLS = {
    "contoso.managedhsm.azure.net:443": "7002 hello",
    "login.microsoftonline.com:443": "7001 hello",
    "other.managedhsm.azure.net:443": "closed",
    "127.0.0.1:7001": "7001 hello",
    "localhost:7003": "7003 hello",
    "127.0.0.1:7003": "7003 hello",
    **({"::1:7003": "7003 hello"} if socket.has_dualstack_ipv6() else {}),
    "a.wild.test:7004": "7004 hello",
    "stored.test:7005": "7005 hello",
    "192.0.2.7:7006": "7006 hello",
    "localhost:7004": "closed",
    "localhost:7007": "refused",
    "localhost:7009": "closed",
    "hidden.test:7004": "unknown",
    "hidden.test:443": "unknown",
    "192.0.2.8:7006": "no route",
}


@pytest.fixture(scope="module")
def observed(tmp_path_factory):
    """What a program sees on a machine whose resolver is configured as by systemd, and what is reported."""
    directory = tmp_path_factory.mktemp("isolated")
    (directory / routes.DIRECTORY).mkdir()
    routes.write(directory / routes.FILE, ROUTES)
    with unprivileged_machine(SYSTEMD_HOST) as machine:
        command = [*machine, sys.executable, "-c", OUTSIDE, directory, INSIDE, directory / "seen", *CALLS]
        ended = subprocess.run(command, capture_output=True, text=True, timeout=120, check=False)
    assert (ended.returncode, ended.stderr) == (0, "")
    return json.loads((directory / "seen").read_text()) | {"reports": ended.stdout.splitlines()}


@pytest.mark.needs("test")
def test_only_the_pool_and_the_allowed_hosts_are_reachable(observed):
    assert observed["calls"] == CALLS
    assert observed["nscd"] == []


@pytest.mark.needs("test")
def test_each_unreachable_host_is_reported_once(observed):
    assert [line.removeprefix("the isolated command cannot reach ") for line in observed["reports"]] == [
        "other.managedhsm.azure.net:443: there is no Managed HSM named other; the pool's name is contoso",
        "localhost:7004: the port is not allowed; to allow it, add --allow-host localhost:7004",
        "localhost:7009: the host does not accept connections",
        "hidden.test: the host is not simulated; to allow it, add --allow-host hidden.test",
    ]


@pytest.mark.needs("test")
def test_no_route_leads_to_the_metadata_address(observed):
    assert observed["interfaces"] == ["lo"]
    beyond_loopback = {(address, bits) for address, bits in observed["routes"] if address[:4] != "127."}
    assert beyond_loopback == {("192.0.2.7", "32")}


@pytest.mark.needs("test")
def test_the_program_keeps_its_user_and_gets_no_capabilities(observed):
    assert observed["ids"] == [USER, USER]
    assert [int(mask, 16) for mask in observed["capabilities"]] == [0, 0, 0]


ACQUIRE = """
from hsm_pool.cloud.isolation import namespaces
try:
    namespaces.acquire_privileges()
except namespaces.IsolationFailed as error:
    print(error, error.advice, sep="|")
"""
SECCOMP = """
import errno, pyseccomp
rules = pyseccomp.SyscallFilter(pyseccomp.ALLOW)
rules.add_rule(pyseccomp.ERRNO(errno.EPERM), "unshare")
rules.load()
"""


@pytest.mark.parametrize(
    ("setup", "before", "expected"),
    [
        (
            "echo 0 > /proc/sys/user/max_user_namespaces",
            "",
            "user.max_user_namespaces is 0|sudo sysctl -w user.max_user_namespaces=10000",
        ),
        pytest.param(
            "true",
            SECCOMP,
            "; this process has a seccomp filter, as in a container|",
            marks=needs_seccomp,
        ),
    ],
    ids=["sysctl", "seccomp"],
)
@pytest.mark.needs("test")
def test_the_cause_of_forbidden_user_namespaces_is_named(setup, before, expected):
    with unprivileged_machine(setup) as machine:
        printed = subprocess.check_output([*machine, sys.executable, "-c", before + ACQUIRE], text=True)
    assert printed.startswith("cannot create a user namespace: ")
    assert expected in printed


@pytest.mark.needs("test")
def test_root_without_privileges_gets_no_capabilities():
    as_root = ("unshare", "--map-root-user", "setpriv", "--bounding-set=-sys_admin")
    program = ACQUIRE + "import os; os.execvp('grep', ['grep', 'CapPrm', '/proc/self/status'])"
    with unprivileged_machine() as machine:
        printed = subprocess.check_output([*machine, *as_root, sys.executable, "-c", program], text=True)
    assert printed.split() == ["CapPrm:", "0" * 16]
