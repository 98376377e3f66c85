"""The URLs and identifiers with which programs address a vault, the Managed HSM or an object."""

from __future__ import annotations

from hsm_pool.client.azure.azure_environment import vault_url
from hsm_pool.client.connection import Connection
from hsm_pool.common.azure import azure_hosts
from hsm_pool.console.objects import Item, Kind


def urls(connection: Connection, vault: str) -> dict[str, str]:
    """Return the URLs of a vault, or of the Managed HSM if ``vault`` is empty, by label.

    Azure's host name, which needs the gateway, is first. A pool without a token issuer has no URL.
    """
    urls = {}
    if gateway := connection.gateway:
        urls["URL for mhsm run"] = azure_hosts.vault_url(vault) if vault else gateway.hsm_url
    if rest := connection.rest:
        urls["URL for mhsm env"] = vault_url(rest, vault) if vault else rest.url
    return urls


def identifiers(connection: Connection, kind: Kind, vault: str, item: Item) -> dict[str, str]:
    """Return the identifiers of an object's version, by label."""
    by_label: dict[str, str] = {}
    for label, base in urls(connection, vault).items():
        newest = f"{base.rstrip('/')}/{kind.plural}/{item.name}"
        if not by_label:
            by_label["Identifier without version"] = newest
        by_label[label.replace("URL", "Identifier")] = f"{newest}/{item.version}"
    return {**by_label, "Name for gRPC": kind.resource(vault, item.name, item.version)}
