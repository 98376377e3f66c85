"""``mhsm audit query --format azure``: the records that diagnostic settings would deliver."""

from __future__ import annotations

import uuid
from collections.abc import Iterable, Iterator
from pathlib import Path

from hsm_pool.cli.common.terminal import echo
from hsm_pool.client.cloud_errors import CloudError
from hsm_pool.client.connection import Connection, NoConnection, load_connection
from hsm_pool.cloud.client import CloudClient
from hsm_pool.cloud.diagnostics.records import Resource, SeenWrites, to_lines
from hsm_pool.cloud.documents import Document
from hsm_pool.common.audit.audit_record import AuditRecord
from hsm_pool.common.azure.diagnostic_feed import source_of
from hsm_pool.data_directory import cloud_settings


def azure_lines(pool_id: str, connection: Connection | None, records: Iterable[AuditRecord]) -> Iterator[str]:
    """Convert the records that belong in a diagnostic log, and skip the others.

    ``connection`` is None for a stopped pool, whose resource groups are then unknown.
    """
    try:
        resources = _resources(connection) if connection else {}
    except (CloudError, NoConnection) as error:
        echo(f"mhsm: Resource Manager cannot be read: {error}", err=True)
        resources = {}
    seen = SeenWrites()
    for record in records:
        vault = source_of(record)
        if vault is None or seen.is_copy(record):
            continue
        if vault not in resources:
            path = f"vaults/{vault}" if vault else "managedHSMs/unknown"
            tenant_id = str(uuid.UUID(pool_id))
            group = f"/subscriptions/{tenant_id}/resourceGroups/unknown"
            resources[vault] = Resource(f"{group}/providers/Microsoft.KeyVault/{path}", tenant_id)
        yield from to_lines(record, resources[vault])


def _resources(connection: Connection) -> dict[str, Resource]:
    """Return the vaults by name, and the pool's Managed HSM under ""."""
    directory, hosted_name = Path(connection.data_directory), ""
    if directory == cloud_settings.hosted_directory(directory.parent.parent, directory.name):
        connection, hosted_name = load_connection(directory.parent.parent), directory.name
    cloud = CloudClient.of_principal(connection, "administrator")
    tenant_id, hsm_name = cloud.gateway.tenant_id, hosted_name or cloud.gateway.hsm_name.lower()

    def listed(kind: str) -> Iterator[Document]:
        return cloud.items(f"{cloud.subscription}/providers/Microsoft.KeyVault/{kind}?api-version=2026-02-01")

    documents = [hsm for hsm in listed("managedHSMs") if hsm["name"].lower() == hsm_name]
    if not hosted_name:
        documents += listed("vaults")
        documents += ({"id": vault["properties"]["vaultId"]} for vault in listed("deletedVaults"))
    resources = (Resource.from_document(document, tenant_id) for document in documents)
    return {resource.vault: resource for resource in resources}
