"""G1: after damage to any file, the pool has its data and restrictions, or names the file and a remedy."""

from __future__ import annotations

import hmac
import json
import os
import shutil
import signal
import ssl
import subprocess
from contextlib import closing
from pathlib import Path

import pytest

from hsm_pool.cli.common.exit_codes import Failure
from hsm_pool.client.region_files import RegionFiles
from hsm_pool.cloud.documents import DocumentStore
from hsm_pool.cloud.resource_manager import state
from hsm_pool.cloud.routing import routes
from hsm_pool.common import settings
from hsm_pool.data_directory import cloud_settings
from hsm_pool.data_directory.issuer_files import load_or_create_key
from hsm_pool.node.cloud import extension_pool
from hsm_pool.node.etcd.store_disk import StoreDisk
from hsm_pool.node.files import table
from hsm_pool.node.files.table import Recovery
from hsm_pool.node.node_agent import exit_notice, partition_admission
from hsm_pool.node.provisioning import ports
from hsm_pool.partition.audit.history import CheckpointHistory
from hsm_pool.partition.audit.log import AuditLog
from hsm_pool.partition.audit.witness import Witness
from hsm_pool.partition.runtime.command_counter import CommandCounter
from hsm_pool.partition.store.state_file import StateDirectory
from hsm_pool.tools.development import development_firmware
from tests.support.extended_pool import store_extension
from tests.support.fabric_access import drain_now, replace_now
from tests.support.file_damage import WAYS, damage, start_without_processes
from tests.support.firmware import release
from tests.support.gateway_client import GatewayClient
from tests.support.running_pool import mhsm, until

pytestmark = [pytest.mark.pool, pytest.mark.slow]

SEED = {"keys": {"signer": "P-256"}, "vaults": {"kv1": {"secrets": {"s": "v"}}}, "principals": ["app"]}
HSM = "/resourceGroups/mhsm/providers/Microsoft.KeyVault/managedHSMs/mhsm"


def run(pool, *arguments, check=True):
    return mhsm(*arguments, "--data-dir", str(pool.directory), check=check)


@pytest.fixture(scope="module")
def filled(make_pool, tmp_path_factory):
    pool = make_pool(attended=False, options=("--activate", "--payment"))
    seed = tmp_path_factory.mktemp("seed") / "seed.json"
    seed.write_text(json.dumps(SEED))
    run(pool, "up", "--seed-file", str(seed), "--azure-policy", "landing-zone-audit")
    development_firmware.create_if_missing(pool.directory)
    owner = GatewayClient(pool.directory)
    closed = {"properties": {"publicNetworkAccess": "Disabled"}}
    until(lambda: owner.call("PATCH", owner.subscription + HSM, closed).status < 300, 30, "the rules")
    return pool


@pytest.fixture
def stopped(filled):
    filled.down()
    return filled


def assert_serves_with_its_data_and_restrictions(pool):
    owner = GatewayClient(pool.directory)
    assert owner.call("GET", "https://kv1.vault.azure.net/secrets/s").value["value"] == "v"
    assert owner.call("GET", "https://mhsm.managedhsm.azure.net/keys/signer").status == 403
    with pool.client() as client:
        assert client.get_key("keys/signer")


def test_reissued_files(stopped):
    for name, way in {
        "nodes/1/pki/client.crt": "empty",
        "nodes/2/pki/client.key": "missing",
        "nodes/0/partition.json": "truncated",
        "nodes/0/store-member.json": "empty",
        "nodes/2/partition/platform-seal": "truncated",
        "clients/administrator.key": "empty",
        "token-issuer/issuer.key": "empty",
        "token-issuer/signing-key.json": "empty",
        "pki/storage-ca.key": "truncated",
        "pki/client-ca.crt": "missing",
        "policy/firewall.json": "missing",
        table.FIRMWARE_ROOT: "truncated",
        "cloud.json": "missing",
        "pool.json": "missing",
    }.items():
        damage(stopped.directory / name, way)
    assert stopped.up()["states"] == ["SERVING"] * 3
    assert_serves_with_its_data_and_restrictions(stopped)
    assert "damaged_files" not in json.loads(run(stopped, "status", "--json").stdout)
    assert [name for name in files_in(stopped.directory) if not table.kind_of(name)] == []


@pytest.mark.full
@pytest.mark.sampled(count=2)
@pytest.mark.parametrize(
    ("index", "name", "way", "reported"),
    [
        # The reason depends on whether another case has already replaced this partition.
        (0, "partition/incarnation", "missing", "partition 0: "),
        (1, "partition/incarnation", "empty", "nodes/1/partition/incarnation is empty"),
        (2, "partition/head", "missing", "the state file of this partition is missing"),
        (0, "store/member/wal/*.wal", "empty", "the data of its store member is lost"),
        (2, "store/member/snap/db", "truncated", "nodes/2/store"),
    ],
)
def test_a_file_that_a_replacement_rebuilds(stopped, index, name, way, reported):
    (file,) = stopped.directory.glob(f"nodes/{index}/{name}")
    damage(file, way)
    run(stopped, "up", check=False)
    assert_serves_with_its_data_and_restrictions(stopped)
    output = ""

    def suggests_replacement():
        nonlocal output
        status = run(stopped, "status", check=False)
        output = status.stdout + status.stderr
        return reported in output and f"next: mhsm-fabric replace {index}" in output

    until(suggests_replacement, 60, lambda: output)
    if f"next: mhsm-fabric drain {index}" in output:
        drain_now(stopped, index)
    replace_now(stopped, index, "--yes")
    stopped.await_states(["SERVING"] * 3)


