"""The requests of one run of a program, as the audit log records them. Does no I/O."""

from __future__ import annotations

from collections.abc import Container, Iterable
from dataclasses import dataclass, field
from datetime import datetime
from functools import cached_property
from typing import Final

from hsm_pool.common.audit.audit_record import AuditRecord
from hsm_pool.common.audit.audited_operations import Effect
from hsm_pool.partition.services.testing import fault_targets

ANY_NAME: Final = "*"
"""Stands for a name that differs between runs."""


@dataclass(frozen=True, slots=True)
class Request:
    operation: str
    vault: str = ""
    name: str = ""
    """The name of the key, secret or certificate, in lowercase."""
    succeeded: bool = True
    committed: bool = False
    """Whether it changed the pool. A retry that gets the stored response for its request ID does not."""
    faulted: bool = False
    injectable: bool = True
    """Whether an injected fault can select it."""
    over_rest: bool = True
    has_no_deadline: bool = False
    """It is known only for a unary gRPC call that got a fault."""
    began: float = field(default=0.0, compare=False)
    """Unix seconds."""
    seconds: float = field(default=0.0, compare=False)

    @property
    def target(self) -> str:
        return "/".join(filter(None, (self.vault, self.name)))

    def __str__(self) -> str:
        return f"{self.operation} {self.target}".strip()

    def pattern(self, fixed_names: Container[str]) -> Request:
        """Return a request with only the operation and the target, in which varying names are masked."""
        return Request(self.operation, _mask(self.vault, fixed_names), _mask(self.name, fixed_names))


def _mask(name: str, fixed_names: Container[str]) -> str:
    if name and name not in fixed_names:
        return ANY_NAME
    return name


@dataclass(frozen=True)
class Run:
    """One run of the program. ``exit_code`` is None if the program was killed at the time limit."""

    requests: tuple[Request, ...]
    exit_code: int | None = 0
    output: str = ""
    """The end of both output streams."""
    seconds: float = 0.0
    stdout: str = ""
    outage_ended: bool = False
    """Whether an outage reached one of its limits before the program exited."""

    @cached_property
    def names(self) -> frozenset[str]:
        return frozenset(name for request in self.requests for name in (request.vault, request.name))

    @property
    def faulted(self) -> Request | None:
        """The first request that got the injected fault."""
        return next((request for request in self.requests if request.faulted), None)


def is_from_program(record: AuditRecord) -> bool:
    """Exclude the pool's own work, polls of its status and logs, a batch's envelope and an outage's end."""
    traits = record.traits
    if not record.principal or record.operation in {"BatchWrite", "ClearFaults"}:
        return False
    if traits.job_step and record.has_token:
        return False
    is_injectable = record.operation in fault_targets.ALL_OPERATIONS
    return is_injectable or traits.effect is not Effect.NONE or bool(record.management_action)


def in_order(records: Iterable[AuditRecord]) -> tuple[Request, ...]:
    ordered = sorted(records, key=lambda record: (record.time, record.correlation_id))
    return tuple(map(_request, ordered))


def _request(record: AuditRecord) -> Request:
    # A caller that lacks the permission at every scope is denied before the faults apply.
    is_denied_early = record.is_denial and not record.checked_scopes
    return Request(
        operation=record.operation,
        vault=record.vault.lower(),
        name=record.object_id.rpartition("/")[2].lower(),
        succeeded=record.succeeded,
        committed=record.is_replicated,
        faulted="injectedFault" in record.properties,
        injectable=record.operation in fault_targets.ALL_OPERATIONS and not is_denied_early,
        over_rest=bool(record.uri),
        has_no_deadline="noDeadline" in record.properties,
        began=datetime.fromisoformat(record.time).timestamp(),
        seconds=record.duration_ms / 1000,
    )
