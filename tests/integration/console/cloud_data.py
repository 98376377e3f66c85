"""Contents for the local cloud that the console shows."""

from __future__ import annotations

import uuid

from tests.support.azure_rbac import ASSIGNMENTS, DEFINITIONS
from tests.support.gateway_client import GatewayClient
from tests.support.vault_client import body_of, whole_vault

GRAPH = "https://graph.microsoft.com/v1.0"
HERE = {"location": "westeurope"}
MARKUP = "<b>readers\u202e"
GROUP_NAME = r"<b>readers\u202e (group)"
IDENTITY = "providers/Microsoft.ManagedIdentity/userAssignedIdentities/worker"
SECRETS = "https://shop-vault.vault.azure.net/secrets"


class Shop:
    """A resource group with a vault, a web app, a lock and an identity that is in a group."""

    def __init__(self, owner: GatewayClient) -> None:
        self.owner, self.url = owner, f"{owner.subscription}/resourceGroups/shop"
        self.put("", HERE)
        vault = {"tenantId": owner.variables["AZURE_TENANT_ID"], "sku": {"family": "A", "name": "standard"}}
        vault["enableRbacAuthorization"] = True
        self.put("providers/Microsoft.KeyVault/vaults/shop-vault", {**HERE, "properties": vault})
        self.put("providers/Microsoft.Web/sites/front", {**HERE, "identity": {"type": "SystemAssigned"}})
        lock = {"level": "CanNotDelete", "notes": MARKUP}
        self.put("providers/Microsoft.Authorization/locks/keep", {"properties": lock})
        self.worker = self.put(IDENTITY, HERE)["properties"]
        application = self.create("applications", {"displayName": "administrator"})
        self.service_principal = self.create("servicePrincipals", {"appId": application["appId"]})
        group = {"displayName": MARKUP, "mailNickname": "r", "mailEnabled": False, "securityEnabled": True}
        self.group_id = self.create("groups", group)["id"]
        member = {"@odata.id": f"{GRAPH}/directoryObjects/{self.worker['principalId']}"}
        assert owner.call("POST", f"{GRAPH}/groups/{self.group_id}/members/$ref", member).status == 204

    def put(self, path: str, body: dict) -> dict:
        return body_of(self.owner.call("PUT", f"{self.url}/{path.lstrip('/')}".rstrip("/"), body))

    def create(self, collection: str, body: dict) -> dict:
        return body_of(self.owner.call("POST", f"{GRAPH}/{collection}", body))

    def assign(self, principal_id: str, role: str) -> None:
        properties = {"principalId": principal_id, "roleDefinitionId": f"{DEFINITIONS}/{role}"}
        self.put(f"{ASSIGNMENTS}/{uuid.uuid4()}", {"properties": properties})


def subscribe(owner, webhook):
    """Create a vault whose events go to the webhook, and return the URL of its topic."""

    def put(url, **properties):
        return body_of(owner.call("PUT", url, {"location": "westeurope", "properties": properties}))

    group = f"{owner.subscription}/resourceGroups/shop"
    topic = f"{group}/providers/Microsoft.EventGrid/systemTopics/topic"
    put(group)
    vault = f"{group}/providers/Microsoft.KeyVault/vaults/shop-vault"
    source = body_of(owner.call("PUT", vault, whole_vault(enableRbacAuthorization=True)))["id"]
    put(topic, source=source, topicType="Microsoft.KeyVault.vaults")
    put(f"{topic}/eventSubscriptions/rotation", **webhook.properties("?code=hidden"))
    return topic