@pytest.mark.full
@pytest.mark.failed_thread("nodes/0/logs: thread key-search failed with OSError")
def test_a_file_that_one_node_requires(stopped):
    file = stopped.directory / "nodes/0/platform/sealing.key"
    copy = file.read_bytes()
    damage(file, "truncated")
    up = run(stopped, "up", check=False)
    assert up.returncode == 5
    assert f"does not stay up: {file} is damaged" in up.stderr
    assert "restore the file from a copy" in up.stderr
    assert_serves_with_its_data_and_restrictions(stopped)
    (reported,) = json.loads(run(stopped, "status", "--json").stdout)["damaged_files"]
    assert reported["file"] == str(file)
    file.write_bytes(copy)
    stopped.await_states(["SERVING"] * 3)
    assert stopped.up()["states"] == ["SERVING"] * 3


@pytest.mark.full
def test_a_syntax_error_in_the_settings_of_one_node(stopped):
    file = stopped.directory / "nodes/0/partition.json"
    correct = file.read_text()
    file.write_text(correct.replace('"index"', "index"))
    up = run(stopped, "up", "--payment", check=False)
    assert up.returncode == 5
    assert f"does not stay up: {file} is invalid: it must be JSON: Expecting property name" in up.stderr
    assert "correct the error" in up.stderr
    assert_serves_with_its_data_and_restrictions(stopped)
    file.write_text(correct)
    stopped.await_states(["SERVING"] * 3)


@pytest.mark.full
def test_an_attended_pool_is_unlocked_without_its_damaged_node(make_pool):
    pool = make_pool(attended=True, options=("--activate",))
    pool.down()
    damage(pool.directory / "nodes/0/pki/peer.key", "missing")
    assert "nodes/0/pki/peer.key is missing" in run(pool, "up", "--activate", check=False).stderr
    assert run(pool, "status").returncode == 0


@pytest.mark.full
def test_a_file_that_the_pool_requires(stopped):
    file = stopped.directory / table.RESOURCES
    file.unlink()
    up = run(stopped, "up", check=False)
    assert up.returncode == 1
    assert f"{file} is missing" in up.stderr
    assert f"next: mhsm up --accept-loss {file}" in up.stderr
    run(stopped, "up", "--accept-loss", str(file))
    assert_serves_with_its_data_and_restrictions(stopped)


@pytest.mark.full
def test_damaged_settings_of_a_running_pool_need_a_restart(filled):
    filled.up()
    damage(filled.directory / "pool.json", "truncated")
    rejected = run(filled, "up", check=False).stderr
    assert "pool.json is damaged: it must be JSON" in rejected
    assert "hint: restart the pool" in rejected
    filled.down()
    assert filled.up()["states"] == ["SERVING"] * 3


@pytest.mark.full
def test_a_lost_region(stopped):
    files = RegionFiles(stopped.directory, "mhsm")
    store_extension(files, state.Extension("uksouth", "first"))
    extension_pool.prepare(files, "uksouth", "local")
    shutil.rmtree(files.extension)
    up = run(stopped, "up", check=False)
    assert up.returncode == 1
    assert f"next: mhsm up --accept-loss {files.extension}" in up.stderr
    run(stopped, "up", "--accept-loss", str(files.extension))
    assert_serves_with_its_data_and_restrictions(stopped)
    assert not files.record_file.exists()


@pytest.mark.full
def test_a_damaged_firmware_image(make_pool):
    pool = make_pool(attended=False, options=("--activate", "--testing"))
    run(pool, "fabric", "patch", str(release(pool.directory)))
    pool.down()
    image = pool.directory / "nodes/1/firmware/images/1"
    damage(image / "hsm_pool/limits.py", "truncated")
    up = run(pool, "up", check=False)
    assert f"does not stay up: {image} is damaged" in up.stderr
    assert "the same name on another node" in up.stderr
    shutil.rmtree(image)
    subprocess.run(["cp", "-a", pool.directory / "nodes/0/firmware/images/1", image], check=True)
    pool.await_states(["SERVING"] * 3)


@pytest.mark.full
def test_a_damaged_audit_log(stopped, tmp_path):
    (file,) = stopped.directory.glob("nodes/2/audit/records-*")
    damage(file, "empty")
    up = run(stopped, "up", check=False)
    assert f"does not stay up: {file} is empty" in up.stderr
    assert "move that directory away" in up.stderr
    stopped.down()
    shutil.move(file.parent, tmp_path)
    assert stopped.up()["states"] == ["SERVING"] * 3
    assert run(stopped, "audit", "verify", check=False).returncode == 6


