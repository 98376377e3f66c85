"""Decides from the partitions' responses whether a start is over, and with what result. Does no I/O."""

from __future__ import annotations

import time
from collections.abc import Callable
from dataclasses import dataclass, replace
from typing import TYPE_CHECKING, Final, NamedTuple

from hsm_pool.common.network.probes import ConnectionFault
from hsm_pool.limits import LEASE_SECONDS
from hsm_pool.status import waiting_member
from mhsm.pool.v1.pool_pb2 import STATE_CAUSE_STORE_CORRUPT

if TYPE_CHECKING:
    from hsm_pool.cli.pool.up.start_probes import Probes, Sighting
    from hsm_pool.client.connection import Connection

_SETTLED: Final = frozenset({"PROVISIONED", "LOCKED", "SERVING", "DRAINED", "QUARANTINED"})
_DISK_REPORT_SECONDS: Final = 2.0
"""How long a partition must run before a machine that has lost its disk is expected to have told it."""
_REST_PORT_SECONDS: Final = 2.0
"""A port that stays closed for longer has another cause, which must not fail the start."""
_FAULT_SECONDS: Final = 10.0
"""How long this machine's partition may listen but be unreachable before waiting is futile."""
_MEMBER_SECONDS: Final = 10.0
"""How long this machine's etcd member may still wait for its peers once the partition is ready."""


@dataclass(frozen=True, slots=True)
class Started:
    """The result of a start."""

    states: tuple[str, ...]
    """The states of this machine's partitions, as in ``mhsm status``, or "NO_LEASE" instead of "SERVING"."""
    serves: bool = False
    """Whether one of them can serve requests."""
    has_lost_disk: bool = False
    """Whether this is one machine of three, whose etcd member stays down."""
    awaited_machines: tuple[str, ...] = ()
    """The hosts of a three-machine pool's other machines, if one of them must start first."""
    member_waits_for: tuple[str, ...] = ()
    """The endpoints of the other machines, if this machine's etcd member waits for one of them."""
    failed_node: int | None = None
    """The one node that does not start, if any. The pool starts without it."""
    node_failure: str = ""
    warnings: tuple[str, ...] = ()


class Waiting(NamedTuple):
    reason: str
    fault: ConnectionFault | None = None
    """Why a partition that listens on this machine cannot be reached at its address."""
    is_futile: bool = False
    """Whether that fault has lasted too long to be a part of the start."""


