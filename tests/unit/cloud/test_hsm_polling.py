"""What Azure's recorded responses show about a Managed HSM's long-running operations and its authors."""

from __future__ import annotations

from dataclasses import replace
from urllib.parse import urlsplit

import pytest

from hsm_pool.cloud.tenant.principals import Caller
from tests.unit.cloud.resource_manager import ADMIN, APPLICATION, GROUP, HSMS, PROVIDER, Cloud, S

HSM = f"{HSMS}/bank"
FIRST = f"{S}/resourceGroups/mhsm/providers/Microsoft.KeyVault/managedHSMs/first"


@pytest.fixture
def cloud(tmp_path):
    cloud = Cloud(tmp_path)
    cloud.call("PUT", GROUP, {"location": "westeurope"}).result()
    return cloud


def poll(cloud, accepted, **options):
    assert (accepted.status, accepted.value) == (202, None)
    return cloud.call("GET", urlsplit(accepted.headers["Location"]).path, **options)


def finish(cloud, accepted):
    cloud.reconcile()
    response = poll(cloud, accepted)
    return response.status, response.value


def test_a_creation_returns_the_resource_only_from_its_last_poll_in_strict_mode(cloud):
    cloud.enforce("hsm-polling")
    body = {
        "location": "westeurope",
        "identity": {"type": "SystemAssigned"},
        "properties": {"initialAdminObjectIds": [ADMIN]},
    }
    pending = poll(cloud, cloud.call("PUT", HSM, body))
    status, resource = finish(cloud, pending)
    assert (status, resource) == (200, cloud.call("GET", HSM).value)
    assert resource["identity"]["principalId"]
    assert poll(cloud, pending, caller=APPLICATION).status == 403


def test_other_operations_end_with_an_empty_poll_in_strict_mode(cloud):
    cloud.enforce("hsm-polling")
    finish(cloud, cloud.create("bank"))
    assert finish(cloud, cloud.create("bank")) == (200, None)
    for path in (HSM, FIRST):
        assert finish(cloud, cloud.call("PATCH", path, {"tags": {"a": "b"}})) == (200, None)
        assert cloud.call("GET", path).value["tags"] == {"a": "b"}
    assert finish(cloud, cloud.call("DELETE", HSM)) == (200, None)
    recovery = cloud.create("bank", createMode="recover")
    assert poll(cloud, recovery).status == 202
    assert finish(cloud, recovery) == (200, None)


def test_a_poll_reports_a_pool_that_does_not_start_and_an_hsm_that_is_gone(cloud):
    cloud.enforce("hsm-polling")
    accepted = cloud.create("bank")
    cloud.reconcile()
    failed = replace(cloud.routes.hsms["bank"], status="failed")
    cloud.routes = replace(cloud.routes, hsms={"bank": failed})
    assert poll(cloud, accepted).error_code == "ProvisioningFailed"
    cloud.call("DELETE", HSM).result()
    assert poll(cloud, accepted).status == 404


def test_a_write_returns_the_resource_by_default(cloud):
    assert cloud.create("bank").value["properties"]["hsmUri"] == "https://bank.managedhsm.azure.net/"


def test_system_data_names_the_creator_and_the_last_writer(cloud):
    created = cloud.create("bank").value["systemData"]
    assert (created["createdBy"], created["createdByType"]) == (ADMIN, "Application")
    assert (created["lastModifiedBy"], created["lastModifiedAt"]) == (ADMIN, created["createdAt"])
    cloud.now += 60
    other = Caller(APPLICATION.object_id, is_owner=True)
    forged = {"location": "westeurope", "systemData": {"createdBy": "someone"}}
    cloud.call("PUT", HSM, forged, caller=other).result()
    changed = {"lastModifiedBy": other.object_id, "lastModifiedAt": "2027-01-15T08:01:00Z"}
    assert cloud.call("GET", HSM).value["systemData"] == created | changed
    cloud.call("PATCH", FIRST, {"tags": {}}, caller=other).result()
    first = cloud.call("GET", FIRST).value["systemData"]
    assert first == {"createdAt": "1970-01-01T00:00:00Z", "lastModifiedByType": "Application", **changed}


def test_a_deleted_hsm_has_azures_spelling_of_its_type(cloud):
    cloud.create("bank").result()
    cloud.call("DELETE", HSM).result()
    (deleted,) = cloud.call("GET", f"{PROVIDER}/deletedManagedHSMs").value["value"]
    assert deleted["type"] == "Microsoft.Keyvault/deletedManagedHSMs"
