"""``properties.regions`` of a Managed HSM. The tests play the supervisor."""

from __future__ import annotations

from dataclasses import replace

import pytest

from hsm_pool.cloud.routing.routes import RegionRoute
from hsm_pool.errors import InvalidField
from tests.support.running_pool import until
from tests.unit.cloud.deployments import WAIT_SECONDS, D, Deployer, outputs, resource, template, values
from tests.unit.cloud.resource_manager import ADMIN, GROUP, HSMS, PROVIDER, S

HSM = f"{HSMS}/hsm1"
FIRST = f"{S}/resourceGroups/mhsm/providers/Microsoft.KeyVault/managedHSMs/first"
UK_SOUTH = {"name": "uksouth", "provisioningState": "Succeeded", "isPrimary": False}


@pytest.fixture
def cloud(tmp_path):
    cloud = Deployer(tmp_path)
    cloud.create("hsm1")
    cloud.reconcile()
    publish(cloud)
    return cloud


@pytest.fixture
def extended(cloud):
    set_regions(cloud, {"name": "uksouth"})
    publish(cloud, "Succeeded")
    return cloud


def publish(cloud, state=None, *, name="hsm1", status="active", reason="", **fields):
    """Report the stored extension's state in the routing table, or that there is none."""
    stored, regions = cloud.store.read(), ()
    if state:
        wanted = stored.first_pool_extension if name == "first" else stored.hsms[name].extension
        extension = RegionRoute(wanted.name, state, reason=reason, extension_id=wanted.id)
        regions = RegionRoute("primary", "Succeeded"), extension
    route = replace(cloud.routes.hsms[name], status=status, regions=regions, **fields)
    cloud.routes = replace(cloud.routes, hsms={**cloud.routes.hsms, name: route})


def set_regions(cloud, *regions, hsm=HSM, **options):
    return cloud.call("PATCH", hsm, {"properties": {"regions": regions}}, **options)


def notices(cloud):
    return [notice for notice in cloud.findings.notices if notice[0] != "retiring-api-version"]


def poll(cloud, accepted):
    assert (accepted.status, accepted.value) == (202, None)
    url = accepted.headers["Location"].removeprefix("https://management.azure.com")
    return cloud.call("GET", url.partition("?")[0])


@pytest.mark.parametrize(("hsm", "name", "primary"), [(HSM, "hsm1", "westeurope"), (FIRST, "first", "local")])
def test_a_region_is_added_and_removed_by_polled_operations(cloud, hsm, name, primary):
    adding = set_regions(cloud, {"name": "UK South"}, hsm=hsm)
    assert f"/locations/{primary}/managedHsmOperationResults/" in adding.headers["Location"]
    assert poll(cloud, adding).status == 202
    assert cloud.properties(hsm)["provisioningState"] == "Updating"
    assert cloud.properties(hsm)["regions"] == [UK_SOUTH | {"provisioningState": "Provisioning"}]

    publish(cloud, "Succeeded", name=name)
    assert (poll(cloud, adding).status, poll(cloud, adding).value) == (200, None)
    assert cloud.properties(hsm)["regions"] == [UK_SOUTH]
    listed = cloud.call("GET", f"{hsm}/regions").value
    assert listed == {"value": [UK_SOUTH | {"name": primary, "isPrimary": True}, UK_SOUTH]}

    removing = set_regions(cloud, hsm=hsm)
    assert poll(cloud, removing).status == 202
    assert cloud.properties(hsm)["regions"] == [UK_SOUTH | {"provisioningState": "Deleting"}]
    publish(cloud, name=name)
    assert poll(cloud, removing).status == 200
    assert cloud.properties(hsm)["regions"] == []
    assert notices(cloud) == []


def test_updates_that_repeat_or_omit_the_list_keep_the_extension(extended):
    before = extended.store.read().hsms["hsm1"].extension
    with_primary = [{"name": "West Europe", "isPrimary": True}, {"name": "uksouth"}]
    assert extended.call("PUT", HSM, extended.call("GET", HSM).value).status == 200
    assert extended.create("hsm1").status == 200
    assert extended.create("hsm1", regions=None).status == 200
    assert extended.create("hsm1", regions=with_primary).status == 200
    assert extended.call("PATCH", HSM, {"tags": {"a": "b"}}).status == 200
    assert extended.store.read().hsms["hsm1"].extension == before
    assert extended.create("hsm1", regions=[]).status == 202
    assert extended.store.read().hsms["hsm1"].extension is None