class Readiness:
    """Follows one start, which ends when each of this machine's partitions has reached a lasting state.

    What the pool can serve without is awaited only for a limited time: the REST port, the etcd member of one
    machine, and the other leases once one partition has its own. A lease gets a third of the timeout, because
    loading a large pool is slow. In a pool that ``was_running`` and lacks nothing else, it gets one lease
    period.
    """

    def __init__(
        self,
        probes: Probes,
        timeout_seconds: float,
        *,
        was_running: bool = False,
        clock: Callable[[], float] = time.monotonic,
    ) -> None:
        self._probes = probes
        self._clock = clock
        self._deadline = clock() + timeout_seconds
        self._loading_seconds = timeout_seconds / 3
        self._is_loading = not was_running
        self._waits_since: dict[str, float] = {}
        self._lost_disks: set[int] = set()

    def check(
        self, connection: Connection, *, first_only: bool = False, skipped: int | None = None
    ) -> Started | Waiting:
        """Poll this machine's partitions, or the first. The one ``skipped`` is reported as starting."""
        found = self._check_states(connection, first_only=first_only, skipped=skipped)
        if isinstance(found, dict):
            found = self._check_leases(connection, found, skipped)
        else:
            self._is_loading = True
        if isinstance(found, Started):
            return self._check_member(connection, found)
        # A name may be registered only after its machine or container has started.
        if found.fault in {None, ConnectionFault.LOOKUP_FAILED}:
            self._waits_since.pop("fault", None)
            return found
        return found._replace(is_futile=not self._may_wait("fault", _FAULT_SECONDS))

    def is_settled(self, connection: Connection, index: int) -> bool:
        return self._probes.ask(connection, index).state in _SETTLED

    def _may_wait(self, what: str, seconds: float) -> bool:
        """Return whether a wait is within its own limit. The first call starts it."""
        now = self._clock()
        return now < min(self._waits_since.setdefault(what, now) + seconds, self._deadline)

    def _check_states(
        self, connection: Connection, *, first_only: bool, skipped: int | None
    ) -> dict[int, Sighting] | Started | Waiting:
        """Return the partitions' responses if all of them are settled and may serve."""
        seen: dict[int, Sighting] = {}
        for entry in connection.partitions:
            if not entry.is_here or entry.index == skipped:
                continue
            if not entry.process_ids.get("partition"):
                return Waiting(f"partition {entry.index}: its process is being started")
            own = seen[entry.index] = self._probes.ask(connection, entry.index)
            self._lost_disks.update(own.status.lost_disks)
            if own.state and entry.store_disk_lost and connection.is_machine_directory:
                return Started((_state(own),), has_lost_disk=True)
            if own.state not in _SETTLED:
                alone = self._check_machines(connection, own.state) if own.state else None
                return alone or Waiting(f"partition {entry.index}: {own.description}", own.fault)
            if first_only and own.state == "PROVISIONED":
                return Started((own.state,))
        if locked := [index for index, each in seen.items() if each.state == "LOCKED"]:
            others = [
                self._probes.ask(connection, each.index) for each in connection.partitions if not each.is_here
            ]
            if {each.state for each in (*seen.values(), *others)} - {"", "LOCKED", "QUARANTINED"}:
                # One partition may unseal or heal a moment later than the first: then it is not locked.
                return Waiting(f"partition {locked[0]} is getting the pool's keys from its peers")
        if not any(each.status.fresh for each in seen.values()) and any(map(_lacks_lease, seen.values())):
            return Waiting("no partition has a lease yet")
        return seen

    def _check_leases(
        self, connection: Connection, seen: dict[int, Sighting], skipped: int | None
    ) -> Started | Waiting:
        seconds = self._loading_seconds if self._is_loading else LEASE_SECONDS
        for index, each in seen.items():
            if _lacks_lease(each) and not each.status.isolated and self._may_wait("leases", seconds):
                return Waiting(f"partition {index}: it has no lease yet")
        serves = any(each.status.fresh for each in seen.values())
        # A partition listens on the shared port only once it has noticed that it serves.
        rest = connection.rest if serves and not connection.is_machine_directory else None
        if rest and not self._probes.listens(rest.url) and self._may_wait("REST port", _REST_PORT_SECONDS):
            return Waiting("the REST port does not accept connections yet")
        here = (entry.index for entry in connection.partitions if entry.is_here)
        return Started(tuple("STARTING" if each == skipped else _state(seen[each]) for each in here), serves)

    def _check_machines(self, connection: Connection, state: str) -> Started | None:
        """Return the result of the start if all other machines are unreachable, and otherwise None.

        One other machine is enough for this machine's etcd member to form a quorum, even if it is slow. A
        machine that has lost its disk does not count.
        """
        if self._may_wait("disk reports", _DISK_REPORT_SECONDS):
            return None
        hosts, warnings = [], []
        for entry in connection.partitions:
            if entry.is_here or entry.index in self._lost_disks:
                continue
            other = self._probes.ask(connection, entry.index)
            if not (other.fault or other.is_proxied):
                return None
            hosts.append(entry.endpoint.rpartition(":")[0])
            if other.fault is not ConnectionFault.REFUSED:
                warnings.append(f"machine {entry.index}: {other.description}")
        return Started((state,), awaited_machines=tuple(hosts), warnings=tuple(warnings)) if hosts else None

    def _check_member(self, connection: Connection, started: Started) -> Started | Waiting:
        """Warn if the etcd member does not start. The partition can serve through the other two members."""
        endpoints = waiting_member.awaited_endpoints(connection)
        warnings = started.warnings
        if endpoints and not started.awaited_machines:  # otherwise the output already says that it waits
            if self._may_wait("etcd member", _MEMBER_SECONDS):
                return Waiting("the etcd member waits for another machine")
            warnings += (self._probes.describe_member(endpoints),)
        return replace(started, member_waits_for=tuple(endpoints), warnings=warnings)


def _lacks_lease(seen: Sighting) -> bool:
    """Return whether a lease is still expected. Verifying the store may also quarantine the partition."""
    return _state(seen) == "NO_LEASE" and seen.status.state_cause != STATE_CAUSE_STORE_CORRUPT


def _state(seen: Sighting) -> str:
    return "NO_LEASE" if seen.state == "SERVING" and not seen.status.fresh else seen.state
