"""Makes the Managed HSMs' private endpoint connections follow the resets of a testing pool.

A reset replaces the endpoints, but not the Managed HSMs, which store and enforce the connections.
"""

from __future__ import annotations

import time
from collections.abc import Callable
from contextlib import suppress
from functools import partial
from typing import Final

from hsm_pool.cloud.documents import DocumentStore
from hsm_pool.cloud.messages import ApiError
from hsm_pool.cloud.resource_manager.providers import private_endpoints
from hsm_pool.cloud.resource_manager.providers.managed_hsms import ManagedHsms
from hsm_pool.cloud.resource_manager.state import StateUnreadable
from hsm_pool.common.azure import private_link
from hsm_pool.common.azure.private_link import Connection
from hsm_pool.common.azure.resource_ids import ResourceId

_POLL_SECONDS: Final = 1.0


def restore(documents: DocumentStore, hsms: ManagedHsms) -> None:
    """Give each Managed HSM the connections that the baseline's endpoints record, and no others."""
    recorded = list(private_endpoints.recorded_connections(documents))
    for target, stored in hsms.connections():
        wanted: list[Connection] = []
        for parent, connection in recorded:
            exists = any(other.is_for(ResourceId.parse(connection.endpoint)) for other in stored)
            # An endpoint that could not connect is also pending.
            is_connected = connection.status in {"Approved", "Rejected"} or (
                connection.status == "Pending" and exists
            )
            if parent.key == target.key and is_connected:
                wanted.append(connection)
        if set(wanted) != set(stored):
            with suppress(ApiError):  # the change is stored, and a slow pool gets it later
                hsms.change_connections(target, partial(_replace_all, wanted))


def _replace_all(wanted: list[Connection], _before: list[Connection]) -> list[Connection]:
    return wanted


def remove_orphans(documents: DocumentStore, hsms: ManagedHsms) -> None:
    """Remove each connection without an endpoint, such as one that a crash during a reset left behind."""
    for target, stored in hsms.connections():
        for connection in stored:
            endpoint = ResourceId.parse(connection.endpoint)
            if documents.get(endpoint.key) is None:
                hsms.change_connections(target, partial(private_link.without_endpoint, endpoint=endpoint))


def watch(documents: DocumentStore, hsms: ManagedHsms, follow_resets: Callable[[], object]) -> None:
    """Poll for resets while there are connections. A caller with a cached token never calls this process."""
    while True:
        time.sleep(_POLL_SECONDS)
        with suppress(ApiError, StateUnreadable, OSError):
            if any(stored for _, stored in hsms.connections()):
                follow_resets()
                remove_orphans(documents, hsms)
