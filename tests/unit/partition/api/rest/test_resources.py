"""G8: Azure Resource Manager requests change only the vault properties that they specify."""

from __future__ import annotations

import uuid
from types import SimpleNamespace
from typing import Any
from urllib.parse import quote

import orjson
import pytest

from hsm_pool.common.network.router import Router
from hsm_pool.errors import InvalidField, StoreUnavailable, VaultExists, VaultNotFound
from hsm_pool.partition.api.http.messages import HttpRequest
from hsm_pool.partition.api.rest import errors
from hsm_pool.partition.api.rest.call import RestCall
from hsm_pool.partition.api.rest.resource_routes import ResourceRoutes
from hsm_pool.partition.core.access.vault_access import SECRETS_USER
from hsm_pool.partition.core.commands import AdvanceVaultPurge, CreateRoleAssignment, CreateVault, Networks
from hsm_pool.partition.core.model import AccessPolicy, RoleAssignment, VaultRecord, vault_name
from hsm_pool.partition.services.admin.roles import Roles
from hsm_pool.partition.services.pipeline.mutations import Request
from hsm_pool.partition.services.vaults.vaults import NewVault, VaultChange, Vaults
from hsm_pool.partition.store.peers import Stopped
from tests.support.served import Served, call_of

ADMINISTRATOR = "client/administrator"
VAULT = f"/subscriptions/{uuid.UUID(int=1)}/resourceGroups/any/providers/Microsoft.KeyVault/vaults/kv1"
EMPTY_REQUEST: Any = Request(lambda: None, b"", lambda _: None, lambda _: b"", lambda _: None)


class Resources:
    """One vault that can be changed through the service and through Resource Manager routes."""

    def __init__(self) -> None:
        self.served = Served()
        self.served.assign_role(ADMINISTRATOR, "Administrator", "/")
        settings = SimpleNamespace(pool_id=self.served.serving.keyring().pool_id)
        partition: Any = SimpleNamespace(serving=lambda: self.served.serving, settings=settings)
        self.vaults = Vaults(partition)
        compatibility = SimpleNamespace(enforces=lambda _: False, now_ms=self.served.serving.now_ms)
        services: Any = SimpleNamespace(
            vaults=self.vaults, roles=Roles(partition), compatibility=compatibility
        )
        self.router = Router(ResourceRoutes(services).routes())
        self.vaults.create(self.call("CreateVault"), NewVault("kv1"), EMPTY_REQUEST)

    @staticmethod
    def call(method: str) -> Any:
        return call_of(ADMINISTRATOR, f"/mhsm.vaults.v1.VaultService/{method}")

    def update(self, change: VaultChange) -> None:
        """Update the vault through the service, as the CLI does."""
        self.vaults.update(self.call("UpdateVault"), "kv1", change, EMPTY_REQUEST)

    def ask(
        self,
        method: str,
        path: str,
        body: dict[str, Any] | None = None,
        *,
        query: str = "",
        version: str = "2026-02-01",
    ) -> Any:
        target = f"{path}?api-version={version}{query}"
        request = HttpRequest(method, target, {"host": "localhost"}, orjson.dumps(body))
        route, names = self.router.find(method, request.parts)
        call = call_of(ADMINISTRATOR, route.operation)
        return route.handle(RestCall(request, call, names)).value

    @property
    def vault(self) -> VaultRecord:
        found = self.served.replica.snapshot.state.get(vault_name("kv1"))
        assert isinstance(found, VaultRecord)
        return found


@pytest.fixture
def resources() -> Resources:
    return Resources()


@pytest.mark.parametrize("networks", [("10.0.0.0/8", "192.0.2.1/32"), (), None])
def test_networks_set_by_a_command_survive_a_resource_manager_update(
    resources: Resources, networks: tuple[str, ...] | None
) -> None:
    """Regression: Azure's CLI rewrites the whole vault on any update, which reopened it to all networks."""
    denied = {"defaultAction": "Deny", "ipRules": [{"value": "203.0.113.7"}]}
    resources.ask("PATCH", VAULT, {"properties": {"networkAcls": denied}})
    assert resources.vault.addresses == ("203.0.113.7/32",)
    resources.update(VaultChange(addresses=Networks(networks)))
    resources.ask("PUT", VAULT, resources.ask("GET", VAULT))
    resources.ask("PATCH", VAULT, {"tags": {"a": "b"}})
    assert resources.vault.addresses == networks


