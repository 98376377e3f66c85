"""Chooses which URL the CLI prints for a vault: ``localhost`` or ``NAME.vault.azure.net``."""

from __future__ import annotations

import os
from pathlib import Path

from hsm_pool.client.azure.azure_environment import vault_url
from hsm_pool.client.connection import Connection
from hsm_pool.common.azure import azure_hosts
from hsm_pool.data_directory import cloud_settings


def url_for_programs(connection: Connection, vault: str) -> str:
    """Return the URL that the user's programs should use for a vault.

    This is the URL under vault.azure.net if they connect through the gateway: under ``mhsm run`` or ``mhsm
    env --proxy``, and when the pool accepts connections from other machines. Otherwise it is the vault's
    localhost URL, or "" if the connection file has no ``rest`` object.
    """
    if gateway := connection.gateway:
        proxied = "HTTPS_PROXY" in os.environ and os.environ.get("AZURE_TENANT_ID") == gateway.tenant_id
        if proxied or cloud_settings.load(Path(connection.data_directory)).is_exposed:
            return azure_hosts.vault_url(vault)
    return vault_url(connection.rest, vault) if connection.rest else ""
