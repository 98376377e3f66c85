"""Copies from different moments can still be restored in place, as release 1.6 documented."""

from __future__ import annotations

import json

import pytest

from tests.support.loopback_machines import ALL, LoopbackMachines
from tests.support.running_pool import until

pytestmark = [pytest.mark.pool, pytest.mark.full, pytest.mark.timeout(900)]


@pytest.mark.sampled
@pytest.mark.parametrize(
    ("is_running", "first_to_start"), [(False, (2,)), (True, (0, 1))], ids=["stopped", "running"]
)
def test_the_newest_of_three_images_is_chosen_with_one_command(tmp_path, is_running, first_to_start):
    with LoopbackMachines(tmp_path) as machines:
        machines.create()
        machines.up(*ALL)
        machines.activate()
        machines.restore_staggered_images(is_running=is_running)
        machines.boot(*first_to_start)
        if len(first_to_start) > 1:  # the newer of the two is trusted until the newest arrives
            until(lambda: machines.node(1).process_ids["store_member"], 60, "member 1 starts")
        machines.boot(*set(ALL) - set(first_to_start))

        def outdated():
            status = json.loads(machines.status("--json").stdout)
            # The status can compare only the disks of partitions that have started.
            if any(row["saved_sequence"] is None for row in status["partitions"]):
                return []
            return [each["node"] for each in status["findings"] if each["code"] == "DISKS_OUTDATED"]

        # If members 1 and 2 briefly formed a majority, all partitions have caught up, so either will do.
        (chosen,) = until(outdated, 60, machines.status)
        assert chosen in ({0, 1} if is_running else {1})
        other = 1 - chosen
        assert not json.loads(machines.status("--json").stdout)["outage"]["permanent"]
        machines.run(f"mhsm down --data-dir {machines.directory(chosen)}")
        (started,) = machines.up(chosen, options=f"--accept-loss nodes/{chosen}/store --yes")
        assert f"the etcd member of machine {other} does not respond" in started.stderr
        assert "all changes that neither disk has are lost" in started.stderr
        machines.await_states("SERVING", [chosen, 2])
        assert machines.node(other).store_disk_lost
        at = f"--data-dir {machines.directory(other)}"
        machines.run(f"mhsm down {at}")
        rejected = machines.run(f"mhsm up --accept-loss nodes/{other}/store {at}", codes=(1,))
        assert f"a replacement of node {other}" in rejected.stderr
        machines.up(other)
        assert machines.node(other).store_disk_lost
        assert f"mhsm-fabric replace {other} --yes" in machines.follow_remedies()
        for index in ALL:
            with machines.client(index) as client:
                assert len(list(client.list_keys())) == len(ALL)
