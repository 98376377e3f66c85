"""By default, the controller replaces a lost or hung node, and nothing else (G1, G5)."""

from __future__ import annotations

import json
import os
import shutil
import signal
import socket
import time
from contextlib import contextmanager

import pytest

from fabric_controller.controller import read_status_file
from hsm_pool.client.connection import load_connection
from hsm_pool.client.pool import Pool
from hsm_pool.common import held_faults
from hsm_pool.node.readiness import read_metrics
from hsm_pool.tools.demo.workload import Workload
from tests.integration.status import sites
from tests.support.file_systems import in_lower_layer, protected
from tests.support.kernel import needs_mounts
from tests.support.loopback_machines import ALL
from tests.support.running_pool import until

pytestmark = [pytest.mark.pool, pytest.mark.slow, pytest.mark.timeout(600), pytest.mark.independent]
full_only = pytest.mark.full


@pytest.fixture
def site(request, tmp_path):
    """An attended pool. With the parameter "ThreeMachines", the operator's directory has no controller."""
    with getattr(sites, getattr(request, "param", "OneMachine"))(tmp_path, attended=True) as site:
        site.healing = ""
        site.prepare()
        await_healing(site, "READY")
        yield site


def status(site):
    return json.loads(site.status("--json").stdout)


def await_healing(site, state, seconds=30):
    until(lambda: status(site)["auto_heal"] == state, seconds, lambda: f"{state}: {site.status()}")


def await_condition(site, index, condition, seconds=30):
    def seen():
        partitions = read_status_file(site.directory(0) / "fabric")["partitions"]
        return partitions[index]["node_condition"] == condition

    until(seen, seconds, lambda: f"{condition}: {site.run_fabric('status').stdout}")


def history(site):
    lines = (site.directory(0) / "fabric/journal").read_text().splitlines(keepends=True)
    return [json.loads(line.partition(" ")[2]) for line in lines if line.endswith("\n")]


def repairs(site):
    """Omit a repair that began again before its first command, as one does if etcd elects a new leader."""
    entries = history(site)
    kinds = [entry["kind"] for entry in entries]
    return [
        (entry["partition"], entry["automatic_repair"])
        for number, entry in enumerate(entries)
        if "automatic_repair" in entry and kinds[number + 1 : number + 3] != ["abandon", "goal"]
    ]


def send(site, index, name, number):
    os.kill(site.node(index).process_ids[name], number)


@contextmanager
def under_load(site):
    """Assert that no call fails, and that no acknowledged write is lost."""
    workload = Workload(site.operator, "keys/first", seed=1)
    workload.pause_seconds = 0.1
    workload.start()
    try:
        yield
    finally:
        workload.stop()
    assert (workload.crypto.errors, workload.writes.errors) == ({}, {})
    with Pool.connect(site.operator) as pool:
        assert workload.ledger.lost(pool) == []


@contextmanager
def repaired(site, what, seconds):
    """Wait until the controller has repaired what the block does, and print how long that took."""
    before = sum(entry["kind"] == "done" for entry in history(site))
    yield
    began = time.monotonic()
    until(
        lambda: sum(entry["kind"] == "done" for entry in history(site)) > before,
        seconds,
        lambda: str(history(site)),
    )
    until(lambda: status(site)["failure_tolerance"] == 1, 10, lambda: str(site.status()))
    print(f"{what}: the failure tolerance is back after {time.monotonic() - began:.1f} s")


def lose_store(site, index):
    shutil.rmtree(site.node_directory(index) / "store")


def lose_everything(site, index):
    for name in ("partition", "store_member"):  # keeps the files from changing
        send(site, index, name, signal.SIGSTOP)
    for name in ("store", "partition", "audit"):
        shutil.rmtree(site.node_directory(index) / name)
    send(site, index, "node_agent", signal.SIGKILL)


def overwrite_database(site, index):
    send(site, index, "store_member", signal.SIGSTOP)
    with (site.node_directory(index) / "store/member/snap/db").open("r+b") as file:
        file.write(b"x" * 20_000)
    send(site, index, "store_member", signal.SIGKILL)


def damage_counter(site, index):
    (site.node_directory(index) / "partition/incarnation").write_bytes(b"\0")
    send(site, index, "partition", signal.SIGKILL)


