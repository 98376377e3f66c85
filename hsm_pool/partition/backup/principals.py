"""Maps the built-in principals of another pool to those of this one."""

from __future__ import annotations

import uuid
from typing import Final

from hsm_pool.common.azure import cloud_identity
from hsm_pool.common.settings import PartitionSettings

_BUILT_IN: Final = ("development", "administrator")


def built_in_ids(pool_id: str) -> tuple[str, ...]:
    return tuple(str(uuid.uuid5(uuid.UUID(pool_id), name)) for name in _BUILT_IN)


def new_ids(settings: PartitionSettings, source_pool_id: str) -> tuple[tuple[str, str], ...]:
    """Return each built-in principal's id in the source pool, paired with its id in this pool.

    An id is derived from the pool's id and the principal's name. If the caller has authenticated
    ``source_pool_id``, no other principal can therefore be mistaken for a built-in one.
    """
    source_pool = uuid.UUID(source_pool_id)
    this_pool = uuid.UUID(settings.pool_id)
    if source_pool == this_pool or not settings.has_development_issuer:
        return ()
    cloud = cloud_identity.load(settings)
    if cloud and uuid.UUID(cloud.tenant_id) != this_pool:
        return ()  # a Managed HSM in another pool's cloud has that tenant's principals
    return tuple(zip(built_in_ids(source_pool_id), built_in_ids(settings.pool_id), strict=True))
