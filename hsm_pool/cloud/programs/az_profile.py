"""Creates an Azure CLI configuration directory that is already signed in as a service principal."""

from __future__ import annotations

import json
import uuid
from pathlib import Path
from typing import Any, Final

from hsm_pool.common.azure import azure_subscription
from hsm_pool.common.files import json_files
from hsm_pool.common.files.atomic_write import write_atomically

_CONFIG: Final = b"""[core]
collect_telemetry = false
survey_message = false
first_run = yes

[cloud]
name = AzureCloud
"""
"""az adds the last two settings if they are missing, and corrupts the file if two commands do so at once."""


def prepare(directory: Path, tenant_id: str, subscription_id: str, client_id: str, secret: str) -> None:
    """Write the files that ``az login --service-principal`` would write, replacing any other sign-in."""
    _create(directory)
    entries, profile = directory / "service_principal_entries.json", directory / "azureProfile.json"
    entry = {"client_id": client_id, "tenant": tenant_id, "client_secret": secret}
    subscription = azure_subscription.subscription(tenant_id)
    account = {
        "id": subscription_id,
        "name": subscription["displayName"],
        "state": subscription["state"],
        "user": {"name": client_id, "type": "servicePrincipal"},
        "isDefault": True,
        "tenantId": tenant_id,
        "homeTenantId": tenant_id,
        "managedByTenants": [],
        "environmentName": "AzureCloud",
    }
    stored = _read(profile)
    if _read(entries) == [entry] and isinstance(stored, dict) and stored.get("subscriptions") == [account]:
        return
    write_atomically(entries, json.dumps([entry]).encode())
    content = {"installationId": str(uuid.uuid4()), "subscriptions": [account]}
    write_atomically(profile, json.dumps(content).encode())


def sign_out(directory: Path) -> None:
    """Write a configuration that has no account."""
    _create(directory)
    content = {"installationId": str(uuid.uuid4()), "subscriptions": []}
    write_atomically(directory / "azureProfile.json", json.dumps(content).encode())


def _create(directory: Path) -> None:
    directory.mkdir(mode=0o700, exist_ok=True)
    if not (directory / "config").exists():
        write_atomically(directory / "config", _CONFIG)


def _read(file: Path) -> Any:
    try:
        return json_files.read(file)
    except (FileNotFoundError, ValueError):
        return None
