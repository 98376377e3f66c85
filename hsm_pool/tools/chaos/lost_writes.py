"""Checks that a pool loses no acknowledged write while a user's program or test runs (guarantee G1).

The program's own writes are taken from the audit log. A write that was acknowledged but never committed has
no record there, so the checker also writes. It assigns a read-only role to a principal that does not exist,
on keys that do not exist: no list of keys, vaults or the pool's assignments shows that. All requests come
from the administrator client, which ``mhsm_calls`` and access reports omit.
"""

from __future__ import annotations

import itertools
import random
import threading
import uuid
import warnings
from collections.abc import Iterator
from concurrent.futures import Future, ThreadPoolExecutor
from contextlib import ExitStack, contextmanager, suppress
from dataclasses import dataclass, field
from functools import partial
from typing import Final, Self

from hsm_pool.client import audit_calls, real_clock
from hsm_pool.client.audit_records import read_entries
from hsm_pool.client.pool import Pool
from hsm_pool.errors import (
    AccessError,
    KeyNotFound,
    KeySoftDeleted,
    MHSMError,
    NotTestingPool,
    Overloaded,
    RoleAssignmentNotFound,
    StateError,
    VaultNotFound,
)
from hsm_pool.partition.core.access.roles import CRYPTO_AUDITOR
from hsm_pool.tools.chaos.checkers.committed import Committed, State
from hsm_pool.tools.chaos.gate import Gate
from hsm_pool.tools.chaos.under_test import PoolUnderTest
from hsm_pool.tools.harness.local_pool import PARTITIONS
from mhsm.audit.v1 import audit_pb2

SCOPE_PREFIX: Final = "/keys/mhsm-chaos-"
_PERIOD_SECONDS: Final = 0.2
_CALL_SECONDS: Final = 5.0
_ASSIGNMENTS_MAX: Final = 10
_MISSING_MAX: Final = 10_000
_VAULT_READER: Final = "21090545-7ca7-4776-b22c-e363652d74d2"


def _guid() -> str:
    return str(uuid.uuid4())


def _scope(assignment: str) -> str:
    return f"{SCOPE_PREFIX}{assignment}"


@dataclass(slots=True)
class _Writer:
    """Creates and deletes role assignments, and retries each write until its outcome is known."""

    principal: str
    present: set[str] = field(default_factory=set)
    missing: set[str] = field(default_factory=set)
    """Acknowledged assignments that did not exist when they were to be deleted."""
    acknowledged: int = 0
    pending: str = ""
    """The assignment of the write in progress."""
    request_id: str = ""

    def write(self, client: Pool) -> None:
        """Send the pending write, or else a new one."""
        if not self.pending:
            self.pending = _guid()
            self.request_id = _guid()
            if len(self.present) >= _ASSIGNMENTS_MAX:
                self.pending = random.choice(list(self.present))  # noqa: S311 - a load, not a secret
        self.resolve(client)

    def resolve(self, client: Pool) -> None:
        """Send the pending write, if any. It stays pending if this raises MHSMError."""
        name = self.pending
        try:
            if name in self.present:
                client.delete_role_assignment(name, _scope(name), self.request_id)
                self.present.remove(name)
                self.acknowledged += 1
            elif name:
                role = CRYPTO_AUDITOR.role_definition_id
                client.create_role_assignment(
                    self.principal, role, _scope(name), name=name, request_id=self.request_id
                )
                self.present.add(name)
                self.acknowledged += 1
        except RoleAssignmentNotFound:
            self.present.remove(name)
            if len(self.missing) < _MISSING_MAX:
                self.missing.add(name)
        self.pending = ""


