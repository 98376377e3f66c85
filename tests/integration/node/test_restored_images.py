"""Copies from different moments can be restored with the commands that the status prints."""

from __future__ import annotations

import json
import re
import shutil

import pytest

from tests.support.fabric_access import replace_now
from tests.support.loopback_machines import ALL, LoopbackMachines, copy
from tests.support.running_pool import mhsm, until

pytestmark = [pytest.mark.pool, pytest.mark.full, pytest.mark.timeout(900)]


@pytest.mark.parametrize(
    ("is_running", "first_to_start"), [(False, (2,)), (True, (0, 1))], ids=["stopped", "running"]
)
def test_the_newest_of_three_images_is_chosen_with_one_command(tmp_path, is_running, first_to_start):
    """Follows "Images from different moments" in machines.md."""
    with LoopbackMachines(tmp_path) as machines:
        machines.create()
        machines.up(*ALL)
        machines.activate()
        for index in ALL:
            machines.use(f"mhsm key create before-{index} --type EC --curve P-256")
            take_image(machines, index, is_running=is_running)
            for witness in set(ALL) - {index}:
                machines.await_witness(index, witness, tmp_path / f"image-{index}")
        machines.power_off(*ALL)
        for index in ALL:
            copy(tmp_path / f"image-{index}", machines.directory(index))
        machines.boot(*first_to_start)
        if len(first_to_start) > 1:  # the newer of the two is trusted until the newest arrives
            until(lambda: machines.node(1).process_ids["store_member"], 60, "member 1 starts")
        machines.boot(*set(ALL) - set(first_to_start))

        advice = until(
            lambda: re.search(r"next: mhsm up (--accept-loss nodes/(\d)/store)", machines.status().stderr),
            60,
            machines.status,
        )
        # If members 1 and 2 briefly formed a majority, all partitions have caught up, so either will do.
        chosen = int(advice[2])
        assert chosen in ({0, 1} if is_running else {1})
        other = 1 - chosen
        assert not json.loads(machines.status("--json").stdout)["outage"]["permanent"]
        machines.run(f"mhsm down --data-dir {machines.directory(chosen)}")
        (started,) = machines.up(chosen, options=advice[1])
        assert "all changes that neither disk has are lost" in started.stderr
        machines.await_states("SERVING", [chosen, 2])
        assert machines.node(other).store_disk_lost
        assert machines.follow_remedies()[-1] == f"mhsm-fabric replace {other}"
        for index in ALL:
            with machines.client(index) as client:
                assert len(list(client.list_keys())) == len(ALL)


def take_image(machines, index, *, is_running):
    image = machines.home / f"image-{index}"
    if not is_running:
        machines.run(f"mhsm down --data-dir {machines.directory(index)}")
        copy(machines.directory(index), image)
        machines.up(index)
    else:
        with machines.frozen(index):
            copy(machines.directory(index), image)
    machines.await_states("SERVING")


def test_a_copy_of_a_running_pool_on_one_machine_is_repaired(make_pool, tmp_path):
    pool = make_pool(attended=False)
    at = ("--data-dir", str(pool.directory))
    mhsm("up", "--activate", *at)
    mhsm("key", "create", "before", "--type", "EC", "--curve", "P-256", *at)
    for index in ALL:
        with pool.paused(index, "partition", "store_member"):  # keeps the files from changing
            for name in ("partition", "store"):
                copy(pool.directory / f"nodes/{index}/{name}", tmp_path / f"{index}-{name}")
    mhsm("key", "create", "during", "--type", "EC", "--curve", "P-256", *at)
    pool.await_states(["SERVING"] * 3)
    pool.down()
    shutil.rmtree(tmp_path / "2-partition")  # the copy reached these files last
    for saved in tmp_path.glob("[012]-*"):
        copy(saved, pool.directory / "nodes" / saved.name.replace("-", "/"))
    mhsm("up", *at, check=False)

    pool.await_states(["SERVING", "SERVING", "QUARANTINED"])
    until(lambda: "next: mhsm-fabric replace 2" in mhsm("status", *at, check=False).stderr, 30, "the advice")
    assert "loss of the changes that only partition 2 has seen" in mhsm("status", *at, check=False).stderr
    replace_now(pool, 2, "--yes")
    pool.await_states(["SERVING"] * 3, seconds=120)
    mhsm("key", "show", "before", *at)