@pytest.mark.full
@pytest.mark.parametrize("process", ["cloud process", "gateway"])
def test_a_cloud_process_or_gateway_that_does_not_stay_up(filled, process):
    filled.up()
    if process == "gateway":
        file = filled.directory / routes.DIRECTORY
        process_id = filled.connection.gateway.process_id
    else:
        file = filled.directory / table.DOCUMENTS_KEY
        process_id = filled.connection.token_issuer["process_id"]
    moved = file.rename(file.with_name("moved"))
    try:
        os.kill(process_id, signal.SIGKILL)
        up = run(filled, "up", check=False)
        assert up.returncode == 5
        for output in (up.stderr, run(filled, "status").stdout):
            assert f"the {process} does not stay up" in output
            assert str(file) in output
    finally:
        moved.rename(file)
    until(lambda: run(filled, "up", check=False).returncode == 0, 30, "the next restart")
    assert_serves_with_its_data_and_restrictions(filled)


# -- every file, with its readers alone --------------------------------------------------


def files_in(directory):
    return sorted(str(path.relative_to(directory)) for path in directory.rglob("*") if path.is_file())


def read_everything(directory):
    """Open the files as the processes of node 1 and the cloud do. Return the data and the restrictions."""
    node = settings.load(settings.NodeSettings, directory / "nodes/1/node.json")
    partition = settings.load(settings.PartitionSettings, directory / "nodes/1/partition.json")
    issuer = settings.load(settings.TokenIssuerSettings, directory / "token-issuer/token-issuer.json")
    identities = [node.identity, node.store_member.client_identity, node.store_member.peer_identity]
    identities += [partition.client_plane, partition.peer_plane, partition.fabric_plane, partition.node_plane]
    for identity in (*identities, partition.store.identity, issuer.identity):
        context = ssl.create_default_context(cafile=identity.ca_file)
        context.load_cert_chain(identity.certificate_file, identity.key_file)
    for name in ("clients/administrator", "pki/cloud-ca", "pki/storage-ca", "pki/storage-services-ca"):
        context.load_cert_chain(directory / f"{name}.crt", directory / f"{name}.key")
    for name in table.ISSUER_KEYS:
        load_or_create_key(directory / name)
    StateDirectory(Path(partition.data_directory)).close()
    CommandCounter(Path(partition.data_directory))
    audit = Path(partition.audit_directory)
    AuditLog(audit, "test", 1).close()
    CheckpointHistory(audit).close()
    Witness(audit, partition.pool_id, None, None)
    admission = partition_admission.read(node).number
    StoreDisk(node, admission)
    key = hmac.digest((directory / table.DOCUMENTS_KEY).read_bytes(), b"document encryption", "sha256")
    with closing(DocumentStore(directory / table.DOCUMENTS, key)) as store:
        documents = store.below("/subscription")
    assert documents
    unchanged = ("nodes/1/platform/*", "nodes/1/owner/*", "pki/*-root.crt", "fabric/controller*.[ck]??")
    unchanged += (
        "fabric/fabric.json",
        "policy/firewall.json",
        "pool.json",
        table.CLIENT_SECRET,
        table.FIRMWARE_ROOT,
    )
    return {
        "settings": (node, partition, issuer, cloud_settings.load(directory)),
        "port": ports.rest_port(directory),
        "resources": state.read(directory / table.RESOURCES),
        "documents": documents,
        "admission": admission,
        **{name: (directory / name).read_bytes() for name in table.existing(directory, unchanged)},
    }


@pytest.mark.full
@pytest.mark.sampled
@pytest.mark.parametrize("way", WAYS)
def test_every_file(filled, tmp_path, capsys, way):
    if not (filled.directory / "nodes/1/admission.json").exists():
        filled.up()
        drain_now(filled, 1)
        replace_now(filled, 1, "--yes")
    filled.down()
    directory = tmp_path / "pool"

    def copy_pool():
        shutil.rmtree(directory, ignore_errors=True)
        without_etcd = shutil.ignore_patterns("member", "*.log", "*.replaced-*")
        shutil.copytree(filled.directory, directory, ignore=without_etcd)

    copy_pool()
    names = [name for name in files_in(directory) if table.node_of(name) in {None, 1}]
    assert len(names) > 100
    expected = read_everything(directory)
    for name in names:
        copy_pool()
        file = directory / name
        damage(file, way)
        try:
            start_without_processes(directory)
            output = capsys.readouterr().err
        except Failure as failure:
            output = f"{failure.message} {failure.next_steps}"
        recovery = table.kind_of(name).recovery
        if "restore the file from a copy" in output:
            assert recovery is Recovery.REQUIRED, name
            assert f"{file} is " in output
            shutil.copy(filled.directory / name, file)
            start_without_processes(directory)
        elif "mhsm-fabric replace 1" in output:
            assert f"{file} is " in output
            node = settings.load(settings.NodeSettings, directory / "nodes/1/node.json")
            exit_notice.incarnation(node)
            again = partition_admission.Admission(expected["admission"], 100, done=False)
            partition_admission.apply(node, again)
        assert read_everything(directory) == expected, name
