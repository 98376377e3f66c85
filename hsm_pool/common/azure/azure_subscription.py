"""The pool's tenant and subscription, as Azure Resource Manager describes them.

Both the partitions and the cloud process serve these objects, because the Azure CLI may be configured to use
either one as its Resource Manager endpoint.
"""

from __future__ import annotations

from typing import Any

ID_ONLY_PARAMETER = "mhsm-id-only"
"""Makes a GET of a vault return only its id. Any management action at the vault allows that request."""
RESET_HEADER = "x-mhsm-reset-id"
"""Tells a testing pool which reset was the latest when Resource Manager began a request or deployment."""


def subscription(tenant_id: str) -> dict[str, Any]:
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
    return {"id": f"/tenants/{tenant_id}", "tenantId": tenant_id}