def in_group(group: str, name: str = "TeamVault") -> str:
    return VAULT.replace("/any/", f"/{group}/").replace("kv1", name)


@pytest.mark.parametrize("own", ["Prod", "vaults"])
def test_a_vault_is_not_reached_through_another_group(resources: Resources, own: str) -> None:
    """Regression: az keyvault delete with the wrong resource group deleted the vault."""
    created = resources.ask("PUT", in_group(own), {"tags": {"stage": "prod"}})
    assert (created["id"], created["name"]) == (in_group(own), "TeamVault")
    wrong, body = in_group("dev"), {"tags": {"stage": "dev"}, "properties": {"accessPolicies": []}}
    for method, path in [("GET", wrong), ("PATCH", wrong), ("PUT", f"{wrong}/accessPolicies/replace")]:
        with pytest.raises(VaultNotFound):
            resources.ask(method, path, body)
    with pytest.raises(VaultExists) as taken:
        resources.ask("PUT", wrong, body)
    assert errors.code_of_error(taken.value) == "VaultAlreadyExists"
    resources.ask("DELETE", wrong)
    patched = resources.ask("PATCH", in_group(own.upper(), "teamvault"), {})
    created["systemData"]["lastModifiedAt"] = patched["systemData"]["lastModifiedAt"]
    assert patched == created

    resources.ask("DELETE", in_group(own))
    recover = {"properties": {"createMode": "recover"}}
    with pytest.raises(VaultNotFound):
        resources.ask("PUT", wrong, recover)
    assert resources.ask("PUT", in_group(own), recover) == created


@pytest.mark.parametrize("stored", ["", '{"group": "vaults"}'], ids=["never updated", "updated by a release"])
def test_a_vault_of_another_api_is_in_every_group_and_never_moves(resources: Resources, stored: str) -> None:
    resources.update(VaultChange(resource=stored))
    assert resources.ask("PUT", in_group("one", "kv1"), {})["id"] == in_group("vaults", "kv1")
    resources.ask("DELETE", in_group("two", "kv1"))
    assert resources.vault.deleted


@pytest.mark.parametrize("error", [StoreUnavailable("nothing was sent"), Stopped()], ids=["store", "stop"])
def test_committed_purge_succeeds_even_if_its_cleanup_fails(
    resources: Resources, error: Exception, monkeypatch: pytest.MonkeyPatch
) -> None:
    """G8: a partition finishes the purge later. A caller that retried used to get "vault not found"."""
    resources.vaults.delete(resources.call("DeleteVault"), "kv1", EMPTY_REQUEST)
    commit = resources.served.submit

    def busy(mutation: Any, until: Any) -> bytes:
        if isinstance(mutation.command, AdvanceVaultPurge):
            raise error
        return commit(mutation, until)

    monkeypatch.setattr(resources.served, "submit", busy)
    resources.vaults.purge(resources.call("PurgeDeletedVault"), "kv1", EMPTY_REQUEST)
    assert resources.vault.purging


