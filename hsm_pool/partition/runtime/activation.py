"""Activates a pool by writing its security domain file and initial role assignments to etcd."""

from __future__ import annotations

import uuid
from collections.abc import Callable, Iterable, Mapping, Sequence
from dataclasses import replace
from typing import TypeVar

from hsm_pool import limits
from hsm_pool.common.settings import PartitionSettings
from hsm_pool.errors import AlreadyActivated, CeremonyState, CommitUnknown
from hsm_pool.partition.audit.record import Operation
from hsm_pool.partition.core.access import role_management, roles
from hsm_pool.partition.core.model import POOL, PoolRecord, RoleAssignment
from hsm_pool.partition.core.state import Changes
from hsm_pool.partition.runtime import pool_header
from hsm_pool.partition.runtime.lifecycle import Lifecycle
from hsm_pool.partition.store import chain
from hsm_pool.partition.store.etcd_client import Conflict, EtcdClient, EtcdError
from hsm_pool.partition.store.sealing import PoolKeys
from mhsm.record.v1.record_pb2 import LogEntry, PoolHeader

_T = TypeVar("_T")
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
        value = self._read(chain.HEADER_KEY)
        return None if value is None else pool_header.parse(value, self._settings.pool_id)

    def _read(self, key: str) -> bytes | None:
        return self._retry(lambda: self._store.get(key))

    def _retry(self, call: Callable[[], _T]) -> _T:
        """A restarting store fails at once. Giving up would make all officers submit again."""
        for _ in range(_ATTEMPTS_MAX):
            try:
                return call()
            except EtcdError:
                if self._lifecycle.closing.wait(_RETRY_SECONDS):
                    break
        raise CommitUnknown("the store is not responding; retry the request with the same request_id")

    def activate(
        self,
        header: PoolHeader,
        keys: PoolKeys,
        operation: Operation,
        inherited: Changes | None = None,
        recovered: Iterable[Changes] = (),
    ) -> None:
        """Activate the pool: write its initial records and its header to etcd, and start serving.

        Each batch of ``recovered`` is one more transaction. The header is part of the last one, and no
        partition reads a store that has no header, so the activation is still atomic.

        Raises:
            AlreadyActivated: Another request has already activated the pool.
            CeremonyState: Another partition has begun to activate the pool.
            CommitUnknown: The store did not respond in time.
        """
        index = self._settings.index
        value = pool_header.serialize(header)
        pending = first_transaction(self._settings, value, keys, operation, inherited)
        previous_head = None
        table = chain.TableDigest()
        for changes in recovered:
            self._write(previous_head, pending.puts)
            if previous_head is None:
                self._delete_all_but(pending.puts)
            previous_head = pending.puts[chain.HEAD_KEY]
            entry = LogEntry.FromString(pending.puts[chain.log_key(pending.sequence)])
            table.update((change.opaque_id, change.new_digest) for change in entry.changes)
            head = chain.read_head(keys, previous_head)
            audit = Operation("RecoverDiskRecords", operation.identity, partition=index, items=len(changes))
            record = audit.record(head.sequence + 1, 1)
            pending = chain.build_transaction(keys, index, head, table, changes, [record])
        self._write(previous_head, {**pending.puts, chain.HEADER_KEY: value})
        operation.on_chain = True
        self._lifecycle.adopt(keys, "activation", header)

    def _write(self, head: bytes | None, puts: Mapping[str, bytes], deletes: Sequence[str] = ()) -> None:
        """Commit if the store still has ``head``, or for None, if it has no header.

        The comparison makes retries safe: at most one header is ever committed, after its own transactions.
        """
        compared = chain.HEADER_KEY if head is None else chain.HEAD_KEY
        if not isinstance(self._retry(lambda: self._store.transact(compared, head, puts, deletes)), Conflict):
            return
        # The conflict may be with an earlier try of this write, whose response was lost.
        header = self._read(chain.HEADER_KEY)
        if header is not None and header != puts.get(chain.HEADER_KEY):
            raise AlreadyActivated("the pool is already active")
        if header is None and self._read(chain.HEAD_KEY) != puts.get(chain.HEAD_KEY):
            raise CeremonyState("another partition has begun to activate the pool")

    def _delete_all_but(self, first: Mapping[str, bytes]) -> None:
        """Delete what an interrupted recovery has written, under keys that no longer exist."""
        left = sorted(self._retry(self._store.load)[1].keys() - first.keys())
        size = limits.OPERATIONS_PER_TRANSACTION_MAX
        for start in range(0, len(left), size):
            self._write(first[chain.HEAD_KEY], {}, left[start : start + size])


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
    changes = dict(inherited or first_records(settings))
    pool = changes[POOL]
    assert isinstance(pool, PoolRecord)
    changes[POOL] = replace(pool, header_digest=chain.value_digest(header))
    genesis = chain.Head(0, chain.genesis_digest(settings.pool_id), b"")
    return chain.build_transaction(
        keys, settings.index, genesis, chain.TableDigest(), changes, [operation.record(1, 1)]
    )


def first_records(settings: PartitionSettings) -> Changes:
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
