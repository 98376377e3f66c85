"""The life of an extension, with real processes."""

from __future__ import annotations

import json
import os
import signal
from contextlib import suppress

import pytest

from hsm_pool.client import region_files
from hsm_pool.errors import KeyNotFound, PartitionStarting, RegionState
from hsm_pool.node.process_control.process_facts import process_files, supervisor_process_id
from hsm_pool.node.process_control.processes import is_running
from hsm_pool.node.provisioning.region_state import REGION_FILE
from hsm_pool.tools.chaos.under_test import PoolUnderTest
from tests.support.extended_pool import REGION, ExtendedPool
from tests.support.gateway_client import GatewayClient
from tests.support.running_pool import TRANSIENT, PoolAccess, mhsm, until

pytestmark = [pytest.mark.pool(count=2), pytest.mark.slow]


def create_key(region: PoolAccess, name: str) -> None:
    with region.client() as client:
        client.create_key(name, key_type="oct-HSM", size_bits=256)


def await_key(region: PoolAccess, name: str) -> None:
    def has_arrived() -> bool:
        with (
            suppress(KeyNotFound, PartitionStarting, RegionState, *TRANSIENT),
            region.client(timeout_seconds=2) as client,
        ):
            return bool(client.get_key(f"keys/{name}"))
        return False

    until(has_arrived, 60, f"the key {name} in {region.directory}")


def processes_of(regions: ExtendedPool, text: str = "") -> list[int]:
    """Return the processes whose command line has ``text`` and the data directory."""
    words = bytes(regions.pool.directory), text.encode()
    commands = process_files("cmdline").items()
    return [process_id for process_id, command in commands if all(word in command for word in words)]


def test_a_region_is_added_outlasts_the_primary_and_is_removed(extended_pool: ExtendedPool) -> None:
    regions, files = extended_pool, extended_pool.files
    create_key(regions.primary, "from-primary")
    await_key(regions.extension, "from-primary")
    under_test = PoolUnderTest(files.primary)
    assert len(under_test.regions()) == 2
    under_test.wait_for_all_regions()  # as mhsm chaos does before and after each fault

    partitions = regions.primary.connection.partitions
    files.stop(files.primary)
    assert not any(is_running(number) for entry in partitions for number in entry.process_ids.values())
    accepting = [False, True]
    until(lambda: [region.accepts_requests for region in regions.route().regions] == accepting, 10, "routes")
    create_key(regions.extension, "from-extension")

    regions.remove()  # it must start the primary before it deletes anything
    assert regions.route().lost_changes == 0
    await_key(regions.primary, "from-extension")
    assert not files.extension.exists()
    assert not processes_of(regions, str(files.extension)) + processes_of(regions, "link_process")


@pytest.mark.full
def test_controls_outlast_a_restart_and_a_lost_region_is_refilled(extended_pool: ExtendedPool) -> None:
    regions, files = extended_pool, extended_pool.files
    create_key(regions.primary, "kept")
    await_key(regions.extension, "kept")
    files.set_link(cut=True)
    create_key(regions.extension, "lost")
    files.stop(files.primary)
    assert "starts and stops with" in mhsm("down", "--data-dir", str(files.extension), check=False).stderr
    regions.pool.down()
    assert not processes_of(regions)
    renamed = mhsm("up", "--name=other", "--data-dir", str(files.first_pool), check=False)
    assert "cannot be renamed" in renamed.stderr

    assert regions.pool.up()["states"] == ["STOPPED"] * 3
    listed = {
        pool["data_directory"]: pool["states"] for pool in json.loads(mhsm("pools", "--json").stdout)["pools"]
    }
    assert listed[str(files.primary)] == ["STOPPED"] * 3
    assert "SERVING" in listed[str(files.extension)]
    assert regions.route().status == "active"
    assert files.report().is_cut
    program = GatewayClient(files.first_pool)  # its token is issued and verified while the primary is down
    until(
        lambda: program.call("GET", "https://first.managedhsm.azure.net/keys/lost").status == 200, 30, "REST"
    )
    with pytest.raises(region_files.ControlFailed, match="not lost"):
        files.lose(files.primary, "local")
    assert files.lose(files.extension, REGION).changes == 1
    assert region_files.condition(files.extension) == "lost"

    for pool in (files.primary, files.extension):
        files.start(pool)
    files.set_link(cut=False)
    await_key(regions.extension, "kept")
    until(lambda: regions.route().regions[1].accepts_requests, 30, "the refill")
    with regions.extension.client() as client, pytest.raises(KeyNotFound):
        client.get_key("keys/lost")

    files.set_link(cut=True)
    create_key(regions.extension, "delivered-last")
    regions.remove()
    assert regions.route().lost_changes == 0
    await_key(regions.primary, "delivered-last")


@pytest.mark.full
def test_adding_and_removing_survive_kills(extended_pool: ExtendedPool) -> None:
    regions, files = extended_pool, extended_pool.files

    def kill(text: str) -> None:
        for process_id in until(lambda: processes_of(regions, text), 60, text):
            with suppress(ProcessLookupError):
                os.kill(process_id, signal.SIGKILL)

    def kill_all_when(condition, what: str) -> None:
        until(condition, 120, what)
        os.kill(supervisor_process_id(files.first_pool), signal.SIGKILL)
        until(lambda: not processes_of(regions), 30, "the end of all processes")
        regions.pool.up()

    create_key(regions.extension, "before-removal")
    regions.begin_removing()
    kill("link_process")
    kill_all_when(lambda: not regions.route().regions[1].accepts_requests, "the delivery")
    kill_all_when(
        lambda: not files.record_file.exists() or "deleting" in files.record_file.read_text(), "the deletion"
    )
    regions.await_removed()
    assert regions.route().lost_changes == 0
    assert list(files.extension.parent.iterdir()) == [files.loss_file]
    assert not (files.primary / REGION_FILE).exists()

    regions.begin_adding()
    kill("extension_pool")
    kill_all_when(lambda: any(files.extension.parent.glob("*/")), "the provisioning")
    kill_all_when((files.primary / REGION_FILE).exists, "the pinned roots")
    until(lambda: files.report().extension.phase, 120, "the handover")
    kill("link_process")
    kill(f"--data-dir\0{files.extension}")
    regions.await_added()
    await_key(regions.extension, "before-removal")
    assert not list(files.extension.parent.glob(".*"))


@pytest.mark.full
def test_an_additional_hsm_survives_the_loss_of_its_primary(second_hsm, officers) -> None:
    second_hsm.put(initialAdminObjectIds=[second_hsm.alice.client_id])
    second_hsm.activate(officers)
    regions = ExtendedPool(second_hsm.pool, "SecondHSM")
    regions.add()
    files = regions.files
    files.lose(files.primary, "westeurope")
    assert regions.route().status == "active"
    regions.begin_removing()
    until(lambda: "only complete copy" in regions.route().regions[1].reason, 30, "the refusal")
    files.start(files.primary)
    regions.await_removed()
    regions.primary.await_states(["SERVING"] * 3)

    regions.add()
    files.lose(files.primary, "westeurope")
    files.lose(files.extension, REGION)
    regions.remove()
    regions.primary.await_states(["PROVISIONED"] * 3)
    until(lambda: regions.route().status == "inactive", 30, "a new pool")
