"""The unmodified deploy/mhsm.service runs a pool under a real systemd."""

from __future__ import annotations

import json
import shlex

import pytest

from hsm_pool.common.process.threads import NO_THREAD
from tests.integration.deployment.systemd_container import PROJECT, PYTHON, booted
from tests.support.kernel import needs_mounts
from tests.support.running_pool import until

pytestmark = [
    pytest.mark.full,
    pytest.mark.pool,
    pytest.mark.slow,
    pytest.mark.needs("systemd"),
    needs_mounts,
]

DATA = "/var/lib/mhsm/pool"
MHSM = f"setpriv --reuid mhsm --regid mhsm --clear-groups env HOME=/var/lib/mhsm {PROJECT}/.venv/bin/mhsm"


class Unit:
    def __init__(self, container):
        self.run = container.run

    def show(self, name):
        return self.run(f"systemctl show mhsm --value --property {name}")

    def mhsm(self, line, *, check=True):
        return self.run(f"{MHSM} {line} --data-dir {DATA}", check=check)

    def mhsm_with_hidepid(self, line):
        """Run a command with the unit's own mounts, which include /proc."""
        return self.run(f"nsenter --mount --target {self.show('MainPID')} {MHSM} {line} --data-dir {DATA}")

    def logs(self):
        return self.run(f"journalctl --unit mhsm --output cat; cat {DATA}/nodes/*/logs/partition*.log")

    def await_serving(self, replaced=()):
        """Return the ids of three serving partitions, none of which is in ``replaced``."""

        def serving():
            rows = json.loads(self.mhsm("status --json", check=False) or "{}").get("partitions", [])
            ids = [row["process_ids"]["partition"] for row in rows if row["fresh"]]
            return ids if len(set(ids) - {None, *replaced}) == 3 else None

        return until(serving, 120, self.logs)

    def burst(self):
        results = json.loads(self.run(f"{PYTHON} -m tests.integration.deployment.burst {DATA} signer"))
        print(results, self.show("TasksCurrent"), "tasks")
        for counts in results.values():
            # A starved machine can cost a partition its lease.
            assert counts.keys() <= {"200", "429", "503", "OK", "RESOURCE_EXHAUSTED", "UNAVAILABLE"}, results
            assert counts.keys() & {"200", "OK"}, results


@pytest.fixture(scope="module")
def installed(tmp_path_factory):
    with booted(tmp_path_factory.mktemp("systemd")) as container:
        unit = Unit(container)
        unit.run("useradd --system --user-group --home-dir /var/lib/mhsm --shell /usr/sbin/nologin mhsm")
        unit.run("install -d -o mhsm -g mhsm -m 0700 /var/lib/mhsm")
        unit.mhsm("up --activate")
        unit.mhsm("key create signer --type RSA --size 4096")
        unit.mhsm("down")
        unit.run("install -m 0644 deploy/mhsm.service /etc/systemd/system/")
        unit.run("systemctl daemon-reload; systemctl enable mhsm")
        yield unit


@pytest.fixture
def unit(installed):
    installed.run("systemctl start mhsm")
    yield installed
    installed.run("systemctl stop mhsm")
    assert installed.show("Result") == "success"
    installed.run(f"systemctl revert mhsm; rm {DATA}/nodes/*/logs/*")


def test_a_burst_stays_within_the_task_limit(unit):
    partitions = unit.await_serving()
    unit.burst()
    assert unit.await_serving() == partitions
    assert NO_THREAD not in unit.logs()
    assert "not accepting connections" not in unit.logs()


def test_partitions_survive_a_burst_at_the_task_limit(unit):
    partitions = unit.await_serving()
    limit = int(unit.show("TasksCurrent")) + 100
    unit.run(f"systemctl set-property --runtime mhsm TasksMax={limit}")
    unit.burst()
    assert NO_THREAD in unit.logs()
    assert unit.await_serving() == partitions, unit.logs()
    unit.mhsm("key create after-burst --type RSA")


def test_a_hidden_partition_can_be_killed_and_restarts(unit):
    first, *others = unit.await_serving()
    assert "hidepid=invisible" in unit.run(f"cat /proc/{first}/mounts")
    unit.mhsm_with_hidepid("kill 0")
    assert unit.await_serving([first])[1:] == others
    unit.mhsm_with_hidepid("status")


@pytest.mark.sampled
@pytest.mark.parametrize("command", ["kill --signal KILL --kill-whom main", "restart"])
def test_the_pool_returns_with_its_keys(unit, command):
    partitions = unit.await_serving()
    unit.run(f"systemctl {command} mhsm")
    unit.await_serving(partitions)
    assert "signer" in unit.mhsm("key list")


def test_the_pool_starts_once_another_program_has_released_its_port(unit):
    partitions = unit.await_serving()
    assert unit.show("OOMPolicy") == "continue"
    port = unit.run(f"cat {DATA}/rest-port")
    unit.run("systemctl stop mhsm")
    holder = (
        f"import socket, subprocess; held = socket.create_server(('127.0.0.1', {port})); "
        "subprocess.run('systemctl start mhsm; "
        "until [ `systemctl show mhsm --value --property NRestarts` -gt 6 ]; do sleep 0.2; done', "
        "shell=True, timeout=90)"
    )
    unit.run(f"{PYTHON} -c {shlex.quote(holder)}")
    unit.await_serving(partitions)
