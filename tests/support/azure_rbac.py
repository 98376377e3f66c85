"""A caller of the Resource Manager routes that a pool serves, and Azure's role GUIDs."""

from __future__ import annotations

import uuid
from typing import Any

from tests.support.rest_client import Reply, RestClient
from tests.support.running_pool import RunningPool
from tests.support.vault_client import VaultClient, body_of

TENANT = str(uuid.UUID(int=1))
SUBSCRIPTION = f"/subscriptions/{TENANT}"
ASSIGNMENTS = "/providers/Microsoft.Authorization/roleAssignments"
DEFINITIONS = "/providers/Microsoft.Authorization/roleDefinitions"
OWNER = "8e3af657-a8ff-443c-a75c-2fe8c4bcb635"
CONTRIBUTOR = "b24988ac-6180-42a0-ab88-20f7382dd24c"
READER = "acdd72a7-3385-48ef-bd42-f606fba81ae7"
VAULT_CONTRIBUTOR = "f25e0fa2-a7c8-4377-a976-54943a77a395"
VAULT_READER = "21090545-7ca7-4776-b22c-e363652d74d2"
SECRETS_USER = "4633458b-17de-408a-b874-0445c86b69e6"


def new_name() -> str:
    """Return an unused name for a group, vault or principal."""
    return f"N{uuid.uuid4().hex[:20]}"


def new_group() -> str:
    """Return the id of an unused resource group."""
    return f"{SUBSCRIPTION}/resourceGroups/{new_name()}"


def vault_in(group: str, name: str = "") -> str:
    """Return the id of a vault, by default with an unused name."""
    return f"{group}/providers/Microsoft.KeyVault/vaults/{name or new_name()}"


class Principal:
    """A principal of the development issuer; by default a new one, without roles."""

    def __init__(self, pool: RunningPool, name: str = "") -> None:
        self.rest = RestClient(pool, name=name or new_name().lower())
        self.id = self.rest.principal

    def __call__(self, method: str, path: str, properties: Any = None) -> Reply:
        """Send a request as Resource Manager forwards it."""
        body = None if properties is None else {"location": "westeurope", "properties": properties}
        return self.rest.call(method, path, body, version="2022-04-01", Host="management.azure.com")

    def put_vault(self, vault: str, **properties: Any) -> Reply:
        """Create or replace a vault, which uses RBAC by default."""
        required = {"tenantId": TENANT, "sku": {"family": "A", "name": "standard"}, "accessPolicies": []}
        return self("PUT", vault, {**required, "enableRbacAuthorization": True, **properties})

    def new_vault(self, group: str) -> str:
        """Create a vault with the secret "db", and return its id."""
        body_of(self.put_vault(vault := vault_in(group)))
        body_of(self.data(vault)("PUT", "/secrets/db", {"value": "v"}))
        return vault

    def assign(self, who: Principal, role: str, scope: str, name: str = "", **more: Any) -> Reply:
        """Request a role assignment."""
        properties = {"principalId": who.id, "roleDefinitionId": f"{DEFINITIONS}/{role}", **more}
        return self("PUT", f"{scope}{ASSIGNMENTS}/{name or uuid.uuid4()}", properties)

    def grant(self, who: Principal, role: str, scope: str, **more: Any) -> str:
        """Assign a role, and return the assignment's id."""
        return str(body_of(self.assign(who, role, scope, **more))["id"])

    def define(self, guid: str, scopes: list[str], **permissions: list[str]) -> Reply:
        """Request a custom role."""
        properties = {"roleName": f"Role {guid}", "assignableScopes": scopes, "permissions": [permissions]}
        return self("PUT", f"{scopes[0]}{DEFINITIONS}/{guid}", properties)

    def new_role(self, scope: str, **permissions: list[str]) -> str:
        """Create a custom role, and return its GUID."""
        return str(body_of(self.define(str(uuid.uuid4()), [scope], **permissions))["name"])

    def data(self, vault: str, partition: int = 0) -> VaultClient:
        """Return a client for a vault's data plane."""
        return VaultClient(self.rest.at(partition), vault.rpartition("/")[2].lower())

    def reads(self, vault: str, name: str = "db", partition: int = 0) -> bool:
        """Return whether the principal may read a secret."""
        status = self.data(vault, partition)("GET", f"/secrets/{name}").status
        assert status in {200, 403}
        return status == 200
