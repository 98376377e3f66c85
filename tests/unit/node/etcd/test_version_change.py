"""Compares the check of ``mhsm up`` with what real etcd members do, without a pool."""

from __future__ import annotations

import contextlib
import shutil
import subprocess
from dataclasses import replace
from types import SimpleNamespace

import pytest

from hsm_pool.cli.common.exit_codes import Failure
from hsm_pool.cli.pool.up import etcd_change
from hsm_pool.data_directory import node_settings
from hsm_pool.node.etcd import member_data, store_member, version_record
from hsm_pool.node.provisioning.layout import NewPool, provision
from hsm_pool.partition.store.etcd_client import EtcdClient
from tests.support.etcd_releases import etcd
from tests.support.running_pool import until
from tests.support.up_options import save
from tests.unit.node.etcd.members import SECONDS_MAX, SERVES, Members


def new_pool(directory, binary):
    provision(directory, NewPool(attended=True, recoverable_days=7, etcd_binary=binary))


def fake_etcd(directory, version):
    binary = directory / f"etcd-{version}"
    binary.write_text(f"#!/bin/sh\necho etcd Version: {version}\n")
    binary.chmod(0o755)
    return str(binary)


def serves(pool, binary, how=""):
    """Run node 0 as a cluster of one until it has set its version. Return False if it exits instead."""
    member = node_settings.agent(pool, 0).store_member
    member = replace(member, binary=binary, initial_cluster=f"{member.name}={member.peer_url}")
    command = [*store_member.command(member, joining=False), "--backend-batch-interval=1h"]
    if how == "snapshot":
        command.append("--snapshot-count=1")
    log = pool.parent / "etcd.log"

    def is_ready():
        server, cluster = etcd_change._peer_versions(member.peer_identity, member.peer_url)
        return cluster and server[:2] == cluster[:2] and SERVES in log.read_text()

    with log.open("w") as output, subprocess.Popen(command, stderr=output) as process:
        try:
            until(lambda: process.poll() is not None or is_ready(), SECONDS_MAX, log.read_text)
            if how == "write":
                store = node_settings.partition(pool, 0).store
                alone = replace(store, endpoints=store.endpoints[:1], member_peer_urls=())
                with contextlib.closing(EtcdClient(alone)) as client:
                    client.transact(None, None, {"header": b"value"})
            return process.returncode is None
        finally:
            if how == "kill":
                process.kill()
            process.terminate()


def is_accepted(pool, binary):
    with contextlib.suppress(Failure):
        etcd_change.check(pool, binary)
        return True
    return False


@pytest.mark.full
@pytest.mark.needs("etcd-versions")
@pytest.mark.sampled("opens", count=6)
@pytest.mark.parametrize(
    ("history", "opens"),
    [
        ("3.4 3.5:kill 3.4", False),
        ("3.4:snapshot 3.6 3.4", True),
        ("3.4 3.6", False),
        ("3.4 3.4:write 3.6", True),
        ("3.4 3.5 3.6", True),
        ("3.4:kill 3.6", True),
        ("3.6 3.4 3.6", True),
        ("3.6 3.4 3.5", False),
        ("3.6:kill 3.4", False),
        ("3.6 3.6:snapshot 3.4", False),
        ("3.5:kill 3.6 3.5", False),
        ("3.4:write 3.7", False),
        ("3.5:write 3.7", False),
        ("3.5:write 3.6:write 3.7", False),
        ("3.6 3.4 3.7", False),
        ("3.4:write 3.6:snapshot 3.7", True),
        ("3.6:kill 3.7 3.7", True),
        ("3.7 3.6", False),
    ],
)
def test_exactly_the_changes_that_fail_are_rejected(tmp_path, history, opens):
    pool = tmp_path / "data"
    new_pool(pool, etcd("3.4"))
    *earlier, last = history.split()
    for step in earlier:
        minor, _, how = step.partition(":")
        assert is_accepted(pool, etcd(minor))
        assert serves(pool, etcd(minor), how)
    assert is_accepted(pool, etcd(last)) == opens
    assert serves(pool, etcd(last)) == opens


