"""G1, G2: a pool that has split on 1.9 opens, names the fork, and keeps the writes of both sides."""

from __future__ import annotations

import re
import shlex

import pytest

from hsm_pool.client.pool import Pool
from hsm_pool.errors import KeyNotFound
from tests.integration.node.etcd_procedures.procedures import member_of, others_paused
from tests.integration.status import sites
from tests.integration.status.scripted_operator import Ending, Operator, read_findings
from tests.support import etcd_by_hand as by_hand
from tests.support.loopback_machines import ALL
from tests.support.running_pool import until
from tests.upgrade.released import VERSION_1_9
from tests.upgrade.stored_pool import ACTIVATION

pytestmark = [pytest.mark.pool(count=2), pytest.mark.slow, pytest.mark.full, pytest.mark.needs("etcdctl")]


def create_key(site, name, partition):
    with site.client(partition) as client:
        client.create_key(name, key_type="EC", curve="P-256")


def split(site, released):
    """Restore node 2 as etcd's manual says, and write to each side."""
    snapshot = site.home / "snapshot.db"
    up = f"mhsm up --data-dir {site.operator}"
    released.commands(up, *(f"{line} --data-dir {site.operator}" for line in ACTIVATION), home=site.home)
    by_hand.retry(member_of(site, 0), "snapshot", "save", snapshot)
    released.commands(f"mhsm down --data-dir {site.operator}", home=site.home)
    by_hand.restore(snapshot, member_of(site, 2), with_cluster_flags=False)
    released.commands(up, home=site.home)
    with others_paused(
        site, "partition", "store_member"
    ):  # so that only partition 2 uses the restored member
        create_key(site, "minority", 2)
    create_key(site, "majority", 0)
    with site.client(0) as client, pytest.raises(KeyNotFound):
        client.get_key("keys/minority")


def begin_new_audit_log(site):
    directory = f"--data-dir {site.operator}"
    assert "differ" in site.run(f"mhsm audit verify {directory}", codes=(6,)).stderr
    site.use("mhsm down")
    assert "KeyCreate" in site.run(f"mhsm audit query --partition 2 --key minority {directory}").stdout
    (site.node_directory(2) / "audit").rename(site.home / "archive")
    site.up()
    (log_id,) = set(
        re.findall(r"--known-lost (\w{32})", site.run(f"mhsm audit verify {directory}", codes=(6,)).stderr)
    )
    site.use(f"mhsm audit verify --known-lost {log_id}")


def test_the_advice_keeps_the_writes_of_both_sides(program_of, tmp_path):
    site = sites.OneMachine(tmp_path, attended=False)
    rescue = sites.OneMachine(tmp_path, attended=False)
    rescue.operator = tmp_path / "rescue"

    def follow(steps):
        recover, replace = steps
        assert not recover["discards_data"]
        assert replace["discards_data"]
        line = shlex.join(recover["command"]).replace("DATA_DIRECTORY", str(site.operator))
        site.run(line.replace("NEW_DIRECTORY", str(rescue.operator)))
        rescue.unlock(
            "mhsm security-domain upload --security-domain security-domain.json --attempt-output attempt.json"
        )
        rescue.use("mhsm key backup minority --output minority.backup")
        site.use("mhsm key restore --file minority.backup")
        assert site.run_fabric(*replace["command"][1:]).returncode == 0

    with site, rescue:
        site.create()
        site.running.update(ALL)
        split(site, program_of(VERSION_1_9))
        # The processes still run 1.9, and each side has one further transaction.
        status = until(lambda: (found := read_findings(site))["findings"] and found, 60, "a finding")
        assert (status["findings"][0]["code"], status["failure_tolerance"]) == ("STORE_FORKED", 0)
        assert Operator(site, {"STORE_FORKED": follow}, may_discard=False).follow() is Ending.HEALTHY
        for index in ALL:
            with Pool.connect(site.operator, partition=index) as client:
                for name in ("minority", "majority"):
                    client.sign(f"keys/{name}", "ES256", bytes(32))
        begin_new_audit_log(site)