def test_a_list_that_was_read_during_a_removal_does_not_undo_it(extended):
    set_regions(extended)
    read = extended.call("GET", HSM).value
    assert set_regions(extended, {"name": "uksouth"}).status == 409
    publish(extended)
    assert extended.call("PUT", HSM, read).value["properties"]["regions"] == []


@pytest.mark.parametrize(
    "regions",
    [
        [{"name": "uksouth"}, {"name": "ukwest"}],
        [{"name": "westeurope"}],
        [{"name": "uksouth", "isPrimary": True}],
        [{"name": 7}],
        ["uksouth"],
    ],
)
def test_an_invalid_list_changes_nothing(extended, regions):
    before = extended.store.read()
    with pytest.raises(InvalidField, match="regions"):
        set_regions(extended, *regions)
    assert extended.store.read() == before


def test_rejected_changes(extended):
    before = extended.store.read()
    for name in ("testregion", "local", ""):
        unknown = set_regions(extended, {"name": name})
        assert (unknown.status, unknown.error_code) == (400, "400")
        assert f"'{name}'" in unknown.value["error"]["message"]
        assert "northeurope" in unknown.value["error"]["message"]
    assert set_regions(extended, {"name": "ukwest"}).status == 409
    assert set_regions(extended, caller="alice").status == 403
    first_pool = replace(extended.routes.first_pool, has_external_store=True)
    extended.routes = replace(extended.routes, first_pool=first_pool)
    assert set_regions(extended, {"name": "ukwest"}, hsm=FIRST).status == 409
    assert extended.store.read() == before


def test_an_hsm_cannot_be_deleted_or_purged_until_its_extension_is_gone(extended):
    for _ in ("extended", "being removed"):
        for target in (HSM, GROUP):
            response = extended.call("DELETE", target)
            assert (response.status, response.error_code) == (400, "400")
            assert "extended to uksouth" in response.value["error"]["message"]
        assert extended.code("POST", f"{PROVIDER}/locations/westeurope/deletedManagedHSMs/hsm1/purge") == (
            "ResourceNotFound"
        )
        assert extended.pool.cleared_scopes == []
        set_regions(extended)
    publish(extended)
    assert extended.call("DELETE", HSM).status == 202


def test_regions_in_a_creating_put_wait_for_the_activation(cloud):
    assert cloud.create("hsm2", regions=[{"name": "uksouth"}]).status == 200
    cloud.reconcile()
    publish(cloud, "Provisioning", name="hsm2", status="inactive")
    created = cloud.properties(f"{HSMS}/hsm2")
    assert (created["provisioningState"], created["regions"][0]["provisioningState"]) == (
        "Succeeded",
        "Provisioning",
    )
    publish(cloud, "Provisioning", name="hsm2")
    assert cloud.properties(f"{HSMS}/hsm2")["provisioningState"] == "Updating"


def test_a_failed_addition_fails_its_operation_and_can_be_removed(cloud):
    adding = set_regions(cloud, {"name": "uksouth"})
    publish(cloud, "Failed", reason="no ports")
    failed = poll(cloud, adding)
    assert (failed.status, failed.error_code) == (400, "ProvisioningFailed")
    assert "no ports" in failed.value["error"]["message"]
    assert poll(cloud, set_regions(cloud)).status == 202


def test_a_removal_reports_lost_changes(extended):
    removing = set_regions(extended)
    publish(extended, lost_changes=3)
    assert poll(extended, removing).status == 200
    assert notices(extended) == [
        ("lost-changes", "removed a region of the Managed HSM hsm1; changes lost with it: 3")
    ]
    assert extended.properties(HSM)["statusMessage"].endswith("removed region: 3.")


def test_an_excluded_region_is_a_notice_even_in_strict_mode(cloud):
    cloud.enforce("excluded-region")
    assert set_regions(cloud, {"name": "eastus"}).status == 202
    assert notices(cloud) == [("excluded-region", "extended the Managed HSM hsm1 to eastus")]


def test_a_deployment_waits_for_the_region(cloud):
    wanted = {"initialAdminObjectIds": [ADMIN], "regions": [{"name": "uksouth"}]}
    hsm = resource("Microsoft.KeyVault/managedHSMs", "hsm1", location="westeurope", properties=wanted)
    cloud.start(template(hsm, outputs=outputs(state="[reference('hsm1').regions[0].provisioningState]")))
    until(lambda: cloud.store.read().hsms["hsm1"].extension, WAIT_SECONDS, "the extension")
    assert cloud.properties(D)["provisioningState"] == "Running"
    publish(cloud, "Succeeded")
    assert values(cloud.wait()) == {"state": "Succeeded"}
