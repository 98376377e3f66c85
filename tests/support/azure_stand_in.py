"""A machine whose only route leads to a stand-in for Azure, which has a network namespace of its own."""

from __future__ import annotations

import shlex
import sys
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

from tests.support.unprivileged_machine import Machine, unprivileged_machine

VAULT, STORAGE, METADATA = "kv1.vault.azure.net", "orders.blob.core.windows.net", "169.254.169.254"
_SERVER = """
import select, socket, sys

listeners = [socket.create_server(("", port)) for port in (80, 443)]
print(flush=True)
while True:
    for listener in select.select(listeners, [], [])[0]:
        with listener.accept()[0] as client:
            if client.recv(65536):
                with open(sys.argv[1], "a") as log:
                    print("%s:%d" % client.getsockname(), file=log)
                client.sendall(b"HTTP/1.0 200 OK\\r\\n\\r\\nstand-in")
"""
_SETUP = f"""
cd {{directory}}
mkfifo listening
setpriv --pdeathsig KILL unshare --net {{server}} >listening &
read -r _ <listening
ip link add uplink type veth peer name azure netns $!
ip address add 192.0.2.1/24 dev uplink
ip link set uplink up
ip route add default via 192.0.2.7
for change in "address add 192.0.2.7/24 dev" "address add {METADATA} dev" "link set up dev"; do
    nsenter --target=$! --net ip $change azure
done
printf '127.0.0.1 localhost\\n192.0.2.7 {VAULT} {STORAGE}\\n' >hosts
mount --bind hosts /etc/hosts
"""
_DENY = """
import errno, os, sys, pyseccomp

calls = pyseccomp.SyscallFilter(pyseccomp.ALLOW)
for name in sys.argv[1].split():
    calls.add_rule(pyseccomp.ERRNO(errno.ENOSYS), name)
calls.load()
os.execvp(sys.argv[2], sys.argv[2:])
"""
WITHOUT_LANDLOCK = (sys.executable, "-c", _DENY, "landlock_create_ruleset")
"""The prefix with which a command sees a kernel that has no Landlock."""
WITHOUT_NAMESPACES_TOO = (sys.executable, "-c", _DENY, "landlock_create_ruleset unshare")


def command(log: Path) -> list[str]:
    """Return the stand-in's command. It logs each request before it responds, so none is missed."""
    return [sys.executable, "-c", _SERVER, str(log)]


class ConnectedMachine(Machine):
    def received(self) -> set[str]:
        """Return the ADDRESS:PORT of each request to the stand-in since the last call."""
        log = self.temporary.with_name("received")
        connections = set(log.read_text().split())
        log.write_text("")
        return connections


@contextmanager
def connected_machine(directory: Path, *, as_root: bool = False) -> Iterator[ConnectedMachine]:
    (directory / "received").touch()
    setup = _SETUP.format(
        directory=shlex.quote(str(directory)), server=shlex.join(command(directory / "received"))
    )
    with unprivileged_machine(setup, as_root=as_root) as enter:
        yield ConnectedMachine([*enter, f"--wd={directory}"], directory)
