"""Activates a pool by writing its security domain file and initial role assignments to etcd."""

from __future__ import annotations

import uuid
from dataclasses import replace

from hsm_pool.common.settings import PartitionSettings
from hsm_pool.errors import AlreadyActivated, CommitUnknown
from hsm_pool.partition.audit.record import Operation
from hsm_pool.partition.core.access import role_management, roles
from hsm_pool.partition.core.model import POOL, PoolRecord, RoleAssignment
from hsm_pool.partition.core.state import Changes
from hsm_pool.partition.runtime import pool_header
from hsm_pool.partition.runtime.lifecycle import Lifecycle
from hsm_pool.partition.store import chain
from hsm_pool.partition.store.etcd_client import Conflict, EtcdClient, EtcdError
from hsm_pool.partition.store.sealing import PoolKeys
from mhsm.record.v1.record_pb2 import PoolHeader

_ATTEMPTS_MAX = 10
_RETRY_SECONDS = 0.3


class Activation:
    """Reads and creates the pool header, on the caller's thread. Thread-safe."""

    def __init__(self, settings: PartitionSettings, store: EtcdClient, lifecycle: Lifecycle) -> None:
        self._settings = settings
        self._store = store
        self._lifecycle = lifecycle

    def activated_by(self, request_digest: bytes) -> PoolHeader | None:
        """Return the pool header if the request with this digest activated the pool; None if none has.

        Raises:
            AlreadyActivated: A different request activated the pool.
            CommitUnknown: The store is not responding.
        """
        header = self.stored_header()
        if header is not None and header.activation_request_digest != request_digest:
            raise AlreadyActivated("the pool is already active")
        return header

    def stored_header(self) -> PoolHeader | None:
        """Read the pool header, which holds the security domain file, from etcd. Return None if absent.

        Raises:
            CommitUnknown: The store is not responding.
            Tampered: The header is unreadable or belongs to another pool.
        """
        value = self._read_header()
        return None if value is None else pool_header.parse(value, self._settings.pool_id)

    def _read_header(self) -> bytes | None:
        for _ in range(_ATTEMPTS_MAX):
            try:
                return self._store.get(chain.HEADER_KEY)
            except EtcdError:
                if self._lifecycle.closing.wait(_RETRY_SECONDS):
                    break
        raise CommitUnknown("the store is not responding; retry the request with the same request_id")

    def activate(
        self, header: PoolHeader, keys: PoolKeys, operation: Operation, inherited: Changes | None = None
    ) -> None:
        """Activate the pool: write its header and its initial records to etcd atomically, and start serving.

        Raises:
            AlreadyActivated: Another request has already activated the pool.
            CommitUnknown: The store did not respond in time.
        """
        value = pool_header.serialize(header)
        first = first_transaction(self._settings, value, keys, operation, inherited)
        puts = {**first.puts, chain.HEADER_KEY: value}
        # The compare-and-swap makes retries safe: at most one header is ever committed.
        for _ in range(_ATTEMPTS_MAX):
            try:
                result = self._store.transact(chain.HEADER_KEY, None, puts)
            except EtcdError:
                # A restarting store fails at once. Giving up would make all officers submit again.
                if self._lifecycle.closing.wait(_RETRY_SECONDS):
                    break
                continue
            if isinstance(result, Conflict) and self._read_header() != value:
                raise AlreadyActivated("the pool is already active")
            operation.on_chain = True
            self._lifecycle.adopt(keys, "activation", header)
            return
        raise CommitUnknown("the store did not respond; retry the request with the same request_id")


def first_transaction(
    settings: PartitionSettings,
    header: bytes,
    keys: PoolKeys,
    operation: Operation,
    inherited: Changes | None = None,
) -> chain.Transaction:
    """Return the transaction that activates a pool. The pool record stores the digest of ``header``.

    ``inherited`` has the records of a region that joins another one, instead of those from the settings.
    """
    changes = dict(inherited or _first_records(settings))
    pool = changes[POOL]
    assert isinstance(pool, PoolRecord)
    changes[POOL] = replace(pool, header_digest=chain.value_digest(header))
    genesis = chain.Head(0, chain.genesis_digest(settings.pool_id), b"")
    return chain.build_transaction(
        keys, settings.index, genesis, chain.TableDigest(), changes, [operation.record(1, 1)]
    )


def _first_records(settings: PartitionSettings) -> Changes:
    return {
        POOL: PoolRecord(
            settings.recoverable_days,
            purge_protection=settings.purge_protection,
            keys_max=settings.keys_max,
            versions_per_key_max=settings.versions_per_key_max,
            testing=settings.testing,
        ),
        **role_management.initial(initial_assignments(settings)),
    }


def initial_roles(settings: PartitionSettings) -> list[tuple[str, str]]:
    """Return the principal and role of each assignment that activation creates."""
    given = [(name, roles.ADMINISTRATOR.role_definition_id) for name in settings.initial_administrators]
    return given + [(entry.principal_id, entry.role_definition_id) for entry in settings.initial_assignments]


def initial_assignments(settings: PartitionSettings) -> list[RoleAssignment]:
    return [
        RoleAssignment(str(uuid.uuid4()), principal_id, role_definition_id, roles.WHOLE_POOL)
        for principal_id, role_definition_id in initial_roles(settings)
    ]
