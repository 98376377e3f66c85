"""Simulates three hosts on one machine, each with its own network stack, joined by a bridge.

Each host is a set of Linux network, PID and mount namespaces (namespaces(7)). The bridge also has its own
namespaces, so the real machine's network is never modified. Each set of namespaces is kept alive by a helper
process, which exits when its pipe from the creating process closes. So when the creating process exits for
any reason, the kernel kills everything in the namespaces and removes their networks.

Clients reach the hosts from the bridge's namespace::

    with Hosts() as hosts:
        subprocess.run(hosts.command(0, ["mhsm", "up", "--data-dir", "/data/machine-0"]), check=True)
        hosts.cut(0, 1)
        hosts.delay(1, 2, 0.2)
        subprocess.run(hosts.command(BRIDGE, ["mhsm", "status", "--data-dir", "/data/operator"]), check=True)
        hosts.heal()

The kernel carries healthy links directly. A link that drops, delays, holds back or corrupts traffic goes
through a separate process, :mod:`hsm_pool.tools.chaos.relay`.
"""

from __future__ import annotations

import itertools
import math
import os
import select
import shutil
import subprocess
from collections import defaultdict
from collections.abc import Sequence
from dataclasses import dataclass
from pathlib import Path
from typing import Final, Self

from hsm_pool.common.process import interpreter
from hsm_pool.node.process_control.process_facts import process_files
from hsm_pool.tools.chaos import relay

BRIDGE: Final = -1
"""Pseudo host number for the bridge's namespace, where clients and tests run."""
_HOSTS: Final = 3
_PROGRAMS: Final = {"ip": "iproute2", "unshare": "util-linux", "nsenter": "util-linux"}
"""Required programs and the Debian packages that provide them."""
_NETWORK: Final = "10.77.0"
"""The IPv4 prefix of the simulated hosts. It is visible only inside their network namespaces."""
_NOWHERE: Final = "02:00:00:00:00:ff"
"""An unused MAC address. Frames sent to it are dropped."""
_FIRST_RELAY: Final = 2**16
"""The first number from which a relay's MAC address is derived. Hosts use lower numbers."""
_NAMESPACES: Final = ("--net", "--pid", "--fork", "--kill-child", "--mount", "--mount-proc")
_AS_ROOT: Final = ("unshare", "--user", "--map-root-user", "--net", "--")
"""Command prefix that makes an unprivileged user root in a new user namespace.

It also creates a network namespace, because a thread that has entered the bridge's network would lack the
privilege to return to the machine's own.
"""
_KEEPER: Final = "trap '' CHLD; echo; exec cat"
"""The shell script that runs as PID 1 of a simulated host and keeps its namespaces alive.

It prints a line when it is ready and exits when its input closes. It ignores SIGCHLD, so the kernel reaps
orphaned processes.
"""
_TIMEOUT_SECONDS: Final = 20.0
"""How long a setup command may run, and how long a namespace's process may take to exit."""


class NoHosts(Exception):
    """This machine cannot simulate hosts. The message says what is missing."""


@dataclass(frozen=True, slots=True)
class _Namespaces:
    keeper: subprocess.Popen[bytes]
    process_id: int
    """The PID of the namespace's init process, as seen from this process."""

    def command(self, arguments: Sequence[str]) -> list[str]:
        """Return a command line that runs in these namespaces, starting in the caller's current directory."""
        enter = ["nsenter", f"--target={self.process_id}", "--net", "--pid", "--mount", "--"]
        return [*enter, "env", f"--chdir={Path.cwd()}", *arguments]


