"""Creates and reads Resource Manager's resources over HTTP, through a pool's gateway."""

from __future__ import annotations

import base64
from collections.abc import Callable
from pathlib import Path
from typing import Any

from tests.support.gateway_client import GatewayClient
from tests.support.running_pool import until

PROVIDER = "/providers/Microsoft.KeyVault"
GROUP = "/resourceGroups/Bank"
VAULT = f"{GROUP}{PROVIDER}/vaults/ledger"
HSM = f"{GROUP}{PROVIDER}/managedHSMs/Second"
DELETED_HSM = f"{PROVIDER}/locations/westeurope/deletedManagedHSMs/Second"
SECRET = "https://ledger.vault.azure.net/secrets/password"
KEY = "https://second.managedhsm.azure.net/keys/signer"
DIGEST = base64.urlsafe_b64encode(bytes(32)).decode().rstrip("=")
LOCATION = {"location": "westeurope"}
_FIRST_HSM = f"/resourceGroups/mhsm{PROVIDER}/managedHSMs/mhsm"
_DOCUMENTS = ("", GROUP, "/resourceGroups/empty", "/resourceGroups/vaults", VAULT, _FIRST_HSM)
_LISTS = (
    *("/resourceGroups", "/resources", f"{GROUP}/resources", f"{GROUP}{PROVIDER}/vaults"),
    *(f"{PROVIDER}/managedHSMs", f"/resourceGroups/mhsm{PROVIDER}/managedHSMs", f"{_FIRST_HSM}/regions"),
    f"{VAULT}/providers/Microsoft.Authorization/roleAssignments",
)


class Cloud(GatewayClient):
    """The development client. A path is relative to the subscription."""

    def ask(self, method: str, path: str, body: Any = None) -> Any:
        """Send a request that must succeed, wait for its long-running operation, and return its JSON."""
        reply = self.call(method, path if path.startswith("https:") else self.subscription + path, body)
        assert reply.status < 300, (method, path, reply)
        if reply.status == 202:
            until(lambda: self.call("GET", reply.headers["location"]).status == 200, 120, f"{method} {path}")
        return reply.value

    def wait_for_hsm(self, activation: str) -> Any:
        """Return the second Managed HSM's JSON, once it is provisioned and has this activation status."""

        def reached() -> Any:
            found = self.ask("GET", HSM)
            properties = found["properties"]
            state = (
                properties["provisioningState"],
                properties["securityDomainProperties"]["activationStatus"],
            )
            return found if state == ("Succeeded", activation) else None

        return until(reached, 120, f"the second Managed HSM is {activation}")

    def documents(self, *, second_hsm: bool) -> dict[str, Any]:
        """Read each resource and list. The entries of a list are separate, because their order may change."""
        found = {path: self.ask("GET", path) for path in _DOCUMENTS + (DELETED_HSM,) * second_hsm}
        for path in _LISTS + (f"{PROVIDER}/deletedManagedHSMs",) * second_hsm:
            entries = self.ask("GET", path)["value"]
            assert entries, path
            found |= {f"{path} {entry.get('id') or entry['name']}": entry for entry in entries}
        return found


def create(data: Path, activate: Callable[[Path], None] | None) -> dict[str, Any]:
    """Create groups and a vault. With ``activate``, also create a second Managed HSM."""
    cloud = Cloud(data)
    cloud.ask("PUT", GROUP, {**LOCATION, "tags": {"team": "payments", "Straße": ""}})
    cloud.ask("PUT", "/resourceGroups/empty", {"location": "eastus"})
    cloud.ask("PATCH", _FIRST_HSM, {"tags": {"order": "first"}})
    properties = {
        "tenantId": cloud.variables["AZURE_TENANT_ID"],
        "sku": {"family": "A", "name": "premium"},
        "enableRbacAuthorization": True,
    }
    cloud.ask("PUT", VAULT, {**LOCATION, "tags": {"use": "books"}, "properties": properties})
    cloud.ask("PUT", SECRET, {"value": "stored before"})
    second = _create_second_hsm(cloud, data, activate) if activate else {}
    return {"variables": cloud.variables, "documents": cloud.documents(second_hsm=bool(second)), **second}


def _create_second_hsm(cloud: Cloud, data: Path, activate: Callable[[Path], None]) -> dict[str, Any]:
    """Create a Managed HSM that signs once and is then soft-deleted."""
    properties = {
        "initialAdminObjectIds": [cloud.client_id],
        "softDeleteRetentionInDays": 30,
        "networkAcls": {"defaultAction": "Deny", "ipRules": [{"value": "127.0.0.0/8"}]},
    }
    sku = {"family": "B", "name": "Custom_B32"}
    cloud.ask("PUT", HSM, {**LOCATION, "tags": {"order": "second"}, "sku": sku, "properties": properties})
    cloud.wait_for_hsm("NotActivated")
    activate(data / "hsms" / "second")
    hsm = cloud.wait_for_hsm("Active")
    key = cloud.ask("POST", f"{KEY}/create", {"kty": "EC-HSM"})
    signature = cloud.ask("POST", f"{KEY}/sign", {"alg": "ES256", "value": DIGEST})["value"]
    cloud.ask("DELETE", HSM)
    return {"hsm": hsm, "key": key, "signature": signature}
