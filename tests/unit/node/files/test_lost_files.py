"""A missing file never removes a region or a restriction (G1), also in a pool that has no inventory yet."""

from __future__ import annotations

import json
import shutil
from contextlib import closing
from datetime import UTC, datetime, timedelta

import pytest
from cryptography import x509

from hsm_pool.cli.common.exit_codes import Failure
from hsm_pool.client import node_settings
from hsm_pool.client.data_directory import ADMISSION_POLICY, DirectoryRefused
from hsm_pool.client.region_files import RegionFiles
from hsm_pool.cloud.documents import DocumentStore
from hsm_pool.cloud.resource_manager import state
from hsm_pool.node import extension_pool, hosted_pool
from hsm_pool.node.files import inventory, repair, table
from hsm_pool.node.files.damage import find_in_all_pools
from hsm_pool.node.provisioning import pki, pool_firmware, stored_options
from hsm_pool.node.provisioning.layout import NewPool, provision
from hsm_pool.node.supervision import region_state
from tests.support.file_damage import WAYS, damage
from tests.support.file_damage import start_without_processes as start

NEW = NewPool(attended=False, recoverable_days=7, etcd_binary="/bin/sh")
RULES = {"networkAcls": {"defaultAction": "Deny", "ipRules": [{"value": "203.0.113.0/24"}], "bypass": "None"}}
EXTENSION = state.Extension("uksouth", "first")
RESTRICTIONS = ("policy/firewall.json", "hsms/second/policy/firewall.json", "policy/region.json")


@pytest.fixture(scope="module")
def original(tmp_path_factory):
    """A pool with network rules, an extension and a second Managed HSM."""
    directory = tmp_path_factory.mktemp("files") / "pool"
    provision(directory, NEW)
    start(directory)
    second = state.ManagedHsm("second", "1", "group", "local", 1, (), 7, purge_protection=True, written=RULES)
    hosted_pool.provision(directory, directory / "hsms/second", second)
    with state.Store(directory / table.RESOURCES).transaction() as resources:
        resources.first_pool_network = RULES
        resources.first_pool_extension = EXTENSION
        resources.hsms["second"] = second
    files = RegionFiles(directory, "mhsm")
    extension_pool.prepare(files, EXTENSION.name, "local")
    files.record_file.write_text(json.dumps({"name": EXTENSION.name, "id": EXTENSION.id, "stage": "joined"}))
    region_state.pin(directory, "local", files.extension, EXTENSION.name, is_primary=True)
    (directory / table.DOCUMENTS_KEY).write_bytes(b"k" * 32)
    for name in (table.DOCUMENTS, *table.DELIVERY_DATABASES):
        with closing(DocumentStore(directory / name, bytes(32))) as store:
            store.put("key", "kind", {})
    (directory / "token-issuer/azure-policy.json").write_text("{}")
    (directory / ADMISSION_POLICY).write_text("{}")
    start(directory)
    for nested in table.nested_pools(directory):
        inventory.record(nested)
    return directory


@pytest.fixture
def directory(original, tmp_path):
    return shutil.copytree(original, tmp_path / "pool", symlinks=True)


def assert_intact(directory, original, cloud):
    for _ in range(3):
        cloud.reconcile()
    for name in RESTRICTIONS:
        assert (directory / name).read_bytes() == (original / name).read_bytes()
    assert (directory / "regions/mhsm/pool.json").exists()
    assert not (directory / "regions/mhsm/policy/region-leaving").exists()


def test_every_file_of_nested_pools_is_classified(original):
    assert find_in_all_pools(original) == []
    for pool in table.nested_pools(original):
        names = [str(path.relative_to(pool)) for path in pool.rglob("*") if path.is_file()]
        assert [name for name in names if not table.kind_of(name)] == []


@pytest.mark.parametrize(
    ("name", "has_inventory"),
    [
        *((name, False) for name in (table.RESOURCES, table.DOCUMENTS, table.DOCUMENTS_KEY, "cloud.json")),
        *((name, True) for name in (ADMISSION_POLICY, table.CLIENT_SECRET, *table.DELIVERY_DATABASES)),
    ],
)
def test_a_lost_file_stops_the_start_until_its_loss_is_accepted(directory, original, name, has_inventory):
    if not has_inventory:
        (directory / table.INVENTORY).unlink()
    (directory / name).unlink()
    with pytest.raises(Failure, match=f"{name} is missing") as failure:
        start(directory)
    assert f"mhsm up --accept-loss {directory / name}" in failure.value.next_steps
    with pytest.raises(DirectoryRefused, match=f"{name} is missing"):
        repair.before_start(directory)  # a service manager starts the supervisor directly
    assert_intact(directory, original, start(directory, name))
    assert find_in_all_pools(directory) == []
    stored = state.read(directory / table.RESOURCES)
    assert stored.first_pool_extension == EXTENSION
    assert stored.hsms["second"].purge_protection


