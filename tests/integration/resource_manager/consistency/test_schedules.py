"""Resource Manager's stores stay consistent when a request fails or is overtaken at one chosen step."""

from __future__ import annotations

import uuid
from concurrent.futures import ThreadPoolExecutor
from functools import partial

import pytest

from hsm_pool import limits
from hsm_pool.partition.core.testing import reset
from tests.integration.resource_manager.consistency.harness import (
    HSM,
    IDENTITY_TYPE,
    PIPELINE,
    PLACE,
    VAULT,
    VAULT_TYPE,
    fail,
)
from tests.support.azure_rbac import DEFINITIONS, SUBSCRIPTION
from tests.unit.cloud.deployments import WAIT_SECONDS

pytestmark = pytest.mark.slow

GROUP = f"{SUBSCRIPTION}/resourceGroups/shop"
IDENTITY = f"{GROUP}/providers/{IDENTITY_TYPE}/worker"
KV = f"{GROUP}/providers/{VAULT_TYPE}/orders"
GRANTS = "GET /_mhsm/permissions"


@pytest.fixture(autouse=True)
def group(cloud):
    cloud.call("PUT", GROUP, PLACE).result()


def test_a_deployment_loses_a_revoked_role(cloud):
    cloud.grant(GROUP).result()
    with cloud.interrupted(lambda: cloud.revoke(GROUP).result(), at=f"after {GRANTS}"):
        assert cloud.deploy(GROUP, IDENTITY_TYPE, "late").is_success
    assert cloud.names(f"{GROUP}/resources") == []


@pytest.mark.parametrize("scope", [GROUP, IDENTITY])
@pytest.mark.parametrize("step", ["before DELETE /_mhsm", "after DELETE /_mhsm", "before documents"])
def test_a_failed_deletion_leaves_no_role_without_its_scope(cloud, scope, step):
    cloud.call("PUT", IDENTITY, PLACE).result()
    cloud.grant(scope).result()
    with cloud.interrupted(fail, at=step):
        assert cloud.code("DELETE", scope) == "ServiceUnavailable"
    assert cloud.code("GET", scope) == 200
    assert (cloud.code("DELETE", scope), cloud.role_scopes()) == (200, set())


def test_deleting_a_missing_group_removes_the_roles_that_an_earlier_release_left(cloud):
    cloud.grant(GROUP).result()
    with cloud.store.transaction() as resources:
        resources.groups.clear()
    assert (cloud.code("DELETE", GROUP), cloud.role_scopes()) == ("ResourceGroupNotFound", set())


def test_a_group_that_exists_only_through_its_vault_is_deleted_with_its_roles(cloud):
    cloud.call("PUT", KV, VAULT).result()
    cloud.grant(GROUP).result()
    with cloud.store.transaction() as resources:
        resources.groups.clear()
    assert (cloud.code("DELETE", GROUP), cloud.role_scopes(), cloud.resource_ids()) == (200, set(), set())


def test_a_rejected_deletion_keeps_the_roles(cloud):
    first = f"{SUBSCRIPTION}/resourceGroups/mhsm/providers/Microsoft.KeyVault/managedHSMs/first"
    cloud.grant(first).result()
    assert (cloud.code("DELETE", first), cloud.role_scopes()) == ("Conflict", {first})


def test_a_group_is_not_deleted_without_the_vaults_that_its_caller_cannot_see(cloud):
    role, actions = uuid.uuid4(), ["Microsoft.Resources/subscriptions/resourceGroups/delete"]
    properties = {"roleName": "Cleaner", "assignableScopes": [GROUP], "permissions": [{"actions": actions}]}
    cloud.call("PUT", f"{GROUP}{DEFINITIONS}/{role}", {"properties": properties}).result()
    cloud.grant(GROUP, role).result()
    cloud.call("PUT", KV, VAULT).result()
    cloud.call("PUT", IDENTITY, PLACE).result()
    assert cloud.code("DELETE", GROUP, caller=PIPELINE) == "ResourceGroupDeletionBlocked"
    assert (cloud.resource_ids(), cloud.role_scopes()) == ({KV, IDENTITY}, {GROUP})
    cloud.call("DELETE", KV).result()
    assert (cloud.code("DELETE", GROUP, caller=PIPELINE), cloud.resource_ids()) == (200, set())


def test_a_rejected_request_creates_no_managed_hsm(cloud, monkeypatch):
    monkeypatch.setattr(cloud.reset_reader, "forward", lambda _: fail())
    target = f"{GROUP}/providers/Microsoft.KeyVault/managedHSMs/second"
    assert (cloud.code("PUT", target, HSM), cloud.store.read().hsms) == ("ServiceUnavailable", {})


@pytest.mark.parametrize(("target", "body"), [(IDENTITY, PLACE), (KV, VAULT)])
def test_a_deletion_waits_for_a_write_in_its_group(cloud, overtake, target, body):
    deletions = []
    with cloud.interrupted(lambda: deletions.append(overtake(partial(cloud.code, "DELETE", GROUP)))):
        assert cloud.call("PUT", target, body).is_success
    assert (deletions[0].result(), cloud.resource_ids()) == (200, set())


def test_a_deletion_waits_for_a_limited_time(cloud, overtake, monkeypatch):
    monkeypatch.setattr(limits, "RESOURCE_MANAGER_SECONDS", 0.01)
    codes = []
    with cloud.interrupted(lambda: codes.append(overtake(partial(cloud.code, "DELETE", GROUP)).result())):
        cloud.call("PUT", IDENTITY, PLACE).result()
    assert (codes, cloud.code("PUT", IDENTITY, PLACE)) == (["AnotherOperationInProgress"], 200)


def test_only_the_group_that_is_being_deleted_rejects_writes(cloud, overtake):
    codes = []

    def write():
        codes.extend(cloud.code("PUT", target, PLACE) for target in (IDENTITY, f"{GROUP}2"))

    with cloud.interrupted(lambda: overtake(write), at="before DELETE"):
        cloud.call("DELETE", GROUP).result()
    assert codes == ["ResourceGroupBeingDeleted", 201]


def test_a_stalled_role_lookup_does_not_block_another(cloud):
    cloud.grant(GROUP).result()
    read, codes = partial(cloud.code, "GET", GROUP, caller=PIPELINE), []
    with (
        ThreadPoolExecutor(1) as threads,
        cloud.interrupted(lambda: codes.append(threads.submit(read).result(WAIT_SECONDS))),
    ):
        codes.append(read())
    assert codes == [200, 200]


def test_a_deployment_writes_no_vault_after_a_reset(cloud):
    with cloud.interrupted(cloud.reset, at="before PUT", skip=1):
        cloud.deploy(GROUP, VAULT_TYPE, "late", caller="administrator").result()
    assert cloud.resource_ids() == set()


def test_a_request_writes_no_vault_while_a_later_reset_runs(cloud, monkeypatch):
    other_parts, codes = reset.other_parts, []
    request, reset_id = partial(cloud.code, "PUT", KV, VAULT), cloud.documents.reset_id()

    def write_after_the_scan(*arguments):
        with monkeypatch.context() as stale:  # the request asked for the latest reset before this one began
            stale.setattr(cloud.resets, "_latest_reset", lambda: reset_id)
            codes.append(request())
        return other_parts(*arguments)

    monkeypatch.setattr(reset, "other_parts", write_after_the_scan)
    cloud.reset()
    assert (codes, cloud.resource_ids()) == (["Conflict"], set())
