"""The pool keeps its guarantees while faults overlap (G1, G2), as checked by `mhsm chaos --overlap`."""

from __future__ import annotations

import json
import subprocess
import sys

import pytest

from hsm_pool.tools.chaos import hosts
from tests.chaos import totals

pytestmark = [pytest.mark.chaos, pytest.mark.pool, pytest.mark.timeout(3600), pytest.mark.independent]

OPTIONS = {
    "clocks": "--faults clock-jump,kill-all-partitions --workload dates --time 90 --seed 5",
    "disks": "--hosts --faults power-off-host,lost-host --workload writes,changes --time 120 --seed 30",
    "all": "--time 300 --seed {seed}",
    "all-on-hosts": "--hosts --time 900 --seed {seed}",
}


@pytest.mark.parametrize(
    "name",
    [
        pytest.param(name, marks=pytest.mark.full if name == "clocks" else pytest.mark.soak)
        for name in OPTIONS
    ],
)
def test_the_guarantees_hold(name, seed, tmp_path, record_property):
    """Uses a new process, because simulated hosts need one that has not used gRPC."""
    options = OPTIONS[name].format(seed=seed).split()
    if "--hosts" in options:
        try:
            hosts.as_root()
        except hosts.NoHosts as lacking:
            pytest.skip(str(lacking))
    command = [sys.executable, "-m", "hsm_pool.cli", "chaos", "--overlap", "--every=0.2", "--rate=60"]
    output = tmp_path / "run"
    done = subprocess.run(
        [*command, *options, f"--output={output}"], capture_output=True, text=True, check=False
    )
    print(done.stdout, done.stderr)
    report = json.loads((output / "report.json").read_text())
    assert report["verdict"] == "valid", "\n".join(report["reasons"])
    assert report["overlapping_faults"] == 2 * sum(report["class_pairs"].values()) > 0
    assert all(report["partition_memory_mib"]["start"] + report["partition_memory_mib"]["end"])
    second = next(fault for fault in report["struck"] if "overlaps" in fault)
    assert f"#{second['overlaps']['number']})" in (output / "report.html").read_text()
    record_property(totals.PROPERTY, (report["faults"], report["operations"]))
