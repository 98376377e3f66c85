"""Assembles Resource Manager from the engine and its providers."""

from __future__ import annotations

from hsm_pool.cloud.documents import DocumentStore
from hsm_pool.cloud.resource_manager.engine import Engine
from hsm_pool.cloud.resource_manager.first_pool import FirstPool
from hsm_pool.cloud.resource_manager.provider import Provider
from hsm_pool.cloud.resource_manager.providers.groups import Groups
from hsm_pool.cloud.resource_manager.providers.hsm_keys import HsmKeys
from hsm_pool.cloud.resource_manager.providers.managed_hsms import ManagedHsms
from hsm_pool.cloud.resource_manager.providers.recorded import RecordedTypes
from hsm_pool.cloud.resource_manager.providers.roles import Roles
from hsm_pool.cloud.resource_manager.providers.subscription import Subscription
from hsm_pool.cloud.resource_manager.providers.vaults import Vaults
from hsm_pool.cloud.resource_manager.state import Store


def resource_manager(
    tenant_id: str,
    store: Store,
    documents: DocumentStore,
    hsms: ManagedHsms,
    first_pool: FirstPool,
    cloud_ca_file: str = "",
) -> Engine:
    """Return the engine with all providers."""
    providers: list[Provider] = [
        Subscription(tenant_id, documents),
        Groups(store, hsms),
        hsms,
        HsmKeys(hsms, cloud_ca_file),
        Vaults(first_pool),
        Roles(first_pool),
    ]
    return Engine(providers, RecordedTypes(documents).type_of, documents, first_pool)
