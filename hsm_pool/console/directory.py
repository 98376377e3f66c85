"""The managed identities, service principals and groups that Graph lists."""

from __future__ import annotations

from dataclasses import dataclass

from hsm_pool.cloud.client import Document
from hsm_pool.common.azure.resource_ids import ResourceId
from hsm_pool.console.cloud import Cloud

MANAGED_IDENTITY, SERVICE_PRINCIPAL, GROUP = "managed identity", "service principal", "group"


@dataclass(frozen=True, slots=True)
class Entry:
    kind: str
    name: str
    object_id: str
    client_id: str = ""
    resource_id: str = ""
    """For a managed identity, its own resource id or, if it is system-assigned, that of its resource."""

    @property
    def label(self) -> str:
        """The name with the kind, which keeps it from passing for a named principal such as administrator."""
        return f"{self.name} ({self.kind})"

    @property
    def group(self) -> str:
        """The resource group of a managed identity."""
        return ResourceId.parse(self.resource_id).group or "the subscription"

    @property
    def is_system_assigned(self) -> bool:
        """Whether this is the identity of a resource."""
        return bool(self.resource_id) and "/userassignedidentities/" not in self.resource_id.lower()


def read(cloud: Cloud) -> list[Entry]:
    """Return the entries, sorted by name."""
    entries = [_service_principal(item) for item in cloud.directory("servicePrincipals")]
    entries += (Entry(GROUP, item["displayName"], item["id"]) for item in cloud.directory("groups"))
    return sorted(entries, key=lambda entry: (entry.name.casefold(), entry.object_id))


def _service_principal(found: Document) -> Entry:
    is_managed = found.get("servicePrincipalType") == "ManagedIdentity"
    resource_ids = [
        name for name in found.get("alternativeNames") or () if is_managed and name.startswith("/")
    ]
    kind = MANAGED_IDENTITY if is_managed else SERVICE_PRINCIPAL
    return Entry(kind, found["displayName"], found["id"], found["appId"], next(iter(resource_ids), ""))
