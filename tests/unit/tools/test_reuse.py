"""The fingerprints, allowlist, locks and limits of reusable pools."""

import json
import os
import pickle
import signal
import subprocess
import sys
import tempfile
import time
from datetime import UTC, datetime
from types import SimpleNamespace

import pytest
from cryptography import x509
from cryptography.hazmat.primitives import hashes
from cryptography.hazmat.primitives.asymmetric import ec
from cryptography.hazmat.primitives.serialization import NoEncryption, pkcs12

from hsm_pool import limits, seed
from hsm_pool.common.files.file_locks import try_lock
from hsm_pool.partition.audit.record import own_record
from hsm_pool.seed import schema
from hsm_pool.tools.reuse import fingerprint, leases, reaper, seeded_state
from hsm_pool.tools.reuse.slots import Slot, all_slots
from mhsm.audit.v1 import audit_pb2

FILES = {
    "seed.yaml": "vaults: {kv1: {secrets: {a: old, b: {file: secret.txt}}}}\n"
    "deployments: [{template: main.json, parameters_file: values.json, azd: true}]",
    "secret.txt": "old",
    "main.json": json.dumps(
        {"parameters": {"p": {"type": "string", "defaultValue": "old"}}, "resources": []}
    ),
    "values.json": json.dumps({"parameters": {"p": {"value": "old ${STAGE}"}}}),
    "simulator/module.py": "old",
}


@pytest.fixture(autouse=True)
def temporary_directory(tmp_path, monkeypatch):
    monkeypatch.setattr(tempfile, "tempdir", str(tmp_path))


def idle_slot(name, idle_seconds):
    slot = Slot.create(name)
    slot.snapshot.touch()
    os.utime(slot.snapshot, (0, time.time() - idle_seconds))
    return slot


@pytest.mark.parametrize("changed", [*FILES, "STAGE", "--strict"])
def test_each_input_changes_the_fingerprint(tmp_path, monkeypatch, changed):
    def compute():
        loaded = seed.load(tmp_path / "seed.yaml")
        assert pickle.loads(pickle.dumps(loaded)) == loaded  # noqa: S301 - this is how mhsm up receives it
        return fingerprint.compute(options, [loaded])

    (tmp_path / "simulator").mkdir()
    for name, content in FILES.items():
        (tmp_path / name).write_text(content)
    monkeypatch.syspath_prepend(tmp_path)
    monkeypatch.setattr(fingerprint, "_PACKAGES", ["simulator"])
    options = []
    before = compute()
    assert compute() == before
    if changed in FILES:
        (tmp_path / changed).write_text(FILES[changed].replace("old", "newer"))
    elif changed == "STAGE":
        monkeypatch.setenv(changed, "newer")
    else:
        options.append(changed)
    assert compute() != before


def test_the_fingerprint_ignores_the_path_and_comments_of_a_seed(tmp_path):
    text = "vaults:\n  kv1:\n    secrets:\n      a: b #causes a warning\n"
    (tmp_path / "a.yaml").write_text(text)
    (tmp_path / "b.yaml").write_text(f"# a comment\n{text}")
    first, second = (schema.load(tmp_path / name) for name in ("a.yaml", "b.yaml"))
    assert fingerprint.compute([], [first]) == fingerprint.compute([], [second])


def test_a_pool_is_not_kept_if_an_input_changes_during_its_start(tmp_path, monkeypatch):
    def save(slot, _):
        slot.snapshot.touch()
        return "", []

    trusted = tmp_path / "ca.crt"
    monkeypatch.setenv("SSL_CERT_FILE", str(trusted))
    monkeypatch.setattr(seeded_state, "prepare", save)
    with leases.lease([], [], lambda _: trusted.write_text("new"), allow_threads=True) as lease:
        assert "changed during the start" in lease.message
        assert not Slot(lease.directory.parent).last_used()


