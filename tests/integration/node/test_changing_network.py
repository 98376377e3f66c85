"""A pool with DNS names starts on secondary addresses, and follows a replaced hosts file to other ones."""

from __future__ import annotations

import json
import re
import shlex
import shutil

import pytest

from tests.support.named_machines import Site
from tests.support.operated_machines import ALL, hosts_or_skip
from tests.support.running_pool import until

pytestmark = [pytest.mark.pool, pytest.mark.slow, pytest.mark.full]


class SiteWithOwnConfiguration(Site):
    def _mount_hosts_file(self, host):
        self.run("mount --bind etc /etc", host)

    def replace_hosts_file(self, addresses):
        new = self.home / "etc/hosts.new"
        new.write_text("127.0.0.1 localhost\n" + "".join(f"{addresses[i]} h{i}.example\n" for i in ALL))
        new.replace(self.home / "etc/hosts")

    def await_full_redundancy(self):
        def is_reached():
            status = json.loads(self.status("--json").stdout)
            return status["failure_tolerance"] == 1 and not status["problems"]

        until(is_reached, 120, lambda: str(self.status()))


@pytest.fixture
def site(tmp_path):
    shutil.copytree("/etc", tmp_path / "etc", symlinks=True)
    with hosts_or_skip() as hosts:
        yield SiteWithOwnConfiguration(tmp_path, hosts)


@pytest.mark.timeout(600)
def test_the_printed_routes_work_and_every_process_reads_a_replaced_hosts_file(site):
    secondary = [f"10.77.0.{200 + host}" for host in ALL]
    site.replace_hosts_file(secondary)
    site.run("mhsm machines create --output-dir hsm " + " ".join(f"--address h{i}.example" for i in ALL))
    for host in ALL:
        site.run(f"ip address add {secondary[host]}/24 dev eth0", host)
        started = site.start_machine(host, "--start-timeout", "10")
        remedies = re.findall(r"run as root: (.*)", started.stderr)
        assert len(remedies) == 2, started.stderr
        site.run(f"sh -c {shlex.quote(' && '.join(remedies))}", host)
    site.run("mhsm officers create --output-dir officers")
    site.activate()
    site.await_full_redundancy()

    site.replace_hosts_file(site.hosts.addresses)
    for host in ALL:
        site.run(f"ip address delete {secondary[host]}/24 dev eth0", host)
    site.run("mhsm kill 1 --data-dir hsm/machine-1", 1)
    site.await_states("SERVING")
    with site.drained(2):  # the controller's sandbox has the new file too
        site.retry("mhsm key create signer --type EC --curve P-256")
    site.await_full_redundancy()


@pytest.mark.timeout(600)
def test_a_machine_that_vanishes_is_replaced_at_its_new_address(site):
    """After a power cut, the other machines' connections to the old address get no FIN or RST."""
    site.replace_hosts_file(site.hosts.addresses)
    addresses = " ".join(f"--address h{i}.example" for i in ALL)
    site.run(f"mhsm machines create --output-dir hsm {addresses}")
    site.run("mhsm officers create --output-dir officers")
    site.run("cp -a hsm/machine-2 identity")
    site.up(*ALL)
    site.activate()
    site.await_full_redundancy()

    site.run("ip address flush dev eth0", 2)
    site.run("mhsm down --data-dir hsm/machine-2", 2)
    site.run("sh -c 'rm -r hsm/machine-2 && mv identity hsm/machine-2'")
    site.run("ip address add 10.77.0.202/24 dev eth0", 2)
    hosts_file = site.home / "etc/hosts"  # edited in place, because a new file would restart the controller
    hosts_file.write_text(hosts_file.read_text().replace(site.hosts.addresses[2], "10.77.0.202"))
    site.start_machine(2)
    site.await_full_redundancy()
    assert "automatic_repair=DATA_LOST" in site.run_fabric("history").stdout
    old = f"ss --tcp --numeric --no-header state established dst {site.hosts.addresses[2]}:7303"
    until(lambda: not any(site.run(old, host).stdout for host in (0, 1)), 60, "no agent at the old address")
