"""During a rolling upgrade from 1.9, a repair still waits until it can finish, and then finishes."""

from __future__ import annotations

import json
import shutil

import pytest

from tests.support.file_systems import protected
from tests.support.kernel import needs_mounts
from tests.support.loopback_machines import ALL, LoopbackMachines, creation
from tests.support.running_pool import until
from tests.upgrade.released import CURRENT, VERSION_1_9
from tests.upgrade.stored_pool import ACTIVATION

pytestmark = [pytest.mark.pool, pytest.mark.slow, pytest.mark.full, pytest.mark.timeout(600), needs_mounts]


@pytest.mark.parametrize("upgraded", [(0,), (1, 2)], ids=["old peers", "old controller"])
def test_a_repair_waits_for_an_upgraded_nodes_obstacle(program_of, tmp_path, upgraded):
    released = program_of(VERSION_1_9)
    released.commands(*creation("--auto-heal"), home=tmp_path)
    with LoopbackMachines(tmp_path) as machines:

        def status():
            return json.loads(machines.status("--json").stdout)

        def upgrade(index):
            until(lambda: status()["failure_tolerance"] == 1, 90, lambda: str(status()))
            machines.run(f"mhsm down --data-dir hsm/machine-{index}")
            CURRENT.commands(f"mhsm up --data-dir hsm/machine-{index}", home=tmp_path)

        def states():
            lines = [f"mhsm up --json --data-dir hsm/machine-{index}" for index in ALL]
            started = released.commands(*lines, home=tmp_path)
            return {state for printed in started for state in json.loads(printed.output)["states"]}

        until(lambda: states() == {"PROVISIONED"}, 180, "the start")
        released.commands(*(f"{line} --data-dir hsm/operator" for line in ACTIVATION), home=tmp_path)
        machines.await_states("SERVING")
        for index in upgraded:
            upgrade(index)
            machines.await_states("SERVING")
        until(lambda: status()["auto_heal"] == "READY", 90, lambda: str(status()))

        node = machines.directory(upgraded[0]) / f"nodes/{upgraded[0]}"
        with protected(node / "partition", "append-only"):
            shutil.rmtree(node / "store/member/wal")
            until(lambda: "needs a repair, but cannot be replaced" in str(status()), 60, "the obstacle")
            until(lambda: status()["auto_heal"] == "NEEDS_OPERATOR", 60, lambda: str(status()))
            assert "automatic_repair" not in (machines.directory(0) / "fabric/journal").read_text()
        until((node / "store.replaced-1").exists, 90, "the replacement")
        if len(upgraded) == 1:  # only a partition with the same code gives the new one the keys
            upgrade(1)
        until(lambda: status()["auto_heal"] == "READY", 120, lambda: str(status()))
