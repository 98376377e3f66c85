"""Assembles Resource Manager from the engine and its providers."""

from __future__ import annotations

from collections.abc import Callable

from hsm_pool.cloud.documents import DocumentStore
from hsm_pool.cloud.resource_manager.app_references import AppReferences
from hsm_pool.cloud.resource_manager.compat import Compatibility
from hsm_pool.cloud.resource_manager.deployments.routes import Deployments, Guard
from hsm_pool.cloud.resource_manager.encrypted import EncryptedResources
from hsm_pool.cloud.resource_manager.engine import Engine
from hsm_pool.cloud.resource_manager.event_grid.delivery import Deliveries
from hsm_pool.cloud.resource_manager.event_grid.routes import EventGrid
from hsm_pool.cloud.resource_manager.first_pool import FirstPool
from hsm_pool.cloud.resource_manager.policy.exemptions import Exemptions
from hsm_pool.cloud.resource_manager.policy.routes import Policies
from hsm_pool.cloud.resource_manager.provider import Provider, ResourceType
from hsm_pool.cloud.resource_manager.providers import hsm_documents
from hsm_pool.cloud.resource_manager.providers.blob_containers import BlobContainers
from hsm_pool.cloud.resource_manager.providers.diagnostic_settings import Delivery, DiagnosticSettings
from hsm_pool.cloud.resource_manager.providers.disk_encryption_sets import DiskEncryptionSets
from hsm_pool.cloud.resource_manager.providers.groups import Groups
from hsm_pool.cloud.resource_manager.providers.hsm_keys import HsmKeys
from hsm_pool.cloud.resource_manager.providers.identities import Identities
from hsm_pool.cloud.resource_manager.providers.identity_blocks import IdentityBlocks, WithIdentity
from hsm_pool.cloud.resource_manager.providers.key_vault_metadata import KeyVaultMetadata
from hsm_pool.cloud.resource_manager.providers.managed_hsms import ManagedHsms
from hsm_pool.cloud.resource_manager.providers.private_endpoints import PrivateEndpoints
from hsm_pool.cloud.resource_manager.providers.recorded import RecordedTypes, WrittenTypes
from hsm_pool.cloud.resource_manager.providers.roles import Roles
from hsm_pool.cloud.resource_manager.providers.sql_servers import SqlServers
from hsm_pool.cloud.resource_manager.providers.storage_accounts import StorageAccounts
from hsm_pool.cloud.resource_manager.providers.subscription import Subscription
from hsm_pool.cloud.resource_manager.providers.vaults import Vaults
from hsm_pool.cloud.resource_manager.state import Store
from hsm_pool.cloud.tenant.principals import Principals
from hsm_pool.common.azure.resource_ids import ResourceId


def resource_manager(
    tenant_id: str,
    store: Store,
    documents: DocumentStore,
    hsms: ManagedHsms,
    first_pool: FirstPool,
    cloud_ca_file: str = "",
    written: WrittenTypes | None = None,
    guard: Guard = lambda _, handle: handle(),
    *,
    encrypted: EncryptedResources,
    deliveries: Deliveries,
    logs: Delivery,
    principals: Principals,
    compat: Compatibility,
    sync_policy: Callable[[], None] = lambda: None,
) -> Engine:
    blocks, written = IdentityBlocks(tenant_id, documents), written or WrittenTypes()
    references = AppReferences(documents, principals, first_pool)
    deployments = Deployments(tenant_id, documents, first_pool, guard, references)
    groups = Groups(store, documents, hsms, deployments.history.stop_in)
    providers: list[Provider] = [
        Subscription(tenant_id, documents),
        groups,
        deployments,
        # Earlier releases had no identities, and let a Managed HSM name any.
        WithIdentity(blocks, hsms, hsm_documents.TYPE, allow_missing=True),
        Identities(tenant_id, documents),
        blocks,
        HsmKeys(hsms, cloud_ca_file),
        Vaults(first_pool),
        KeyVaultMetadata(),
        Roles(first_pool),
        Policies(documents, blocks, sync_policy),
        Exemptions(principals),
        PrivateEndpoints(documents, first_pool, hsms),
        EventGrid(documents, first_pool, deliveries, blocks, written),
        StorageAccounts(encrypted),
        BlobContainers(encrypted),
        SqlServers(encrypted),
        DiskEncryptionSets(encrypted),
    ]
    recorded = RecordedTypes(tenant_id, documents, blocks, written)
    diagnostics = DiagnosticSettings(tenant_id, documents, logs, written)

    def other_type(target: ResourceId) -> ResourceType:
        return diagnostics.add_to(references.add_to(recorded.type_of(target)), target)

    return Engine(providers, other_type, documents, first_pool, compat, groups.has_group, sync_policy)
