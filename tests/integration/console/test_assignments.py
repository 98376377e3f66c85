"""The console names the scope that granted or lacked a role, also on a pool without a local cloud."""

from __future__ import annotations

import re
from collections.abc import Iterator

import pytest

from hsm_pool.console.clients import Clients
from hsm_pool.node.cloud.firewall_files import FirewallFiles
from tests.integration.console import served
from tests.integration.console.served import Visitor
from tests.support.azure_rbac import (
    CONTRIBUTOR,
    OWNER,
    SECRETS_USER,
    SUBSCRIPTION,
    Principal,
    new_group,
    vault_in,
)
from tests.support.vault_client import body_of

pytestmark = pytest.mark.usefixtures("no_hedging")


@pytest.fixture(scope="module")
def console(api_pool) -> Iterator[Visitor]:
    with served.in_thread(Clients(api_pool.directory)) as link:
        yield Visitor(link)


@pytest.fixture(scope="module")
def administrator(api_pool) -> Principal:
    return Principal(api_pool, "development")


@pytest.fixture(scope="module")
def vault(administrator) -> str:
    return administrator.new_vault(new_group())


def newest_request(console: Visitor, caller: Principal, result: str) -> str:
    listed = console.get(f"/requests?result={result}&caller={caller.id}")
    return console.text(re.search(r'href="(/requests/\d+/\d+)"', listed.text)[1])


def test_a_denial_names_the_scopes_that_lack_a_role(console, api_pool, administrator, vault):
    caller, other = Principal(api_pool), administrator.new_vault(new_group())
    name, other_name = (one.rpartition("/")[2].lower() for one in (vault, other))
    administrator.grant(caller, OWNER, SUBSCRIPTION)
    administrator.grant(caller, SECRETS_USER, other)
    assert not caller.reads(vault)
    page = newest_request(console, caller, "Denied")
    assert re.search(r"Owner subscription \S+ Lacks the permission", page)
    assert re.search(rf"Secrets User vault {other_name} \S+ Applies to another scope", page)
    assert f" in vault {name}, vault {name}, its resource group, subscription, whole pool." in page


def test_a_denial_by_the_hsms_firewall_suggests_no_role(console, api_pool):
    caller = Principal(api_pool)
    FirewallFiles().update(api_pool.directory, {"publicNetworkAccess": "Disabled"})
    try:
        assert caller.rest.call("GET", "/keys", Host="any.managedhsm.azure.net").status == 403
    finally:
        FirewallFiles().update(api_pool.directory, {})
    page = newest_request(console, caller, "Denied")
    assert "firewall does not admit the caller" in page
    assert "Missing permission" not in page


def test_a_denial_by_a_vaults_firewall_suggests_no_role(console, api_pool, administrator):
    caller, closed = Principal(api_pool), vault_in(new_group())
    body_of(administrator.put_vault(closed, publicNetworkAccess="Disabled"))
    administrator.grant(caller, SECRETS_USER, closed)
    assert caller.data(closed)("GET", "/secrets/db").status == 403
    page = newest_request(console, caller, "Denied")
    assert re.search(r"vault\S+ firewall does not admit the caller", page)
    assert "Missing permission" not in page


def test_an_allowed_request_names_the_scope_that_granted_it(console, api_pool, administrator, vault):
    caller = Principal(api_pool)
    administrator.grant(caller, SECRETS_USER, SUBSCRIPTION)
    administrator.grant(caller, CONTRIBUTOR, SUBSCRIPTION)
    assert caller.reads(vault)
    page = newest_request(console, caller, "Success")
    assert re.search(r"Why it was allowed .* Key Vault Secrets User subscription \S+ Grants it", page)
    assert "Contributor" not in page
    body_of(caller.put_vault(vault_in(new_group())))
    page = newest_request(console, caller, "Success")
    assert re.search(r"Result Contributor subscription \S+ Grants it Request", page)


def test_a_record_without_a_vault_names_the_scopes_that_can_grant_it(console, api_pool, administrator, vault):
    caller = Principal(api_pool)
    group = vault.partition("/providers/")[0]
    administrator.grant(caller, SECRETS_USER, group)
    body_of(caller.data(vault)("GET", "/secrets"))
    expected = rf"resource group {group.rpartition('/')[2]} \S+ Grants it if the vault is in this scope"
    assert re.search(expected, newest_request(console, caller, "Success"))


def test_a_subscription_role_is_listed_at_vaults_and_for_the_whole_pool(
    console, api_pool, administrator, vault
):
    caller = Principal(api_pool)
    administrator.grant(caller, OWNER, SUBSCRIPTION)
    assert "Owner at /subscriptions/" in console.text(
        f"/vaults/{vault.rpartition('/')[2]}/roles?search={caller.id}"
    )
    assert "Owner at /subscriptions/" in console.text(f"/roles?search={caller.id}")


@pytest.mark.parametrize("path", ["/resources", "/identities", "/events"])
def test_the_cloud_pages_explain_that_there_is_no_cloud(console, path):
    assert "This pool has no local cloud" in console.text(path)