class Hosts:
    """Context manager that creates three hosts, each with its own address.

    Requires root, or the user namespace that :func:`as_root` provides.

    Raises:
        NoHosts: On entry, if this machine cannot simulate hosts.
    """

    def __init__(self) -> None:
        self._namespaces: dict[int, _Namespaces] = {}
        self.relays: list[subprocess.Popen[bytes]] = []
        self._detours: dict[tuple[int, int], str] = {}
        """The MAC address of the relay on each faulty link. The fault outlasts a restart of either host."""
        self._relay_numbers = itertools.count(_FIRST_RELAY)

    @property
    def addresses(self) -> tuple[str, ...]:
        return tuple(map(_address, range(_HOSTS)))

    def __enter__(self) -> Self:
        _find_programs()
        if os.geteuid() != 0:
            raise NoHosts(
                f"simulated hosts need root: run the command as root, or prefix it with {' '.join(_AS_ROOT)}"
            )
        try:
            self._namespaces[BRIDGE] = _create_namespaces()
            self._ip(BRIDGE, f"link add bridge address {_hardware_address(BRIDGE)} type bridge")
            self._ip(BRIDGE, f"address add {_address(BRIDGE)}/24 dev bridge")
            self._ip(BRIDGE, "link set bridge up")
            self._ip(BRIDGE, f"link add {relay.DEVICE} up type veth peer name relays")
            self._ip(BRIDGE, "link set relays master bridge up")
            for host in range(_HOSTS):
                self.power_on(host)
        except BaseException:
            self._end()
            raise
        return self

    def __exit__(self, *_: object) -> None:
        self._end()

    def process_id(self, host: int) -> int:
        """Return the PID of the process that holds the namespaces of a host or of the bridge."""
        return self._namespaces[host].process_id

    def processes(self, host: int) -> dict[int, int]:
        """Map the PID of each running daemon process on a host to its PID as the calling process sees it."""
        namespaces = self._namespaces.get(host)
        children: defaultdict[int, list[int]] = defaultdict(list)
        nested_ids: dict[int, list[bytes]] = {}
        for process_id, status in process_files("status").items():
            fields = {words[0]: words[1:] for words in map(bytes.split, status.splitlines()) if words}
            if fields[b"State:"][0] != b"Z":
                children[int(fields[b"PPid:"][0])].append(process_id)
                nested_ids[process_id] = fields[b"NSpid:"]
        if namespaces is None or namespaces.process_id not in nested_ids:  # the host is off
            return {}
        # A sandboxed process has further PIDs, in namespaces below that of the host.
        level = len(nested_ids[namespaces.process_id]) - 1
        found = {}
        pending = children[namespaces.process_id]
        while pending:
            process_id = pending.pop()
            found[int(nested_ids[process_id][level])] = process_id
            pending += children[process_id]
        return found

    def command(self, host: int, arguments: Sequence[str]) -> list[str]:
        """Return the command line that runs a program on a simulated host or in the bridge's namespaces.

        The program sees all files of the real machine, but only the processes and network of the simulated
        host.
        """
        return self._namespaces[host].command(arguments)

    def cut(self, sender: int, receiver: int) -> None:
        """Drop traffic from sender to receiver until :meth:`heal`. The reverse direction still works."""
        self._route_through_relay(sender, receiver, 0.0, destination=_NOWHERE)

    def delay(self, sender: int, receiver: int, seconds: float) -> None:
        """Delay all traffic from sender to receiver by ``seconds`` until :meth:`heal`."""
        self._route_through_relay(sender, receiver, seconds)

    def stall(self, sender: int, receiver: int) -> None:
        """Queue all traffic from ``sender`` to ``receiver``, and deliver it when :meth:`heal` is called."""
        self._route_through_relay(sender, receiver, math.inf)

    def corrupt(self, sender: int, receiver: int, one_in: int = 1) -> None:
        """Corrupt one in ``one_in`` TCP payloads, keeping their checksums valid, until :meth:`heal`."""
        self._route_through_relay(sender, receiver, 0.0, one_in)

    def has_affected_traffic(self, only: Sequence[subprocess.Popen[bytes]] = ()) -> bool:
        """Return whether a frame was dropped, delayed or corrupted since the last :meth:`heal`.

        ``only`` selects some of the ``relays``.
        """
        outputs = select.poll()
        for started in self.relays:
            assert started.stdout
            if started in only or not only:
                outputs.register(started.stdout)
        return any(events & select.POLLIN for _, events in outputs.poll(0))

    def heal(self) -> None:
        """Restore all links."""
        while self._detours:
            link, _ = self._detours.popitem()
            self._join(*link)
        self._end_relays()

    def is_on(self, host: int) -> bool:
        return host in self._namespaces

    def power_off(self, host: int) -> None:
        """Kill every process of a simulated host at once. The host's files are kept."""
        _end(self._namespaces.pop(host).keeper)

    def power_on(self, host: int) -> None:
        """Create the namespaces and network of a powered-off host, without starting any programs."""
        self._namespaces[host] = _create_namespaces()
        port = f"host{host}"
        # If the host ran before, the kernel may not have removed its old veth device yet.
        subprocess.run(
            self.command(BRIDGE, ["ip", "link", "delete", port]), stderr=subprocess.DEVNULL, check=False
        )
        peer = f"peer name eth0 address {_hardware_address(host)} netns {self._namespaces[host].process_id}"
        self._ip_outside(BRIDGE, f"link add {port} type veth {peer}")
        self._ip(BRIDGE, f"link set {port} master bridge up")
        self._ip(host, f"address add {_address(host)}/24 dev eth0")
        self._ip(host, "link set eth0 up")
        for other in self._namespaces.keys() - {host}:
            self._join(host, other)
            self._join(other, host)

    def _join(self, sender: int, receiver: int) -> None:
        if self.is_on(sender):
            self._route(sender, receiver, self._detours.get((sender, receiver), _hardware_address(receiver)))

    def _route_through_relay(
        self, sender: int, receiver: int, late_seconds: float, one_in: int = 0, destination: str = ""
    ) -> None:
        own = _hardware_address(next(self._relay_numbers))
        words = [own, destination or _hardware_address(receiver), str(late_seconds), str(one_in)]
        self.relays.append(_start(self.command(BRIDGE, interpreter.script_command(relay.__file__, *words))))
        self._detours[sender, receiver] = own
        self._join(sender, receiver)

    def _route(self, sender: int, receiver: int, hardware_address: str) -> None:
        """Make the sender use ``hardware_address`` as the receiver's MAC address, overriding ARP."""
        device = "bridge" if sender == BRIDGE else "eth0"
        neighbour = f"{_address(receiver)} lladdr {hardware_address} dev {device} nud permanent"
        self._ip(sender, f"neighbour replace {neighbour}")

    def _ip(self, host: int, words: str) -> None:
        _run(self.command(host, ["ip", *words.split()]))

    def _ip_outside(self, host: int, words: str) -> None:
        """Run the ``ip`` command in a simulated host's network namespace, without entering its PID namespace.

        This lets the command's arguments refer to processes by their PIDs on the real machine.
        """
        target = f"--target={self._namespaces[host].process_id}"
        _run(["nsenter", target, "--net", "--", "ip", *words.split()])

    def _end_relays(self) -> None:
        while self.relays:
            _end(self.relays.pop())

    def _end(self) -> None:
        self._end_relays()
        while self._namespaces:
            _end(self._namespaces.popitem()[1].keeper)


