"""Reads a vault's firewall and private endpoint connections from its Resource Manager data."""

from __future__ import annotations

import json
from collections.abc import Sequence

from hsm_pool.common.azure import firewall, private_link
from hsm_pool.common.azure.firewall import Firewall
from hsm_pool.common.azure.private_link import Connection
from hsm_pool.partition.core.model import VaultRecord


def firewall_of(vault: VaultRecord) -> Firewall:
    if vault.addresses is None:
        return Firewall()
    stored = json.loads(vault.resource or "{}")
    return Firewall(
        networks=vault.addresses,
        private_network=private_link.is_connected(stored),
        trusted_services=firewall.admits_trusted_services(stored.get("properties", {})),
    )


def connections(vault: VaultRecord) -> list[Connection]:
    return private_link.connections(json.loads(vault.resource or "{}"))


def resource_with(vault: VaultRecord, changed: Sequence[Connection]) -> str:
    """Return a vault's Resource Manager data with other connections."""
    if list(changed) == connections(vault):
        return vault.resource
    return json.dumps(private_link.stored_with(json.loads(vault.resource or "{}"), changed))