def test_the_loss_of_an_intact_file_cannot_be_accepted(directory):
    with pytest.raises(Failure, match="is not a missing or damaged file"):
        start(directory, table.DOCUMENTS)


def test_files_that_are_deleted_while_the_pool_runs_remove_nothing(directory, original):
    cloud = start(directory)
    store = state.Store(directory / table.RESOURCES)
    (directory / table.RESOURCES).unlink()
    for child in cloud.children():
        child.started_at = 1.0
    (directory / "regions/mhsm/connection.json").write_text("{}")
    cloud.reconcile()
    for name in RESTRICTIONS:
        (directory / name).unlink()
    with pytest.raises(state.StateUnreadable, match="is missing"), store.transaction():
        pass
    assert_intact(directory, original, cloud)


@pytest.mark.parametrize("way", WAYS)
def test_the_files_of_regions_are_reissued(directory, original, way):
    nested = ("regions/mhsm/pool.json", "regions/mhsm/link/link.key", "hsms/second/nodes/0/partition.json")
    for name in (*RESTRICTIONS, "regions/mhsm.json", *nested):
        damage(directory / name, way)
    assert_intact(directory, original, start(directory))
    repair.before_start(directory / "regions/mhsm")
    assert find_in_all_pools(directory) == []


def mistype(file, typo="index"):
    file.write_text(file.read_text().replace('"index"', typo, 1))
    return file.read_text()


@pytest.mark.parametrize("name", node_settings.FILES)
@pytest.mark.parametrize(("typo", "error"), [("index", "column 3"), ('"indx"', "unknown fields ['indx']")])
def test_invalid_settings_stop_only_their_node(directory, original, name, typo, error):
    file = directory / "nodes/0" / name
    edited = mistype(file, typo)
    for _ in range(2):
        assert_intact(directory, original, start(directory))
    extension_pool.prepare(RegionFiles(directory, "mhsm"), EXTENSION.name, "local")
    (found,) = find_in_all_pools(directory)
    assert (found.path, found.stops) == (file, "node")
    assert error in found.description
    assert stored_options.changed_files(directory, NEW, ["recoverable_days", "etcd_binary"]) == {}
    with pytest.raises(DirectoryRefused, match=f"{name} is invalid"):
        pool_firmware.use_development_repository(directory)
    assert file.read_text() == edited
    assert pool_firmware.repository_of(directory) is None


def test_invalid_settings_of_two_nodes_stop_the_start(directory):
    mistype(directory / "nodes/0/node.json")
    mistype(directory / "nodes/2/partition.json")
    with pytest.raises(Failure, match=r"0/node\.json is invalid: .*2/partition\.json is invalid"):
        start(directory)


def test_a_lost_node_stops_only_that_node(directory):
    shutil.rmtree(directory / "nodes/0")
    start(directory)
    assert {(each.stops, table.node_of(each.name)) for each in find_in_all_pools(directory)} == {("node", 0)}


def test_the_inventory_has_no_secret(original):
    content = (original / table.INVENTORY).read_text()
    assert "PRIVATE" not in content
    assert (original / table.CLIENT_SECRET).read_text() not in content


def test_a_pool_that_was_created_while_the_clock_was_ahead(tmp_path, monkeypatch):
    class NextYear(datetime):
        @classmethod
        def now(cls, tz=None):
            return datetime.now(tz) + timedelta(days=365)

    with monkeypatch.context() as patch:
        patch.setattr(pki, "datetime", NextYear)
        provision(tmp_path / "new", NEW)
        patch.setattr(pki, "_LONG_LIVED_BACKDATED", timedelta(minutes=5))  # as in release 1.2
        provision(tmp_path / "old", NEW)
    start(tmp_path / "new")
    for file in (tmp_path / "new").rglob("*.crt"):
        assert x509.load_pem_x509_certificate(file.read_bytes()).not_valid_before_utc < datetime.now(UTC)
    with pytest.raises(DirectoryRefused, match=r"the clock shows .* valid only from"):
        start(tmp_path / "old")
