"""Simulated hosts: each link direction can fail in several ways, and nothing outlives the harness."""

from __future__ import annotations

import os
import signal
import subprocess
import sys
from collections.abc import Iterator
from pathlib import Path

import pytest

from hsm_pool.cli.common.exit_codes import NO_VERDICT
from hsm_pool.tools.chaos import hosts as module
from hsm_pool.tools.chaos import machine_set, on_hosts
from hsm_pool.tools.chaos.faults.effects import signal_took_effect
from hsm_pool.tools.chaos.hosts import BRIDGE, Hosts, NoHosts
from tests.support.running_pool import ROOT, until

pytestmark = pytest.mark.slow

LISTENER = """
import socket, sys
with socket.socket(socket.AF_INET, socket.SOCK_DGRAM) as listener:
    listener.bind(("", 5000))
    print("listens", flush=True)
    while (text := listener.recv(9).decode()) != "end": print(text, flush=True)
"""
SENDER = """
import socket, sys
with socket.socket(socket.AF_INET, socket.SOCK_DGRAM) as sender:
    sender.sendto(sys.argv[2].encode(), (sys.argv[1], 5000))
"""
ECHO = """
import socket
with socket.create_server(("", 5000)) as listener:
    print("listens", flush=True)
    caller, _ = listener.accept()
    while data := caller.recv(65536): caller.sendall(data)
"""
CALLER = """
import socket, sys, time
sent = bytes(range(251)) * int(sys.argv[2])
with socket.create_connection((sys.argv[1], 5000)) as server:
    began = time.monotonic()
    server.sendall(sent[:1])
    assert server.recv(1) == sent[:1]
    print(time.monotonic() - began)
    server.sendall(sent)
    echo = b""
    while len(echo) < len(sent): echo += server.recv(65536)
    print("same" if echo == sent else "exchanged" if sorted(echo) == sorted(sent) else "other")
"""
HARNESS = """
import subprocess
from hsm_pool.tools.chaos.hosts import Hosts
with Hosts() as hosts:
    left = subprocess.Popen(hosts.command(1, ["sleep", "1000"]))
    hosts.stall(0, 1)
    print(*(place.process_id for place in hosts._namespaces.values()), flush=True)
    left.wait()
"""
ORDINARY_USER = 65534
AS_ORDINARY_USER = """
import os, sys
from pathlib import Path
from hsm_pool.node.process_control.bind_mounts import expose_paths
# This checkout and its Python may lie where other users do not get.
expose_paths(map(Path, (sys.prefix, sys.base_prefix, sys.executable, sys.argv[2])))
os.setgroups([])
os.setgid(int(sys.argv[1]))
os.setuid(int(sys.argv[1]))
os.execvp(sys.argv[3], sys.argv[3:])
"""
MAKER = """
import os, subprocess, sys
from hsm_pool.tools.chaos.hosts import Hosts, as_root
if "again" not in sys.argv:
    os.execvp("unshare", [*as_root(), sys.executable, *sys.orig_argv[1:], "again"])
with Hosts() as hosts:
    hosts.delay(0, 1, 0.01)
    subprocess.run(hosts.command(0, ["ip", "-brief", "address", "show", "eth0"]), check=True)
"""
WITHOUT_NAMESPACES = (
    'echo 0 > /proc/sys/user/max_user_namespaces; exec setpriv --inh-caps=-all --ambient-caps=-all "$@"'
)
"""Run as root of a user namespace: starts an unprivileged program that can create no further one."""


@pytest.fixture(scope="module")
def hosts() -> Iterator[Hosts]:
    hosts = Hosts()
    try:
        hosts.__enter__()
    except NoHosts as missing:
        pytest.skip(str(missing))
    yield hosts
    hosts.__exit__(None, None, None)


def arrives(hosts: Hosts, sender: int, receiver: int) -> bool:
    """Return whether the sender's data reaches the receiver; a third host stops the listener."""
    address = hosts.addresses[receiver]
    listener = subprocess.Popen(
        hosts.command(receiver, [sys.executable, "-c", LISTENER]), stdout=subprocess.PIPE, text=True
    )
    assert listener.stdout
    listener.stdout.readline()
    for host, text in ((sender, "x"), (receiver, "end")):
        subprocess.run(hosts.command(host, [sys.executable, "-c", SENDER, address, text]), check=True)
    return "x" in listener.communicate(timeout=60)[0]


def test_one_direction_is_cut_and_heals(hosts: Hosts) -> None:
    assert arrives(hosts, 0, 1)
    hosts.cut(0, 1)
    hosts.cut(BRIDGE, 2)
    assert [arrives(hosts, *pair) for pair in ((0, 1), (1, 0), (BRIDGE, 2), (0, 2))] == [
        False,
        True,
        False,
        True,
    ]
    hosts.heal()
    assert arrives(hosts, 0, 1)
    assert arrives(hosts, BRIDGE, 2)


@pytest.mark.parametrize("fault", [Hosts.cut, Hosts.stall])
def test_a_link_fault_is_observed_only_if_it_meets_traffic(hosts: Hosts, fault) -> None:
    fault(hosts, 2, 0)
    assert not hosts.has_affected_traffic()
    assert not arrives(hosts, 2, 0)
    until(hosts.has_affected_traffic, 30, "the relay's report")
    hosts.heal()
    assert not hosts.has_affected_traffic()