def as_root() -> tuple[str, ...]:
    """Return the command prefix that gives a program the root privileges needed to simulate hosts.

    The prefix is empty if the current user is root. For any other user, it runs the program as root inside a
    user namespace, which grants no privileges outside that namespace (user_namespaces(7)).

    Raises:
        NoHosts: This machine cannot simulate hosts.
    """
    _find_programs()
    if os.geteuid() == 0:
        return ()
    tried = subprocess.run(
        [*_AS_ROOT, "unshare", *_NAMESPACES, "true"], capture_output=True, text=True, check=False
    )
    if tried.returncode:
        error_output = tried.stderr.strip()[-200:]
        raise NoHosts(
            f"simulated hosts need root or user namespaces, but this user is not root "
            f"and cannot create the namespaces ({error_output})"
        )
    return _AS_ROOT


def _find_programs() -> None:
    for program, package in _PROGRAMS.items():
        if shutil.which(program) is None:
            raise NoHosts(f"{program} is missing: install it with 'apt-get install {package}'")


def _create_namespaces() -> _Namespaces:
    """Create a set of namespaces with the loopback interface up."""
    keeper = _start(["unshare", *_NAMESPACES, "sh", "-c", _KEEPER])
    (process_id,) = Path(f"/proc/{keeper.pid}/task/{keeper.pid}/children").read_text().split()
    namespaces = _Namespaces(keeper, int(process_id))
    try:
        _run(namespaces.command(["ip", "link", "set", "lo", "up"]))
    except BaseException:
        _end(keeper)
        raise
    return namespaces


def _start(command: Sequence[str]) -> subprocess.Popen[bytes]:
    """Start a helper program, and wait until it prints a line to signal that it is ready.

    The program is expected to exit when its standard input is closed.
    """
    started = subprocess.Popen(
        command,
        stdin=subprocess.PIPE,
        stdout=subprocess.PIPE,
        stderr=subprocess.PIPE,
        start_new_session=True,  # Ctrl-C must reach only the program that uses the hosts
    )
    assert started.stdout
    assert started.stderr
    if not started.stdout.readline():
        error_output = started.stderr.read().decode(errors="replace").strip()
        _end(started)
        raise NoHosts(f"cannot simulate hosts: {command[0]} failed to start ({error_output[-200:]})")
    return started


def _end(started: subprocess.Popen[bytes]) -> None:
    assert started.stdin
    started.stdin.close()
    try:
        started.wait(_TIMEOUT_SECONDS)
    except subprocess.TimeoutExpired:
        started.kill()  # a host's process 1 ends with it, and so all others
        started.wait()
    for stream in (started.stdout, started.stderr):
        if stream:
            stream.close()


def _run(command: Sequence[str]) -> None:
    done = subprocess.run(command, capture_output=True, text=True, timeout=_TIMEOUT_SECONDS, check=False)
    if done.returncode:
        raise NoHosts(f"{' '.join(command)} failed: {done.stderr.strip()[-200:]}")


def _address(host: int) -> str:
    return f"{_NETWORK}.{10 + host if host != BRIDGE else 1}"


def _hardware_address(number: int) -> str:
    """Return the MAC address of a host, the bridge or a relay."""
    return f"02:00:{(number + 2).to_bytes(4, 'big').hex(':')}"
