"""The pool's tenant and subscription, as Azure Resource Manager describes them.

Both the partitions and the token issuer serve them, because az asks whichever its cloud config names.
"""

from __future__ import annotations

from typing import Any


def subscription(tenant_id: str) -> dict[str, Any]:
    """Return the subscription; it has the id of its tenant."""
    return {
        "id": f"/subscriptions/{tenant_id}",
        "subscriptionId": tenant_id,
        "tenantId": tenant_id,
        "displayName": "Managed HSM pool",
        "state": "Enabled",
        "authorizationSource": "RoleBased",
        "managedByTenants": [],
    }


def tenant(tenant_id: str) -> dict[str, Any]:
    """Return the tenant."""
    return {"id": f"/tenants/{tenant_id}", "tenantId": tenant_id}
