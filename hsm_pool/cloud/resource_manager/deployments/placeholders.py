"""The values that a template reads from a recorded resource in place of those that Azure computes."""

from __future__ import annotations

import uuid
from typing import Final

from hsm_pool.cloud.documents import Document
from hsm_pool.common.resource_ids import ResourceId

KEY: Final = "NotSimulated"
"""Valid base64, so that clients accept it as a key."""
KEYS: Final = {
    "keys": [{"keyName": name, "value": KEY, "permissions": "FULL"} for name in ("key1", "key2")],
    "passwords": [{"name": name, "value": KEY} for name in ("password", "password2")],
    "connectionStrings": [{"connectionString": KEY}],
    **dict.fromkeys(("key1", "key2", "username", "accountSasToken", "serviceSasToken"), KEY),
    **{
        rank + name: KEY
        for rank in ("primary", "secondary")
        for name in ("Key", "MasterKey", "SharedKey", "ConnectionString")
    },
}
"""The result of every ``list*`` function for a recorded resource, with the fields of the common services."""


def completed(target: ResourceId, resource: Document) -> Document:
    """Return a resource with the computed properties of its type, except for those that it already has."""
    properties = resource.get("properties")
    if not isinstance(properties, dict):
        return resource
    present = {name.lower() for name in properties}
    added = {name: value for name, value in _computed(target).items() if name.lower() not in present}
    return resource | {"properties": properties | added}


def _computed(target: ResourceId) -> Document:
    name, guid = target.name.lower(), str(uuid.uuid5(uuid.NAMESPACE_URL, target.key))
    site = f"{target.parent.name.lower()}-{name}" if target.type.lower().endswith("/slots") else name
    host = f"{site}.azurewebsites.net"
    services = ("blob", "dfs", "file", "queue", "table")
    connection = f"InstrumentationKey={guid};IngestionEndpoint=https://not-simulated.invalid/"
    by_type: dict[str, Document] = {
        "microsoft.web/sites": {"defaultHostName": host, "hostNames": [host]},
        "microsoft.web/sites/slots": {"defaultHostName": host, "hostNames": [host]},
        "microsoft.storage/storageaccounts": {
            "primaryEndpoints": {one: f"https://{name}.{one}.core.windows.net/" for one in services}
        },
        "microsoft.operationalinsights/workspaces": {"customerId": guid},
        "microsoft.insights/components": {"InstrumentationKey": guid, "ConnectionString": connection},
        "microsoft.containerregistry/registries": {"loginServer": f"{name}.azurecr.io"},
        "microsoft.sql/servers": {"fullyQualifiedDomainName": f"{name}.database.windows.net"},
        "microsoft.dbforpostgresql/flexibleservers": {
            "fullyQualifiedDomainName": f"{name}.postgres.database.azure.com"
        },
        "microsoft.documentdb/databaseaccounts": {
            "documentEndpoint": f"https://{name}.documents.azure.com:443/"
        },
        "microsoft.cache/redis": {"hostName": f"{name}.redis.cache.windows.net", "sslPort": 6380},
        "microsoft.servicebus/namespaces": {
            "serviceBusEndpoint": f"https://{name}.servicebus.windows.net:443/"
        },
        "microsoft.appconfiguration/configurationstores": {"endpoint": f"https://{name}.azconfig.io"},
    }
    return by_type.get(target.type.lower(), {})