class LostWrites:
    """Writes in the background until :meth:`check` is called. On exit, it removes what it wrote."""

    def __init__(self, pool: PoolUnderTest, gate: Gate) -> None:
        self._pool = pool
        self._gate = gate
        self._principal = _guid()
        self._writers = [_Writer(self._principal) for _ in PARTITIONS]
        self._stop = threading.Event()
        self._working: list[Future[None]] = []
        self._next_record = [0] * len(PARTITIONS)
        self._first_sequence = [1] * len(PARTITIONS)
        self._objects_compared = 0
        self._connections = ExitStack()
        self.not_checked: list[str] = []
        self.why_unfinished = ""
        """Why :meth:`check` gave up. ``not_checked`` also names writes that it never compares."""

    def __enter__(self) -> Self:
        with ExitStack() as stack:
            stack.enter_context(self._connections)
            self._connect()
            for index in PARTITIONS:
                with suppress(MHSMError):  # then this partition's whole log is read
                    size = self._client.call(audit_calls.get_checkpoint(), index).size
                    # One transaction may be logged but not applied yet.
                    self._first_sequence[index] = self._client.partition_status(index).applied_sequence + 2
                    self._next_record[index] = size
            stack.callback(self._remove_assignments)
            executor = stack.enter_context(ThreadPoolExecutor(len(PARTITIONS), "lost-writes"))
            stack.callback(self._stop.set)
            self._working = [executor.submit(self._work, index) for index in PARTITIONS]
            self._resources = stack.pop_all()
        return self

    def __exit__(self, *_: object) -> None:
        self._resources.close()

    def _connect(self) -> None:
        connect = partial(self._pool.client, "administrator")
        self._client = self._connections.enter_context(connect())
        self._pinned = [
            self._connections.enter_context(connect(partition=index, timeout_seconds=_CALL_SECONDS))
            for index in PARTITIONS
        ]

    def _work(self, number: int) -> None:
        for index in itertools.count(number):
            with self._gate.admit(), suppress(MHSMError):
                self._writers[number].write(self._pinned[index % len(PARTITIONS)])
            # The writers start together, so that their transactions conflict.
            if self._stop.wait(_PERIOD_SECONDS - real_clock.monotonic() % _PERIOD_SECONDS):
                return

    def _remove_assignments(self) -> None:
        try:
            with suppress(StateError):
                for writer in self._writers:
                    writer.resolve(self._client)
            for name in self._assignments_at(self._client):
                self._revoke(name, _scope(name))
        except MHSMError as error:
            warnings.warn(f"the role assignments of {self._principal} remain: {error}", stacklevel=1)

    def _revoke(self, name: str, scope: str) -> None:
        with suppress(RoleAssignmentNotFound):
            self._client.delete_role_assignment(name, scope)

    def check(self) -> list[str]:
        """Stop writing, and describe each acknowledged write that a partition does not have.

        Raises:
            MHSMError: The pool's state could not be read.
            RecoveryTimeout: The partitions did not all return to service.
        """
        self._stop.set()
        for working in self._working:
            working.result()
        self._connect()  # after a fault, the old channels may be waiting to reconnect
        for writer in self._writers:
            self._pool.retry_while_unavailable(partial(writer.resolve, self._client))
        present = {name for writer in self._writers for name in writer.present}
        missing = {name for writer in self._writers for name in writer.missing}
        extra: set[str] = set()
        for client in self._pinned:
            found = self._pool.retry_while_unavailable(partial(self._assignments_at, client))
            missing |= present - found
            extra |= found - present
        for index in PARTITIONS:  # a partition that lost its disk or fell far behind has no complete log
            log = Committed(self._first_sequence[index], missing | extra)
            self._pool.retry_while_unavailable(partial(self._read_log, index, log))
            if not log.has_gap:
                break
        else:
            self.not_checked.append("acknowledged_writes_lost")
            self.why_unfinished = "no audit log is complete"
            return []
        lost = [f"role assignment {name} is missing" for name in sorted(missing - log.deleted - log.replaced)]
        lost += [f"role assignment {name} was not deleted" for name in sorted(extra - log.replaced)]
        lost += self._compare_objects(index, log)
        self.not_checked += [f"the program's {operation} writes" for operation in sorted(log.not_compared)]
        return lost

    def _assignments_at(self, client: Pool) -> set[str]:
        return {item.name for item in client.list_role_assignments("", self._principal)}

    def _read_log(self, index: int, log: Committed) -> None:
        """Add the records that have not been read yet from a partition's audit log."""
        applied = self._client.partition_status(index).applied_sequence

        def note_damage(_: str) -> None:
            log.has_gap = True

        request = audit_pb2.QueryRecordsRequest(start_index=self._next_record[index])
        for entry in read_entries(self._client, index, request, note_damage):
            log.add(entry.record)
            self._next_record[index] = entry.position + 1
        log.has_gap |= log.sequence < applied

    def _compare_objects(self, log_index: int, log: Committed) -> list[str]:
        expected = dict(log.objects)
        if not expected:
            return []
        # One region's log does not show what the program changed in the other region.
        if self._has_injected_errors() or len(self._pool.regions()) > 1:
            self.not_checked.append("the program's keys and secrets")
            return []
        lost: dict[str, str] = {}
        with self._read_access():
            for name, written in expected.items():
                try:
                    for index, client in enumerate(self._pinned):
                        found = self._pool.retry_while_unavailable(partial(_read_object, client, name))
                        if difference := written.difference(*found):
                            lost[name] = f"partition {index}, {name}: {difference}"
                    self._objects_compared += 1
                except AccessError:
                    continue
                except Overloaded:
                    self.why_unfinished = "the pool throttled the checker's reads"
        if unread := len(expected) - self._objects_compared:
            self.not_checked.append(f"{unread} of the program's keys and secrets")
        # Another client or a scheduled purge may have changed an object since the log was read.
        self._pool.retry_while_unavailable(partial(self._read_log, log_index, log))
        return [text for name, text in lost.items() if log.objects.get(name) is expected[name]]

    def _has_injected_errors(self) -> bool:
        """Return whether a test has added a fault that the checker's reads could fail with or use up."""
        with suppress(NotTestingPool):
            for fault in self._client.list_faults():
                if not fault.failover and not (fault.HasField("count") and fault.injected >= fault.count):
                    return True
        return False

    @contextmanager
    def _read_access(self) -> Iterator[None]:
        """Let the administrator list the versions of keys and secrets. The roles show no secret's value."""
        with ExitStack() as stack:
            for role in (CRYPTO_AUDITOR.role_definition_id, _VAULT_READER):
                with suppress(StateError):  # it has the role, or its reads are denied
                    granted = self._client.create_role_assignment("client/administrator", role)
                    stack.callback(self._revoke, granted.name, granted.scope)
            yield

    def report(self) -> dict[str, int]:
        """Count the checker's acknowledged writes, and the program's objects that were compared."""
        return {
            "checker_writes": sum(writer.acknowledged for writer in self._writers),
            "objects_compared": self._objects_compared,
        }


def _read_object(client: Pool, name: str) -> tuple[State, list[str]]:
    """Return the state and the versions of the object that the audit log calls ``name``."""
    resource = f"keys/{name}"
    if "/" in name:
        resource = f"vaults/{name}"
    try:
        if name.split("/")[1:2] == ["secrets"]:
            versions = [secret.name for secret in client.list_secret_versions(resource)]
        else:
            versions = [key.name for key in client.list_key_versions(resource)]
    except KeySoftDeleted:
        return "deleted", []
    except (KeyNotFound, VaultNotFound):
        return "absent", []
    return "active", [version.rpartition("/")[2] for version in versions]
