"""The console's view of Resource Manager and Graph, and their reset, on a real testing pool."""

from __future__ import annotations

import re
import uuid
from collections.abc import Iterator
from urllib.parse import urlencode

import pytest
import requests

from hsm_pool.console.clients import Clients
from tests.integration.console import served
from tests.integration.console.cloud_data import GROUP_NAME, HERE, IDENTITY, Shop
from tests.integration.console.served import Visitor, inputs_of, text_of
from tests.support.azure_rbac import DEFINITIONS, OWNER
from tests.support.gateway_client import MANAGEMENT, GatewayClient
from tests.support.vault_client import body_of

pytestmark = [pytest.mark.pool, pytest.mark.slow, pytest.mark.shared_pool("testing")]


class Worker(GatewayClient):
    """A program that runs as the managed identity, and gets a new token for each request."""

    def __init__(self, real) -> None:
        super().__init__(real.directory, "--identity", "worker")

    def sign_in(self, resource: str) -> requests.Response:
        with requests.Session() as session:
            session.trust_env = False
            headers = {"X-IDENTITY-HEADER": self.variables["IDENTITY_HEADER"]}
            return session.get(
                self.variables["IDENTITY_ENDPOINT"], params={"resource": resource}, headers=headers
            )

    def token(self, resource: str) -> str:
        return self.sign_in(resource).json()["access_token"]


@pytest.fixture(scope="module")
def real(shared_testing_pool):
    return shared_testing_pool


@pytest.fixture(scope="module")
def console(real) -> Iterator[Visitor]:
    with served.in_thread(Clients(real.directory)) as link:
        yield Visitor(link)


@pytest.fixture(scope="module")
def owner(real) -> GatewayClient:
    return GatewayClient(real.directory)


@pytest.fixture
def shop(testing_pool, owner) -> Shop:
    return Shop(owner)


def newest_request(console: Visitor, caller: str, result: str):
    listed = console.get(f"/requests?result={result}&caller={caller}")
    return console.get(re.search(r'href="(/requests/\d+/\d+)"', listed.text)[1])


def test_resources_are_listed_by_group(console, shop):
    response = console.get("/resources")
    page = text_of(response)
    assert r"keep CanNotDelete resource group shop <b>readers\u202e" in page
    assert "<b>readers" not in response.text
    group = page.partition("shop Resource group")[2].partition("Resource group")[0]
    assert "shop-vault Microsoft.KeyVault/vaults westeurope" in group
    assert "worker Microsoft.ManagedIdentity/userAssignedIdentities westeurope" in group
    assert "front Microsoft.Web/sites Recorded only: it has no effect westeurope" in group
    found = console.text("/resources?search=FRONT")
    assert ("front" in found, "worker" in found, "mhsm" in found) == (True, False, False)
    log = "/requests?caller=administrator"
    newest = re.search(r'href="/requests/\d+/\d+"', console.get(f"{log}&operation=ListVaults").text)[0]
    assert newest not in console.get(log).text  # the console hides its own reads


def test_identities_are_listed_with_their_ids(console, shop):
    response = console.get("/identities")
    page = text_of(response)
    assert "worker User-assigned, in shop {clientId} Copy {principalId} Copy".format_map(shop.worker) in page
    assert "front System-assigned, in shop" in page
    assert "administrator {appId} Copy {id} Copy".format_map(shop.service_principal) in page
    assert rf"<b>readers\u202e worker (managed identity) {shop.group_id} Copy" in page
    assert "<b>readers" not in response.text
    assert "front" not in console.text(f"/identities?search={shop.worker['clientId']}")


def test_the_consoles_reads_of_resource_manager_get_no_fault(console, real, shop):
    with real.client("administrator") as administrator:
        administrator.add_fault(status=403, operations=["ListVaults", "ListRoleDefinitions"])
        for path in ("/resources", "/vaults", "/vaults/shop-vault/roles", "/access"):
            assert console.get(path).status_code == 200
        assert [fault.matched for fault in administrator.list_faults()] == [0]


def test_the_consoles_reads_cause_no_finding_or_notice(console, real, shop):
    with real.client("administrator") as administrator:
        administrator.clear_compat_findings()
        for path in ("/resources", "/events", "/vaults/shop-vault/roles", "/access"):
            assert console.get(path).status_code == 200
        report = administrator.compat_report()
    assert [*report.findings, *report.notices] == []


def test_a_console_with_another_certificate_reads_nothing(real, shop):
    with served.in_thread(Clients(real.directory, "application")) as link:
        assert Visitor(link).get("/identities").status_code == 403


def test_a_request_is_explained_by_a_custom_role_of_a_group(real, console, shop):
    object_id, secret = shop.worker["principalId"], "https://shop-vault.vault.azure.net/secrets/db"
    body_of(shop.owner.call("PUT", secret, {"value": "v"}))
    shop.assign(object_id, OWNER)
    assert Worker(real).call("GET", secret).status == 403
    denial = text_of(newest_request(console, object_id, "Denied"))
    assert "Owner resource group shop worker (managed identity) Lacks the permission" in denial
    assert (
        "secret db in vault shop-vault, vault shop-vault, resource group shop, subscription, whole pool."
        in denial
    )
    form = console.get("/actions/role/assign?" + urlencode({"vault": "shop-vault", "assignee": object_id}))
    assert inputs_of(form)["assignee"] == object_id

    role = {
        "roleName": "Getter",
        "assignableScopes": [shop.url.removeprefix(MANAGEMENT)],
        "permissions": [{"dataActions": ["Microsoft.KeyVault/vaults/secrets/getSecret/*"]}],
    }
    shop.assign(shop.group_id, shop.put(f"{DEFINITIONS}/{uuid.uuid4()}", {"properties": role})["name"])
    assert Worker(real).call("GET", secret).status == 200
    allowed = text_of(newest_request(console, object_id, "Success"))
    assert f"Getter Custom role resource group shop {GROUP_NAME} Grants it" in allowed
    assert f"{GROUP_NAME} {shop.group_id} Copy Getter" in console.text("/vaults/shop-vault/roles")


def test_a_reset_restores_the_baseline_and_keeps_groups(real, console, owner, shop):
    worker = Worker(real)
    assert worker.sign_in(MANAGEMENT).status_code == 200
    console.act("reset", confirm="reset")
    assert worker.sign_in(MANAGEMENT).status_code == 401
    assert owner.call("GET", f"{shop.url}/resources").value == {"value": []}
    assert console.text("/identities").count("None yet") == 3
    assert "shop Empty resource group" in console.text("/resources")

    seeded = shop.put(IDENTITY, HERE)
    assert owner.call("POST", f"{MANAGEMENT}/_mhsm/baseline").status == 200
    owner.call("DELETE", f"{shop.url}/{IDENTITY}")
    console.act("reset", confirm="reset")
    assert owner.call("GET", f"{shop.url}/{IDENTITY}").value == seeded
    assert owner.call("DELETE", f"{MANAGEMENT}/_mhsm/baseline").status == 200