def test_purge_does_not_continue_on_a_new_vault_of_the_same_name(
    resources: Resources, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Regression: if the name was reused at once, the purge kept running on the new vault to no effect."""
    resources.vaults.delete(resources.call("DeleteVault"), "kv1", EMPTY_REQUEST)
    commit, advanced = resources.served.submit, []

    def followed(mutation: Any, until: Any) -> bytes:
        response = commit(mutation, until)
        if isinstance(mutation.command, AdvanceVaultPurge):
            advanced.append(mutation)
            assert len(advanced) < 3
            if resources.served.replica.snapshot.state.get(vault_name("kv1")) is None:
                resources.served.do(CreateVault(VaultRecord("kv1", 2)))
        return response

    monkeypatch.setattr(resources.served, "submit", followed)
    resources.vaults.purge(resources.call("PurgeDeletedVault"), "kv1", EMPTY_REQUEST)
    assert (len(advanced), resources.vault.created_ms) == (1, 2)


@pytest.mark.parametrize("role_based", [True, False])
@pytest.mark.parametrize("version", ["2023-07-01", "2026-02-01"])
def test_put_without_an_access_model_keeps_the_current_one(
    resources: Resources, version: str, *, role_based: bool
) -> None:
    """Regression: redeploying a template that omits the access model locked out every user."""
    policy = AccessPolicy("client/a", ("secrets/get",))
    resources.update(VaultChange(role_based=role_based, policies=[policy]))
    resources.ask("PUT", VAULT, {"properties": {}}, version=version)
    assert (resources.vault.role_based, resources.vault.policies) == (role_based, (policy,))
    resources.ask("PUT", VAULT, {"properties": {"accessPolicies": []}}, version=version)
    assert resources.vault.policies == ()
    resources.ask("PUT", VAULT, {"properties": {"enableRbacAuthorization": not role_based}}, version=version)
    assert resources.vault.role_based != role_based


@pytest.mark.parametrize("days", [6, 91])
def test_an_invalid_retention_period_is_named_as_in_the_request(resources: Resources, days: int) -> None:
    with pytest.raises(InvalidField, match=r"properties\.softDeleteRetentionInDays: must be 7 to 90"):
        resources.ask("PUT", f"{VAULT}new", {"properties": {"softDeleteRetentionInDays": days}})


def test_adding_a_permission_keeps_the_others_whatever_the_guid_case(resources: Resources) -> None:
    principal = "aaaaaaaa-0000-4000-8000-00000000000a"

    def change(operation: str, *names: str) -> None:
        policy = {"objectId": principal.upper(), "permissions": {"secrets": names}}
        resources.ask(
            "PUT", f"{VAULT}/accessPolicies/{operation}", {"properties": {"accessPolicies": [policy]}}
        )

    resources.update(VaultChange(policies=[AccessPolicy(principal, ("secrets/get", "secrets/list"))]))
    change("add", "Set")
    assert resources.vault.policies == (
        AccessPolicy(principal, ("secrets/get", "secrets/list", "secrets/Set")),
    )
    change("remove", "List")
    assert resources.vault.policies == (AccessPolicy(principal, ("secrets/get", "secrets/Set")),)


@pytest.mark.parametrize(
    ("method", "path", "body", "then"),
    [
        ("PUT", "/accessPolicies/add", {"secrets": ["list"]}, ("secrets/get", "secrets/list")),
        ("PUT", "/accessPolicies/remove", {"secrets": ["get"]}, ()),
        ("PATCH", "", None, ("secrets/get",)),
    ],
    ids=["add", "remove", "patch"],
)
def test_concurrently_revoked_permission_is_not_restored(
    resources: Resources,
    method: str,
    path: str,
    body: dict[str, Any] | None,
    then: tuple[str, ...],
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    """G2: of two concurrent updates of a vault, neither overwrites the other with stale data."""
    principal = "aaaaaaaa-0000-4000-8000-00000000000a"
    resources.update(VaultChange(policies=[AccessPolicy(principal, ("secrets/get", "keys/sign"))]))
    commit = resources.served.submit

    def later(mutation: Any, until: Any) -> bytes:
        monkeypatch.setattr(resources.served, "submit", commit)
        resources.update(VaultChange(policies=[AccessPolicy(principal, ("secrets/get",))]))
        return commit(mutation, until)

    monkeypatch.setattr(resources.served, "submit", later)
    policies = {"accessPolicies": [{"objectId": principal, "permissions": body}]}
    resources.ask(method, VAULT + path, {"properties": policies} if body else {"tags": {"a": "b"}})
    assert [one.permissions for one in resources.vault.policies] == ([then] if then else [])


@pytest.mark.parametrize("wanted", ["principalId eq '{}'", "atScope() and assignedTo('{}')"])
def test_role_assignments_are_filtered_by_principal(resources: Resources, wanted: str) -> None:
    """Regression: az role assignment list --assignee ... --include-groups listed everyone's roles."""
    people = [str(uuid.UUID(int=number)) for number in range(3)]
    for person in people:
        assigned = RoleAssignment(str(uuid.uuid4()), person, SECRETS_USER.role_definition_id, "/vaults/kv1")
        resources.served.do(CreateRoleAssignment(assigned))
    path, query = (
        f"{VAULT}/providers/Microsoft.Authorization/roleAssignments",
        quote(wanted.format(people[1])),
    )
    found = resources.ask("GET", path, query=f"&$filter={query}")["value"]
    assert [one["properties"]["principalId"] for one in found] == [people[1]]
    assert len(resources.ask("GET", path, query="&$filter=atScope()")["value"]) == 3
