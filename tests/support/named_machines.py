"""The pool of machines.md, on three simulated hosts with DNS names."""

from __future__ import annotations

import json
import os
import re
import select
import subprocess
from contextlib import contextmanager

from hsm_pool.tools.chaos.hosts import BRIDGE
from tests.support.operated_machines import ALL, OperatedMachines
from tests.support.running_pool import ROOT, until

CALL_SECONDS = 90
"""Far below the 300 s after which Azure's SDK gives up on a silent connection."""
HAPROXY = ROOT / ".programs/haproxy/haproxy"
MANUAL = (ROOT / "docs/guides/operating/machines.md").read_text()


def documented(heading):
    """Return the commands in a section of the manual."""
    section = MANUAL.split(f"\n## {heading}\n")[1].split("\n## ")[0]
    return re.findall(r"^ *(mhsm[ -].*)", section.replace("\\\n", ""), re.MULTILINE)


class Site(OperatedMachines):
    """Each host has its own /etc/hosts, and clients run beside the hosts."""

    variables = (
        "MHSM_DATA_DIR=hsm/operator",
        "RESOLV_MULTI=on",
        "GRPC_DNS_RESOLVER=native",  # c-ares merges the names that share an address in a hosts file
        "no_proxy=.example",
    )

    def __init__(self, home, hosts):
        super().__init__(home, hosts)
        self.records = "127.0.0.1 localhost\n" + "".join(f"{hosts.addresses[i]} h{i}.example\n" for i in ALL)
        for host in (BRIDGE, *ALL):
            self._mount_hosts_file(host)

    def _mount_hosts_file(self, host):
        (self.home / f"hosts{host}").write_text(self.records)
        self.run(f"mount --bind hosts{host} /etc/hosts", host)

    def resolve_name_to(self, *addresses):
        records = "".join(f"{address} hsm.example\n" for address in addresses)
        (self.home / f"hosts{BRIDGE}").write_text(self.records + records)

    def execute(self, index, command):
        done = super().execute(index, command)
        assert "Invalid toplevel subdomain" not in done.stderr
        return done

    def retry(self, line, host=BRIDGE):
        until(lambda: self.run(line, host, None).returncode == 0, 90, lambda: str(self.run(line, host, None)))

    def power_on(self, host):
        self.hosts.power_on(host)
        self._mount_hosts_file(host)

    def create(self):
        self.run(documented("Create the pool")[0])
        self.up(*ALL)
        self.await_states("PROVISIONED")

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
        self.retry_fabric(f"mhsm-fabric drain {host}")
        try:
            yield
        finally:
            self.retry_fabric(f"mhsm-fabric resume {host}")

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
        process = subprocess.Popen(
            self.command(["python", "-P", ROOT / "tests/support/signing_clients.py", "hsm/operator"]),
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
