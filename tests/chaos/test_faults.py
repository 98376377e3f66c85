"""Every kind of chaos fault takes effect on a real pool, which then recovers."""

from __future__ import annotations

import json
import subprocess
import sys
import threading

import pytest

from hsm_pool.tools.chaos import Plan, hosts, own_disk
from hsm_pool.tools.chaos.faults import FAULTS
from hsm_pool.tools.chaos.faults.links import LINKS
from hsm_pool.tools.chaos.faults.power import POWER
from hsm_pool.tools.chaos.injector import FaultInjector
from hsm_pool.tools.chaos.plan import REGION_FAULTS
from hsm_pool.tools.chaos.run import _temporary_pool
from tests.support.running_pool import ROOT, until

pytestmark = [pytest.mark.full, pytest.mark.chaos, pytest.mark.independent, pytest.mark.timeout(1800)]

GROUPS = {
    "hosts": tuple(fault.name for fault in (*LINKS, *POWER)),
    "regions": REGION_FAULTS,
    "root": ("failing-sync", "full-disk", "power-cut"),
}
GROUPS["others"] = tuple(name for name in FAULTS if not any(name in names for names in GROUPS.values()))


def inject_each(group):
    """Return the victims of each fault that had none."""
    plan = Plan(faults=GROUPS[group], hosts=group == "hosts")
    without_effect = {}
    with _temporary_pool(plan, print) as pool:

        def is_corrupted():
            pool.statuses()
            return pool.hosts.has_affected_traffic()

        pool.wait_for_all_regions()
        for name in plan.faults:
            injector = FaultInjector(pool, [FAULTS[name]], 1, threading.Event())
            with injector.active() as record:
                pool.statuses()  # a link to the clients needs traffic
                if name == "corrupted-link":  # it affects only every tenth packet
                    until(is_corrupted, 60, "a corrupted packet")
            injector.wait_for_recovery(record)
            print(record)
            if not record.had_victims:
                without_effect[name] = record.victims
    return without_effect


@pytest.mark.parametrize(
    "group",
    [pytest.param(group, marks=pytest.mark.pool(count=2 if group == "regions" else 1)) for group in GROUPS],
)
def test_each_fault_has_its_effect(group):
    """Uses a new process, because simulated hosts need one that has not used gRPC."""
    prefix = []
    if group == "root" and (lacking := own_disk.why_unavailable() or own_disk.missing_programs("strace")):
        pytest.skip(lacking)
    if group == "hosts":
        try:
            prefix = hosts.as_root()
        except hosts.NoHosts as lacking:
            pytest.skip(str(lacking))
    command = [*prefix, sys.executable, "-m", __name__, group]
    done = subprocess.run(command, cwd=ROOT, capture_output=True, text=True, check=False)
    assert done.returncode == 0, done.stdout + done.stderr
    assert json.loads(done.stdout.splitlines()[-1]) == {}


if __name__ == "__main__":
    print(json.dumps(inject_each(sys.argv[1])))
