"""The requests of one run of a program, as the audit log records them. Does no I/O."""

from __future__ import annotations

from collections.abc import Container, Iterable, Mapping
from dataclasses import dataclass, field
from datetime import datetime
from enum import Enum, auto
from functools import cached_property
from typing import Final

from hsm_pool import limits
from hsm_pool.common.audit.audit_record import AuditRecord
from hsm_pool.common.audit.audited_operations import TRAITS, UNKNOWN, Effect, Traits
from hsm_pool.errors import CommitUnknown, RequestLost
from hsm_pool.partition.services.pipeline.operations import OPERATIONS
from hsm_pool.partition.services.testing import fault_targets

ANY_NAME: Final = "*"
"""Stands for a name that differs between runs."""
_COLLECTIONS: Final = {
    OPERATIONS[method].audit_name: method.split(".")[1].replace("crypto", "keys")
    for method in fault_targets.METHODS
}
"""What each operation addresses, such as "secrets" or "vaults", from the gRPC package of its method."""


class Delay(Enum):
    """What a fault delays, if that is all it does."""

    NONE = auto()
    REQUEST = auto()
    RESPONSE = auto()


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
    fault_id: int = 0
    delay: Delay = Delay.NONE
    was_cancelled: bool = False
    """Whether the caller stopped waiting during the delay."""
    status: str = ""
    """As its caller would see it, such as 404 or NOT_FOUND."""
    role_id: str = ""
    """The GUID of the role assignment or definition that it changed. Faults and labels do not use it."""

    @property
    def traits(self) -> Traits:
        return TRAITS.get(self.operation, UNKNOWN)

    @property
    def has_response(self) -> bool:
        """Whether the caller got the pool's real response."""
        return not self.faulted or (self.delay is not Delay.NONE and not self.was_cancelled)

    @property
    def target(self) -> str:
        return "/".join(filter(None, (self.vault, self.name)))

    def covers(self, other: Request) -> bool:
        """Return whether ``other`` addresses the same object, or one in the collection or vault."""
        if self.name:
            return other.target == self.target
        collection = _COLLECTIONS.get(self.operation)
        return other.vault == self.vault and collection in {"vaults", _COLLECTIONS.get(other.operation)}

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
    fault_ended: bool = False
    """Whether a lasting fault reached one of its limits before the program exited."""

    @cached_property
    def writes(self) -> tuple[Request, ...]:
        return tuple(request for request in self.requests if request.committed)

    @cached_property
    def names(self) -> frozenset[str]:
        return frozenset(name for request in self.requests for name in (request.vault, request.name))

    @cached_property
    def fault_ids(self) -> frozenset[int]:
        return frozenset(request.fault_id for request in self.requests if request.faulted)

    @cached_property
    def attempts(self) -> tuple[Request, ...]:
        """The requests that got the injected fault, or the second of two faults."""
        last = max(self.fault_ids, default=0)
        return tuple(request for request in self.requests if request.faulted and request.fault_id == last)

    @property
    def faulted(self) -> Request | None:
        """The first of the attempts."""
        return next(iter(self.attempts), None)

    @property
    def before_fault(self) -> tuple[Request, ...]:
        """The requests that began before the first of the attempts, of which there must be one."""
        return self.requests[: self.requests.index(self.attempts[0])]

    @property
    def after_fault(self) -> tuple[Request, ...]:
        """The requests that began after the first of the attempts, of which there must be one."""
        return self.requests[len(self.before_fault) + 1 :]


def is_from_program(record: AuditRecord) -> bool:
    """Exclude the pool's own work, polls of its status and logs, a batch's envelope and a fault's end."""
    traits = record.traits
    if not record.principal or record.operation in {"BatchWrite", "ClearFaults"}:
        return False
    if traits.job_step and record.has_token:
        return False
    is_injectable = record.operation in fault_targets.ALL_OPERATIONS
    return is_injectable or traits.effect is not Effect.NONE or bool(record.management_action)


def in_order(
    records: Iterable[AuditRecord], delays: Mapping[int, Delay], ended: float
) -> tuple[Request, ...]:
    """``delays`` is by fault ID, and ``ended`` is the Unix time at which the program exited."""
    by_id: dict[str, AuditRecord] = {}
    lost = set()
    for record in records:
        # A write is recorded when it commits, and again if its caller gives up before the response.
        if record.is_replicated or record.correlation_id not in by_id:
            by_id[record.correlation_id] = record
        if record.reason in {RequestLost.reason, CommitUnknown.reason}:
            lost.add(record.correlation_id)
    ordered = sorted(by_id.values(), key=lambda record: (record.time, record.correlation_id))
    return tuple(_request(record, delays, ended, is_lost=record.correlation_id in lost) for record in ordered)


def _request(record: AuditRecord, delays: Mapping[int, Delay], ended: float, *, is_lost: bool) -> Request:
    began = datetime.fromisoformat(record.time).timestamp()
    fault_id = record.properties.get("injectedFault", 0)
    delay = delays.get(fault_id, Delay.NONE)
    # The partition may not have noticed yet that the program has exited.
    has_left = delay is Delay.RESPONSE and ended < began + limits.SWEEP_DEADLINE_SECONDS_MAX
    # A caller that lacks the permission at every scope is denied before the faults apply.
    is_denied_early = record.is_denial and not record.checked_scopes
    return Request(
        operation=record.operation,
        vault=record.vault.lower(),
        name=record.object_id.rpartition("/")[2].lower(),
        succeeded=record.succeeded,
        committed=record.is_replicated,
        faulted=bool(fault_id),
        injectable=record.operation in fault_targets.ALL_OPERATIONS and not is_denied_early,
        over_rest=bool(record.uri),
        has_no_deadline="noDeadline" in record.properties,
        began=began,
        seconds=record.duration_ms / 1000,
        fault_id=fault_id,
        delay=delay,
        was_cancelled=is_lost or has_left,
        status=str(record.status) if record.uri else record.code,
        role_id=record.role_id.lower(),
    )
