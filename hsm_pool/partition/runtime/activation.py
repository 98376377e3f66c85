"""Builds the first transaction in a pool's chain, which creates the pool record and the initial roles."""

from __future__ import annotations

import uuid

from hsm_pool.common.settings import PartitionSettings
from hsm_pool.partition.audit.record import Operation
from hsm_pool.partition.core.access import role_management, roles
from hsm_pool.partition.core.model import POOL, PoolRecord, Record, RecordName, RoleAssignment
from hsm_pool.partition.store import chain
from hsm_pool.partition.store.sealing import PoolKeys


def first_transaction(
    settings: PartitionSettings, header: bytes, keys: PoolKeys, operation: Operation
) -> chain.Transaction:
    """Return the transaction that activates a pool.

    Args:
        settings: The settings of the partition that activates the pool.
        header: The serialized pool header. The pool record stores its digest.
        keys: The new pool's keys.
        operation: The audit record of the activation.
    """
    changes: dict[RecordName, Record | None] = {
        POOL: PoolRecord(
            settings.recoverable_days,
            header_digest=chain.value_digest(header),
            purge_protection=settings.purge_protection,
            keys_max=settings.keys_max,
            versions_per_key_max=settings.versions_per_key_max,
        ),
        **role_management.initial(_initial_assignments(settings)),
    }
    genesis = chain.Head(0, chain.genesis_digest(settings.pool_id), b"")
    return chain.build_transaction(
        keys, settings.index, genesis, chain.TableDigest(), changes, [operation.record(1, 1)]
    )


def initial_roles(settings: PartitionSettings) -> list[tuple[str, str]]:
    """Return the principal and role of each assignment that activation creates."""
    given = [(name, roles.ADMINISTRATOR.role_definition_id) for name in settings.initial_administrators]
    return given + [(entry.principal_id, entry.role_definition_id) for entry in settings.initial_assignments]


def _initial_assignments(settings: PartitionSettings) -> list[RoleAssignment]:
    return [
        RoleAssignment(str(uuid.uuid4()), principal_id, role_definition_id, roles.WHOLE_POOL)
        for principal_id, role_definition_id in initial_roles(settings)
    ]