def test_a_lost_store_is_replaced_and_the_repair_is_recorded(site):
    with under_load(site), repaired(site, "a lost store", 30):
        lose_store(site, 1)
    assert repairs(site) == [(1, "DATA_LOST")]
    assert (site.node_directory(1) / "partition.replaced-1/head").exists()
    audited = site.run(f"mhsm audit query --operation Heal --json --data-dir {site.operator}").stdout
    assert '"automaticRepair": "DATA_LOST"' in json.dumps(list(map(json.loads, audited.splitlines())))
    metrics = [
        read_metrics(entry.metrics_endpoint, 20) for entry in load_connection(site.operator).partitions
    ]
    assert sum('mhsm_automatic_repairs_total{node="1"} 1.0' in text for text in metrics) == 1

    site.use("mhsm kill 0 --what store --signal STOP")
    await_condition(site, 0, "FAULT_HELD")
    site.use("mhsm kill 0 --what node --signal CONT")
    assert not held_faults.read(site.operator)

    site.use("mhsm up --no-auto-heal")
    lose_store(site, 2)
    await_condition(site, 2, "DATA_LOST")
    assert "data lost" in site.run_fabric("status").stdout
    assert json.loads(site.run_fabric("status", "--json").stdout)["auto_heal"] is None
    assert len(repairs(site)) == 1


@full_only
@pytest.mark.sampled
@pytest.mark.parametrize("site", ["OneMachine", "ThreeMachines"], indirect=True)
@pytest.mark.parametrize("first", [lose_store, damage_counter])
def test_an_attended_pool_loses_each_disk_in_turn(site, first):
    with under_load(site):
        for index, damage in zip(ALL, (lose_everything, first, overwrite_database), strict=True):
            with repaired(site, damage.__name__, 30):
                damage(site, index)
    assert repairs(site) == [(index, "DATA_LOST") for index in ALL]


@full_only
@pytest.mark.sampled
@pytest.mark.parametrize("site", ["OneMachine", "ThreeMachines"], indirect=True)
def test_a_hung_member_and_a_hung_partition_are_replaced(site):
    with under_load(site):
        for index, name in enumerate(("store_member", "partition")):
            with repaired(site, f"a hung {name}", 120):
                send(site, index, name, signal.SIGSTOP)
    assert repairs(site) == [(0, "MEMBER_HUNG"), (1, "PARTITION_HUNG")]


@full_only
@needs_mounts
def test_a_pool_in_an_images_layer_is_repaired(site):
    site.use("mhsm down")
    site.cleanup.enter_context(in_lower_layer(site.operator))
    site.start()
    with repaired(site, "a lost log", 60):
        shutil.rmtree(site.node_directory(1) / "store/member/wal")
    assert (site.node_directory(1) / "store.replaced-1/member/snap/db").exists()


@full_only
@needs_mounts
def test_a_repair_waits_while_the_nodes_directory_is_append_only(site):
    with repaired(site, "a lost log", 60), protected(site.node_directory(1), "append-only"):
        await_healing(site, "NEEDS_OPERATOR", 90)  # a healthy node reports only with each long poll
        assert "node 1 could not finish" in site.run_fabric("status", "--json").stdout
        shutil.rmtree(site.node_directory(1) / "store/member/wal")
        await_condition(site, 1, "NEEDS_OPERATOR", 60)
        assert "REPAIR_BLOCKED" in [finding["code"] for finding in status(site)["findings"]]
        assert repairs(site) == []


@full_only
def test_the_status_shows_why_an_agent_fails_after_its_admission(site):
    in_the_way = site.node_directory(1) / "store.replaced-1.partial"
    in_the_way.touch()
    with repaired(site, "a lost log", 60):
        shutil.rmtree(site.node_directory(1) / "store/member/wal")
        until(lambda: f"File exists: '{in_the_way}'" in site.status().stdout, 60, lambda: str(site.status()))
        in_the_way.unlink()


@full_only
def test_a_held_fault_a_used_port_and_a_tampered_file_are_left_alone(site):
    site.use("mhsm fault hold kill-store --partition 0")
    await_healing(site, "FAULT_HELD")
    host, _, port = site.node(0).store_endpoint.rpartition(":")
    with socket.create_server((host, int(port))):
        site.run(f"mhsm fault release --timeout 0 --data-dir {site.operator}")
        until(lambda: site.node(0).failures["store_member"] >= 8, 60, "the member keeps failing")
        await_healing(site, "NOT_CURABLE")
    await_healing(site, "READY")

    send(site, 2, "partition", signal.SIGSTOP)
    (site.node_directory(2) / "partition/head").write_bytes(b"x" * 1024)
    send(site, 2, "partition", signal.SIGKILL)
    await_healing(site, "NEEDS_OPERATOR")
    lose_store(site, 2)
    until(lambda: status(site)["partitions"][2]["store_disk_lost"], 30, "the agent notices the loss")
    await_healing(site, "NEEDS_OPERATOR")
    assert repairs(site) == []
