"""Resource Manager's cost with 50 and with 2,000 resources: ``python -m benchmarks.resources [--rounds N]``.

Each resource group holds 4 vaults, 4 identities, 41 recorded resources and a lock. The caller is a
Contributor of the first group, so each request also checks its roles. The output is one JSON object.
"""

from __future__ import annotations

import sys
import time
import uuid
from statistics import median
from typing import Any

from benchmarks import testing_pool
from hsm_pool.client import development_client
from hsm_pool.cloud.client import CloudClient
from hsm_pool.cloud.deploying import QUERY
from hsm_pool.testing.managed_hsm import ManagedHSM

GROUPS = 40
RATIO_MAX = 2
_CONTRIBUTOR = "/providers/Microsoft.Authorization/roleDefinitions/b24988ac-6180-42a0-ab88-20f7382dd24c"
_PLACED = {"location": "westeurope"}


def measure(pool: ManagedHSM, rounds: int) -> dict[str, Any]:
    """Return the median milliseconds of each request with one group and with all groups, and their ratios."""
    owner, caller = (
        CloudClient.of_principal(pool.connection, name) for name in ("development", "contributor")
    )
    properties = {"tenantId": owner.gateway.tenant_id, "sku": {"family": "A", "name": "standard"}}
    vault = {**_PLACED, "properties": {**properties, "enableRbacAuthorization": True}}
    group = _fill(owner, 0, vault)
    grant = {
        "roleDefinitionId": _CONTRIBUTOR,
        "principalId": development_client.object_id(pool.connection.pool_id, "contributor"),
    }
    assignment = f"{group}/providers/Microsoft.Authorization/roleAssignments/{uuid.uuid4()}"
    owner.call("PUT", assignment + QUERY, {"properties": grant})
    site_id = f"{group}/providers/Microsoft.Web/sites/site0"
    vault_id = f"{group}/providers/Microsoft.KeyVault/vaults/vault-0-0"
    requests = {
        "get_resource": ("GET", site_id, None),
        "put_resource": ("PUT", site_id, _PLACED),
        "get_vault": ("GET", vault_id, None),
        "put_vault": ("PUT", vault_id, vault),
        "list_group": ("GET", f"{group}/resources", None),
    }

    def medians() -> dict[str, float]:
        samples: dict[str, list[float]] = {name: [] for name in requests}
        for _ in range(rounds):
            for name, (method, path, body) in requests.items():
                began = time.perf_counter()
                caller.call(method, path + QUERY, body)
                samples[name].append(1_000 * (time.perf_counter() - began))
        return {name: round(median(values), 2) for name, values in samples.items()}

    few = medians()
    for number in range(1, GROUPS):
        print(f"\rfilling group {number + 1} of {GROUPS}", end="", file=sys.stderr)
        _fill(owner, number, vault)
    print(file=sys.stderr)
    many = medians()
    ratios = {name: round(many[name] / few[name], 2) for name in requests}
    return {
        "few_ms": few,
        "many_ms": many,
        "ratio": ratios,
        "within_target": max(ratios.values()) <= RATIO_MAX,
    }


def _fill(owner: CloudClient, number: int, vault: dict[str, Any]) -> str:
    group: str = owner.call("PUT", f"{owner.subscription}/resourceGroups/group{number}{QUERY}", _PLACED)["id"]
    providers = f"{group}/providers"
    for index in range(4):
        owner.call("PUT", f"{providers}/Microsoft.KeyVault/vaults/vault-{number}-{index}{QUERY}", vault)
        owner.call(
            "PUT", f"{providers}/Microsoft.ManagedIdentity/userAssignedIdentities/app{index}{QUERY}", _PLACED
        )
    for index in range(41):
        owner.call("PUT", f"{providers}/Microsoft.Web/sites/site{index}{QUERY}", _PLACED)
    owner.call(
        "PUT",
        f"{providers}/Microsoft.Authorization/locks/keep{QUERY}",
        {"properties": {"level": "CanNotDelete"}},
    )
    return group


if __name__ == "__main__":
    testing_pool.main(measure, __doc__, default_rounds=100)
