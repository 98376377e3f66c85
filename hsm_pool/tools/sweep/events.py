"""The events through which ``mhsm chaos --service`` keeps a service running, in their order."""

from __future__ import annotations

import random
import threading
from collections.abc import Callable
from dataclasses import dataclass, field
from enum import Enum
from functools import partial
from typing import Final

from hsm_pool import limits
from hsm_pool.client import tokens
from hsm_pool.client.builders.testing_calls import FaultFields
from hsm_pool.client.pool import Pool
from hsm_pool.errors import AccessError, MHSMError, RotationPolicyMissing
from hsm_pool.tools.chaos import next_request
from hsm_pool.tools.chaos.faults import FAULTS, holds
from hsm_pool.tools.chaos.faults.fault import ActiveFault, not_injected
from hsm_pool.tools.chaos.plan import ALL, PlanRefused
from hsm_pool.tools.chaos.under_test import PoolUnderTest
from hsm_pool.tools.chaos.workloads.workload import is_rejection
from mhsm.keys.v1 import keys_pb2

EXPIRE_TOKENS: Final = "expire-tokens"
SHORT_TOKEN_SECONDS: Final = 10
_OUT_SECONDS: Final = 5.0
"""Longer than a lease, and than the time for which the REST port holds connections for a partition."""
_OUTAGE_SECONDS: Final = 15.0
"""Longer than the default retries of Azure's SDKs and of a gRPC channel."""
_STALL_SECONDS: Final = limits.FAULT_LATENCY_MS_MAX // 1000
_STALL_MARGIN_SECONDS: Final = 5


class Requirement(Enum):
    """What the probe must do."""

    FAIL_OVER = "never fail"
    RETURN = "return within `--timeout`, and pass afterwards"
    RECOVER = "pass afterwards"


@dataclass(slots=True)
class Subject:
    """A service under test, as far as the events need to know it."""

    pool: PoolUnderTest
    probe_seconds: float
    uses_tokens: bool = False
    keys: set[str] = field(default_factory=set)
    """The resource names of the keys that it has used."""


@dataclass(frozen=True, slots=True)
class Event:
    name: str
    description: str
    requirement: Requirement
    inject: Callable[[Subject], ActiveFault]
    seconds: float = 0.0
    """Its minimum duration."""
    is_default: bool = True


def _expire_tokens(subject: Subject) -> ActiveFault:
    """Wait for the short-lived tokens that the service has had since its start."""
    restore = partial(tokens.set_token_lifetime, subject.pool.connection, limits.DEVELOPMENT_TOKEN_SECONDS)
    if not subject.uses_tokens:
        restore()
        return not_injected("the service sent no request with a bearer token")
    return ActiveFault("the service's tokens", restore, was_observed=lambda: True)


def _hold_at_next_request(name: str, subject: Subject) -> ActiveFault:
    pool = subject.pool
    hold = holds.prepare(pool, FAULTS[name], [holds.NEXT_REQUEST])
    next_request.arm(pool, hold, {})
    return ActiveFault(
        "the partition of the next request",
        lambda: holds.end(pool, lambda each: each.id == hold.id),
        was_observed=lambda: bool(holds.settled(pool, hold).parts),
    )


def _patch(subject: Subject) -> ActiveFault:
    version = subject.pool.mhsm("firmware", "release")["version"]
    errors: list[RuntimeError] = []

    def patch() -> None:
        try:
            subject.pool.mhsm("fabric", "patch", str(version))
        except RuntimeError as error:
            errors.append(error)

    def finish() -> None:
        patching.join()
        if errors:
            raise errors[0]

    patching = threading.Thread(target=patch, daemon=True)
    patching.start()
    return ActiveFault("all partitions", finish, was_observed=lambda: True, is_running=patching.is_alive)


def _fail_requests(fields: FaultFields, subject: Subject) -> ActiveFault:
    def clear() -> None:
        with subject.pool.client("administrator") as client:
            client.clear_faults()

    with subject.pool.client("administrator") as client:
        added = client.add_fault(**fields)

    def was_injected() -> bool:
        with subject.pool.client("administrator") as client:
            return any(fault.injected for fault in client.list_faults() if fault.id == added.id)

    return ActiveFault("all requests", clear, was_observed=was_injected)