@pytest.mark.full
def test_ctrl_c_during_a_reset_prints_no_traceback():
    slot = Slot.create(fingerprint.compute(["--name=None"], []))
    slot.snapshot.touch()
    slot.pool.mkdir()
    os.mkfifo(slot.pool / "connection.json")  # the reset blocks when it reads this file
    command = [sys.executable, "-m", "hsm_pool.cli", "run", "--temporary", "--reuse", "true"]
    variables = os.environ | {"TMPDIR": tempfile.gettempdir()}
    with (
        subprocess.Popen(
            ["env", "--default-signal=INT", *command],
            env=variables,
            stderr=subprocess.PIPE,
            text=True,
            process_group=0,
        ) as run,
        (slot.pool / "connection.json").open("w"),
    ):
        os.killpg(run.pid, signal.SIGINT)
        assert run.communicate(timeout=60)[1].strip() == "mhsm: interrupted"
    assert run.returncode == 130


def test_the_fingerprint_of_a_pfx_file_changes_only_with_the_file(tmp_path):
    file, name = tmp_path / "web.pfx", x509.Name.from_rfc4514_string("CN=web")
    content, found = {"vaults": {"kv1": {"certificates": {"web": {"file": str(file)}}}}}, set()
    dates = [datetime(year, 1, 1, tzinfo=UTC) for year in (2020, 2090)]
    for count in (1, 2):
        key = ec.generate_private_key(ec.SECP256R1())
        leaf = x509.CertificateBuilder(name, name, key.public_key(), 1, *dates).sign(key, hashes.SHA256())
        file.write_bytes(pkcs12.serialize_key_and_certificates(None, key, leaf, None, NoEncryption()))
        found |= {fingerprint.compute([], [seed.load(content)]) for _ in range(2)}
        assert len(found) == count


def test_a_record_of_the_partition_itself_prevents_reuse(tmp_path):
    line = own_record("AuditLogResume", "spiffe://pool/partition/0", 0, lostRecords=0)
    responses = {
        "GetCheckpoint": audit_pb2.GetCheckpointResponse(size=1),
        "QueryRecords": audit_pb2.QueryRecordsResponse(records=[{"json": line}], next_index=1),
    }
    pool = SimpleNamespace(call=lambda call, _: responses[call.method])
    (tmp_path / "positions").write_text("[0, 0, 0]")
    with pytest.raises(seeded_state._NotReusable, match="does not undo the operation AuditLogResume"):
        seeded_state._check_logs(pool, tmp_path / "positions")


def test_a_pool_that_cannot_be_checked_is_replaced(monkeypatch):
    def fail(_):
        raise KeyError("field")

    monkeypatch.setattr(seeded_state, "load_running", fail)
    monkeypatch.setattr(reaper, "ensure_running", lambda _: None)
    slot, started = idle_slot(fingerprint.compute([], []), 0), []
    with leases.lease([], [], started.append, allow_threads=True) as lease:
        assert started == [lease.directory] != [slot.pool]
    assert not slot.last_used()


def test_the_reaper_leaves_a_pool_that_a_run_has_locked():
    slot = idle_slot("a", limits.REUSE_IDLE_SECONDS + 1)
    with try_lock(slot.path):
        assert not reaper.remove_if_due(slot)
    assert time.time() - slot.last_used() < limits.REUSE_IDLE_SECONDS
    assert reaper.remove_if_due(slot)  # it has no supervisor
    with try_lock(slot.path) as descriptor:
        assert descriptor is None


@pytest.mark.parametrize(
    ("name", "kept"), [("a", limits.REUSE_POOLS_MAX - 1), ("b", limits.REUSE_OTHER_POOLS_MAX)]
)
def test_the_least_recently_used_pools_are_retired(name, kept):
    slots = [idle_slot(name, 10 + age) for age in range(12)]
    leases.retire_excess(idle_slot("a", 0), time.time())
    assert [slot for slot in slots if slot.last_used()] == slots[:kept]


def test_a_directory_that_is_not_private_is_rejected(tmp_path):
    parent = Slot.create("a").path.parent
    parent.chmod(0o750)
    with pytest.raises(PermissionError, match="mode 0700"):
        all_slots()
    parent.chmod(0o700)
    parent.symlink_to(parent.rename(tmp_path / "elsewhere"))
    with pytest.raises(PermissionError, match="your own directory"):
        all_slots()