def test_a_hosts_process_is_signaled_without_any_program(hosts: Hosts, tmp_path, monkeypatch) -> None:
    process_id = int(subprocess.check_output(hosts.command(2, ["sh", "-c", "sleep 1000 >&- & echo $!"])))
    monkeypatch.setattr(machine_set, "supervisor_process_id", lambda _: process_id)
    monkeypatch.setenv("PATH", str(tmp_path))
    pool = on_hosts.PoolOnHosts(machine_set.MachineSet(tmp_path, hosts))
    assert pool.signal_on_node(0, process_id, signal.SIGKILL) is None
    for number in (signal.SIGSTOP, signal.SIGKILL):
        assert signal_took_effect(pool.signal_on_node(2, process_id, number), number)
    assert pool.signal_on_node(2, process_id, signal.SIGKILL) is None


def call(hosts: Hosts, caller: int, called: int, size: int = 1000) -> tuple[float, str]:
    """Return the TCP round-trip time in seconds, and what happened to the echoed data.

    Use little data on a delayed link, where a large transfer would be slow.
    """
    with subprocess.Popen(
        hosts.command(called, [sys.executable, "-c", ECHO]), stdout=subprocess.PIPE
    ) as echo:
        assert echo.stdout
        echo.stdout.readline()
        command = [sys.executable, "-c", CALLER, hosts.addresses[called], str(size)]
        done = subprocess.run(hosts.command(caller, command), capture_output=True, text=True, check=True)
    seconds, became = done.stdout.split()
    return float(seconds), became


@pytest.mark.full
@pytest.mark.parametrize("caller", [0, BRIDGE])
def test_packets_are_delayed_until_the_link_heals(hosts: Hosts, caller: int) -> None:
    hosts.delay(caller, 1, 0.4)
    hosts.delay(1, caller, 0.6)
    seconds, became = call(hosts, caller, 1, size=1)
    assert seconds >= 1
    assert became == "same"
    hosts.heal()
    assert any(call(hosts, caller, 1)[0] < 1 for _ in range(5))


@pytest.mark.parametrize("caller", [0, BRIDGE])
def test_data_is_changed_under_a_good_checksum_until_the_link_heals(hosts: Hosts, caller: int) -> None:
    hosts.corrupt(caller, 1)
    assert call(hosts, caller, 1)[1] == "exchanged"
    assert hosts.has_affected_traffic()
    hosts.heal()
    assert call(hosts, caller, 1)[1] == "same"


def test_a_stalled_link_holds_everything_back_and_loses_nothing(hosts: Hosts) -> None:
    """Uses UDP, which does not retransmit."""
    listener = subprocess.Popen(
        hosts.command(1, [sys.executable, "-c", LISTENER]), stdout=subprocess.PIPE, text=True
    )
    assert listener.stdout
    listener.stdout.readline()

    def send(sender: int, text: str) -> None:
        command = [sys.executable, "-c", SENDER, hosts.addresses[1], text]
        subprocess.run(hosts.command(sender, command), check=True)

    hosts.stall(0, 1)
    send(0, "first")
    send(0, "second")
    send(2, "other")
    assert listener.stdout.readline() == "other\n"
    hosts.heal()
    assert [listener.stdout.readline() for _ in range(2)] == ["first\n", "second\n"]
    send(0, "end")
    assert listener.communicate(timeout=60)[0] == ""


def test_a_host_without_power_has_no_process(hosts: Hosts) -> None:
    running = subprocess.Popen(hosts.command(1, ["sleep", "1000"]))
    hosts.power_off(1)
    assert running.wait(60) != 0
    hosts.power_on(1)
    assert arrives(hosts, 0, 1)
    assert arrives(hosts, 1, 0)


def test_nothing_outlives_a_harness_that_was_killed(hosts: Hosts) -> None:
    harness = subprocess.Popen([sys.executable, "-c", HARNESS], stdout=subprocess.PIPE, text=True)
    assert harness.stdout
    created = {network(Path("/proc", process_id)) for process_id in harness.stdout.readline().split()}
    assert len(created) == 4
    assert created <= networks()
    harness.kill()
    harness.wait()
    until(lambda: not created & networks(), 60, "every process of its hosts has ended")


def network(process: Path) -> str:
    """Return which network a process is in."""
    try:
        return str((process / "ns/net").readlink())
    except OSError:
        return ""


def networks() -> set[str]:
    return {network(entry) for entry in Path("/proc").iterdir() if entry.name.isdigit()}


def as_ordinary_user(directory: Path, *command: str) -> subprocess.CompletedProcess[str]:
    """Run a program as an unprivileged user, in a directory that the user owns."""
    before: list[str] = []
    if os.geteuid() == 0:
        os.chown(directory, ORDINARY_USER, ORDINARY_USER)
        before = [sys.executable, "-c", AS_ORDINARY_USER, str(ORDINARY_USER), str(ROOT)]
    return subprocess.run(
        [*before, *command],
        capture_output=True,
        text=True,
        check=False,
        env={**os.environ, "HOME": str(directory)},
    )


def test_an_unprivileged_user_can_create_hosts(tmp_path: Path) -> None:
    done = as_ordinary_user(tmp_path, sys.executable, "-c", MAKER)
    assert "10.77.0.10/24" in done.stdout, done.stderr


def test_missing_prerequisites_are_named(monkeypatch: pytest.MonkeyPatch, tmp_path: Path) -> None:
    without = [
        "unshare",
        "--user",
        "--map-user=1",
        "--map-group=1",
        "--keep-caps",
        "sh",
        "-c",
        WITHOUT_NAMESPACES,
    ]
    done = as_ordinary_user(
        tmp_path, *without, "sh", sys.executable, "-m", "hsm_pool.cli", "chaos", "--hosts"
    )
    assert done.returncode == NO_VERDICT
    assert "hosts need root or user namespaces" in done.stderr
    monkeypatch.setattr(module.shutil, "which", lambda _: None)
    with pytest.raises(NoHosts, match="apt-get install iproute2"):
        module.as_root()