def _stall(subject: Subject) -> ActiveFault:
    seconds_max = _STALL_SECONDS - _STALL_MARGIN_SECONDS
    if subject.probe_seconds > seconds_max:
        return not_injected(
            f"a request stalls for {_STALL_SECONDS} s, so --timeout must be at most {seconds_max}"
        )
    return _fail_requests({"latency": f"{_STALL_SECONDS}s"}, subject)


def _restart(subject: Subject) -> ActiveFault:
    return FAULTS["kill-pool"].inject(subject.pool, random.Random())  # noqa: S311 - unused


def _rotate(subject: Subject, *, disable_old: bool = False) -> ActiveFault:
    rotated = []
    problem = "the service used no key"
    with subject.pool.client() as client:
        for name in sorted(subject.keys):
            try:
                _rotate_key(client, name, disable_old=disable_old)
            except MHSMError as error:
                if not (isinstance(error, AccessError) or is_rejection(error)):
                    raise
                problem = f"{name} cannot be rotated: {error.message}"
            else:
                rotated.append(name)
    if not rotated:
        return not_injected(problem)
    return ActiveFault(", ".join(rotated), was_observed=lambda: True)


def _rotate_key(client: Pool, name: str, *, disable_old: bool) -> None:
    old_versions = list(client.list_key_versions(name))
    try:
        client.rotate_key(name)
    except RotationPolicyMissing:
        client.update_key_rotation_policy(name, expiry_time="P2Y")
        client.rotate_key(name)
    if disable_old:
        for version in old_versions:
            client.update_key(version.name, key_attributes=keys_pb2.KeyAttributes(enabled=False))


_EVENTS: Final = (
    # First, because a token's lifetime is fixed when it is issued. Later events get ordinary tokens.
    Event(
        EXPIRE_TOKENS,
        "the service's tokens expire",
        Requirement.RECOVER,
        _expire_tokens,
        SHORT_TOKEN_SECONDS + limits.TOKEN_SKEW_SECONDS,
    ),
    *(
        Event(
            f"{verb}-partition",
            f"a partition is {participle} while it has a request of the service, and stays out",
            Requirement.FAIL_OVER,
            partial(_hold_at_next_request, f"{verb}-partition"),
            _OUT_SECONDS,
        )
        for verb, participle in (("kill", "killed"), ("pause", "paused"))
    ),
    Event("patch", "new firmware is installed on each partition in turn", Requirement.FAIL_OVER, _patch),
    Event("stall", "all requests stall", Requirement.RETURN, _stall, _OUT_SECONDS),
    Event(
        "outage",
        "all requests get 503",
        Requirement.RETURN,
        partial(_fail_requests, FaultFields(status=503)),
        _OUTAGE_SECONDS,
    ),
    Event("restart", "the whole pool is killed, and restarts", Requirement.RETURN, _restart, _OUT_SECONDS),
    Event(
        "rotate-keys", "each key that the service has used gets a new version", Requirement.RECOVER, _rotate
    ),
    Event(
        "disable-old-versions",
        "those keys get a new version, and all older ones are disabled",
        Requirement.RECOVER,
        partial(_rotate, disable_old=True),
        is_default=False,
    ),
)
EVENTS: Final = {event.name: event for event in _EVENTS}
DEFAULT_EVENTS: Final = tuple(event.name for event in _EVENTS if event.is_default)


def event_names(given: tuple[str, ...]) -> tuple[str, ...]:
    """Return the events that ``--faults`` selects, in their fixed order, or raise PlanRefused."""
    if given == (ALL,):
        return tuple(EVENTS)
    for name in given:
        if name not in EVENTS:
            raise PlanRefused(f"a service has no event {name!r}; must be one of {', '.join(EVENTS)}")
    return tuple(name for name in EVENTS if name in given) or DEFAULT_EVENTS
