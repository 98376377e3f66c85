"""One disk of a pool that failed during writes, and a quorum, give a pool with every acknowledged key."""

from __future__ import annotations

import itertools
import os
import random
import re
import shutil
import signal
import subprocess
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, suppress

import pytest

from hsm_pool.client import calls
from hsm_pool.client.pool import Pool
from hsm_pool.errors import KeyNotUsable, MHSMError
from hsm_pool.node.disk_recovery import keyspace, survey
from hsm_pool.node.process_control.processes import is_running
from hsm_pool.tools.chaos import own_disk
from hsm_pool.tools.chaos.checkers.secrets import Scanner, files_under
from mhsm.record.v1 import record_pb2
from tests.support import canaries
from tests.support.etcd_releases import etcd
from tests.support.running_pool import ROOT, RunningPool, until
from tests.support.store_access import StoreAccess

pytestmark = [pytest.mark.pool(own=True), pytest.mark.slow, pytest.mark.independent]
OTHER_ETCD = [pytest.mark.full, pytest.mark.needs("etcd-versions")]
CASES = [
    ("kill", ""),
    *(
        pytest.param(*case, marks=OTHER_ETCD)
        for case in itertools.product(("kill", "power-cut"), ("3.4", "3.7"))
    ),
]


def fail_during_writes(pool, disk):
    """Return the acknowledged keys. etcd's database then has some of them, and only its log the others."""
    acknowledged = []
    numbers = itertools.count()
    processes = pool.processes()
    has_failed = False

    def write(client):
        while not has_failed:
            with suppress(MHSMError):
                key = client.create_key(f"k{next(numbers)}", key_type="EC", curve="P-256")
                acknowledged.append(key.name)

    with Pool(pool.connection, timeout_seconds=2.0) as client, ThreadPoolExecutor(4) as threads:
        writers = threads.map(write, [client] * 4)
        try:
            until(lambda: len(acknowledged) > 150, 120, "writes")
            if disk:
                disk.lose_power()
            for process_id in processes:
                pool.signal_process(process_id, signal.SIGKILL)
        finally:
            has_failed = True
        list(writers)
    until(lambda: not any(map(is_running, processes)), 60, "the processes exit")
    if disk:
        disk.mount_again()
    return acknowledged


def newest_head_in_log(store):
    """Search the log's bytes for a whole put of the head, independently of the product's reader."""
    content = b"".join(path.read_bytes() for path in store.glob("member/wal/*.wal"))
    puts = re.finditer(rb"/head\x12(.)", content, re.DOTALL)
    values = (content[put.end() : put.end() + put[1][0]] for put in puts)
    return max(record_pb2.Head.FromString(value).sequence for value in values if value[-1])


def fingerprint(directory):
    return {path: (path.stat().st_ctime_ns, path.stat().st_size) for path in directory.rglob("*")}


@pytest.mark.sampled("fault")
@pytest.mark.parametrize(("fault", "version"), CASES)
def test_the_newest_disk_has_every_acknowledged_write(tmp_path, officers, monkeypatch, fault, version):
    with ExitStack() as stack:
        disk = None
        if fault == "power-cut":
            if why := own_disk.why_unavailable():
                pytest.skip(why)
            disk = own_disk.OwnDisk(tmp_path)
            disk.create()
            stack.callback(disk.unmount)
        options = ("--testing", *(("--etcd", etcd(version)) if version else ()))
        old = RunningPool(tmp_path / "mounted/old", attended=False, options=options)
        with ExitStack() as running:
            running.callback(old.down)
            old.activate(officers, 2)
            secrets, shares = canaries.learn_secrets(old, officers)
            secrets["imported key"] = os.urandom(32)
            with old.client() as client:
                client.import_key("revoked", key_bytes=secrets["imported key"])
                client.update_key("revoked", key_attributes=calls.attributes(enabled=False))
            with pytest.raises(keyspace.Unusable, match="etcd is using"):
                survey.read_newest([old.directory])
            acknowledged = fail_during_writes(old, disk)
            running.pop_all()
        if disk:
            subprocess.run(["mount", "-o", "remount,ro", disk.directory], check=True)
        before = fingerprint(old.directory / "nodes")
        disks = [survey.read_newest([node])[0] for node in old.directory.glob("nodes/*")]
        assert [each.sequence for each in disks] == [newest_head_in_log(each.path) for each in disks]
        newest = max(disks, key=lambda each: each.sequence)

        written = tmp_path / "written"
        written.mkdir()
        monkeypatch.setenv("TMPDIR", str(written))
        new = RunningPool(
            written / "new", attended=False, options=(f"--recover-from={newest.path}", *options)
        )
        stack.callback(new.down)
        assert new.states() == ["PROVISIONED"] * 3
        assert len(list(written.rglob("disk-copy"))) == 3
        assert_no_secret(written, secrets, shares)
        new.unlock(officers[1:])
        with new.client() as client:
            assert set(acknowledged) <= {key.name for key in client.list_keys()}
            with pytest.raises(KeyNotUsable):
                client.wrap_key("revoked", "A256KW", bytes(32))
        new.mhsm("audit", "verify")
        for audit in new.directory.glob("nodes/*/audit"):
            records = b"".join(path.read_bytes() for path in files_under(audit))
            assert f'"sourceDigest":"{newest.digests[newest.sequence].hex()}"'.encode() in records
        new.down()
        assert_no_secret(written, secrets, shares)
        assert fingerprint(old.directory / "nodes") == before


def assert_no_secret(directory, secrets, shares):
    """G3."""
    scanner = Scanner(secrets, shares)
    assert not [hit for path in files_under(directory) for hit in scanner.scan_file(path)]


@pytest.mark.needs("etcdctl")
@pytest.mark.sampled(count=2)
@pytest.mark.parametrize("version", [pytest.param(v, marks=OTHER_ETCD) for v in ("3.4", "3.5", "3.6", "3.7")])
def test_the_files_yield_what_etcd_serves(make_pool, tmp_path, seed, version):
    """Across overwrites, deletions, large values, several log segments, and a snapshot file."""
    draw = random.Random(seed)
    pool = make_pool(options=("--testing", "--etcd", etcd(version)))
    connection = pool.connection
    with StoreAccess(connection) as store:
        for _ in range(1300):
            put, deleted = (f"value/{number}" for number in draw.sample(range(600), 2))
            store.write({put: draw.randbytes(draw.choice([10, 3000, 180_000]))}, (deleted,))
        expected = {
            f"/mhsm/{connection.pool_id}/{key}".encode(): value for key, value in store.dump().items()
        }
    files = connection.store
    tls = ["--cacert", files["ca_file"], "--cert", files["certificate_file"], "--key", files["key_file"]]
    etcdctl = [
        ROOT / ".programs/etcdctl/usr/bin/etcdctl",
        "--endpoints",
        connection.partitions[0].store_endpoint,
    ]
    member = pool.directory / "nodes/0/store"
    with pool.paused(0, "store_member"):
        shutil.copytree(member, tmp_path / "store")
    subprocess.run([*etcdctl, *tls, "snapshot", "save", tmp_path / "snapshot.db"], check=True, timeout=120)
    assert len(list(member.glob("member/wal/*.wal"))) > 1
    assert keyspace.read_member(tmp_path / "store").values == expected
    assert keyspace.read_database(tmp_path / "snapshot.db").values == expected
    os.truncate(tmp_path / "snapshot.db", 100_000)
    with pytest.raises(keyspace.Unusable, match="truncated"):
        keyspace.read_database(tmp_path / "snapshot.db")
