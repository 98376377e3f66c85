"""A vault's connections to private endpoints, which admit callers on the private network.

They are stored in the vault's Resource Manager data. An older release ignores or drops them, and so denies
such callers.
"""

from __future__ import annotations

import json
from collections.abc import Mapping
from typing import Final

from hsm_pool.partition.core.model import VaultRecord

FIELD: Final = "privateEndpoints"


def connections(vault: VaultRecord) -> dict[str, str]:
    """Return the name of each connection, by the resource id of its endpoint."""
    return dict(json.loads(vault.resource).get(FIELD, {})) if FIELD in vault.resource else {}


def resource_with(vault: VaultRecord, changed: Mapping[str, str]) -> str:
    """Return a vault's Resource Manager data with other connections."""
    if changed == connections(vault):
        return vault.resource
    stored = json.loads(vault.resource or "{}")
    stored.pop(FIELD, None)
    return json.dumps(stored | ({FIELD: changed} if changed else {}))