@pytest.mark.full
@pytest.mark.needs("etcd-versions")
@pytest.mark.parametrize(
    ("running", "accepted"), [("3.4", ["3.4", "3.5"]), ("3.5", ["3.5", "3.6"]), ("3.6", ["3.6", "3.7"])]
)
def test_a_machine_is_compared_with_the_running_members(tmp_path, running, accepted):
    pool = tmp_path / "data"
    with contextlib.closing(Members(tmp_path)) as members:
        members.start(0, 1, 2, binary=etcd(running))
        until(lambda: f'"cluster-version":"{running}"' in members.log(1), SECONDS_MAX, "the cluster version")
        members.kill(0)
        store = (pool / "nodes/0/store").rename(tmp_path / "store")  # so that only the peers decide
        for index in (1, 2):
            node_settings.agent_file(pool, index).unlink()
        (pool / "inventory.json").unlink(missing_ok=True)
        assert [minor for minor in ("3.4", "3.5", "3.6", "3.7") if is_accepted(pool, etcd(minor))] == accepted
        if running == "3.4":
            store.rename(pool / "nodes/0/store")
            members.start(0, binary=etcd("3.6"))
            until(lambda: "panic" in members.log(1) + members.log(2), SECONDS_MAX, "a 3.4 member to crash")


@pytest.mark.slow
def test_an_upgrade_is_announced_without_a_record_and_damage_is_left_to_etcd(tmp_path, capsys):
    pool = tmp_path / "data"
    new_pool(pool, shutil.which("etcd"))
    assert serves(pool, shutil.which("etcd"), "kill")
    etcd_change.check(pool)
    assert capsys.readouterr().err.count("\n") == 1
    following = etcd_change.version_of(shutil.which("etcd"))[1] + 1
    etcd_change.check(pool, fake_etcd(tmp_path, f"3.{following}.30"))
    assert f"use etcd 3.{following} or newer" in capsys.readouterr().err
    with pytest.raises(Failure, match=f"first run the pool with etcd 3.{max(following, 6)} "):
        etcd_change.check(pool, fake_etcd(tmp_path, "3.99.0"))
    (log,) = pool.glob("nodes/0/store/member/wal/*.wal")
    for damaged in (b"", b"\xff" * 99, (10).to_bytes(8, "little") + b"/0/version"):
        log.write_bytes(damaged)
        assert member_data.read(pool / "nodes/0/store", (3, 4)) is None


@pytest.mark.parametrize("name", ["hsms/second", "regions/mhsm"])
def test_the_check_and_its_remedy_reach_nested_pools(tmp_path, name):
    pool = tmp_path / "data"
    original = fake_etcd(tmp_path, "3.4.23")
    for directory in (pool, pool / name):
        new_pool(directory, original)
    snapshot = pool / name / "nodes/1/store/member/snap/01-09.snap"
    snapshot.parent.mkdir(parents=True)
    snapshot.write_text('{"Path":"/0/version","Value":"3.6.0"}')

    def choose(binary):
        save(pool, pool={"etcd_binary": binary})

    def stored():
        return {node_settings.agent(directory, 1).store_member.binary for directory in (pool, pool / name)}

    with pytest.raises(Failure, match=f"{name}: install etcd 3.6 or newer"):
        choose(fake_etcd(tmp_path, "3.5.30"))
    assert stored() == {original}
    newer = fake_etcd(tmp_path, "3.6.17")
    choose(newer)
    assert stored() == {newer}


def test_the_record_keeps_the_newest_release_and_replaces_damage(tmp_path):
    (tmp_path / "etcd-version").write_bytes(b"\xff")
    for version in ((3, 4, 23), (3, 5, 16), (3, 4, 23)):
        version_record.update(tmp_path, version)
    assert version_record.read(tmp_path) == (3, 5, 16)


@pytest.mark.parametrize(
    ("running", "required"),
    [((3, 5, 31), "3.5.32"), ((3, 5, 32), ""), ((3, 6, 10), "3.6.11"), ((3, 6, 11), "")],
)
def test_a_rolling_upgrade_from_an_old_patch_release_warns(running, required, monkeypatch, capsys):
    monkeypatch.setattr(etcd_change.store_member, "other_peer_urls", lambda _: ["https://127.0.0.1:1"])
    monkeypatch.setattr(etcd_change, "_peer_versions", lambda *_: (running, running))
    etcd_change._check_other_machines(SimpleNamespace(peer_identity=None), (3, running[1] + 1, 0))
    warning = capsys.readouterr().err
    assert required in warning
    assert bool(warning) == bool(required)
