"""A vault's ``networkAcls.bypass`` setting, which admits Azure's own services through its firewall."""

from __future__ import annotations

import json

from hsm_pool.partition.core.model import VaultRecord


def are_admitted(vault: VaultRecord) -> bool:
    """Return whether trusted services may pass the vault's network rules. That is Azure's default."""
    rules = json.loads(vault.resource or "{}").get("properties", {}).get("networkAcls", {})
    return str(rules.get("bypass") or "AzureServices").lower() == "azureservices"
