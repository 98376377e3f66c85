"""Counts the data actions in a stream of audit records. Memory use does not grow with their number."""

from __future__ import annotations

from collections import Counter, defaultdict, deque
from collections.abc import Sequence
from dataclasses import dataclass, field
from datetime import datetime
from typing import Final, NamedTuple

from hsm_pool import limits
from hsm_pool.common.audit.audit_record import AuditRecord
from hsm_pool.common.azure.azure_policy.model import FACTS_PATH
from hsm_pool.errors import RestoreState
from hsm_pool.partition.core.access import vault_access
from hsm_pool.partition.core.access.roles import WHOLE_POOL, DataAction, vault_of_scope
from hsm_pool.partition.services.compat import budgets
from hsm_pool.partition.services.pipeline.operations import OPERATIONS, Rule

VAULT, MANAGED_HSM, UNKNOWN = "vault", "managedHsm", "unknown"
RESOURCES_MAX: Final = 20_000
"""The maximum number of pairs of a principal and a resource."""
SCOPES_MAX: Final = 50_000
"""The number of object scopes that are remembered, to tell whether a grant on one object was used."""
ANY_OBJECT: Final = "*"
"""Stands for the scopes beyond SCOPES_MAX."""

_POLLING: Final = {
    "BeginBackup": DataAction.BACKUP_STATUS,
    "BeginRestore": DataAction.RESTORE_STATUS,
    "CreateEkmPrivateEndpoint": DataAction.EKM_READ,
    "DeleteEkmPrivateEndpoint": DataAction.EKM_READ,
}
"""The action with which a client waits for each long-running operation. Successful polls are not audited."""
_FIREWALL: Final = "network access (firewall)"
_UNDECIDED: Final = frozenset({"UNAVAILABLE", "UNAUTHENTICATED", "INTERNAL", "DEADLINE_EXCEEDED"})
"""Results that do not show whether the caller was authorized."""
_TICKS_PER_SECOND: Final = 10


class Resource(NamedTuple):
    """A vault or Managed HSM. The type is UNKNOWN if a gRPC request was denied before it was parsed."""

    type: str
    name: str


class Need(NamedTuple):
    action: str
    listing: bool = False
    """Access policies have separate permissions for lists."""


@dataclass(slots=True)
class Peak:
    """The most units that were spent in any throttling window."""

    units: int = 0
    _current: int = 0
    _ticks: deque[list[int]] = field(default_factory=deque)

    def add(self, time: str, units: int) -> None:
        """Count a request. One that is out of order counts at the latest time seen."""
        tick, ticks = int(datetime.fromisoformat(time).timestamp() * _TICKS_PER_SECOND), self._ticks
        if not ticks or tick > ticks[-1][0]:
            ticks.append([tick, 0])
            while ticks[0][0] <= tick - limits.THROTTLING_WINDOW_SECONDS * _TICKS_PER_SECOND:
                self._current -= ticks.popleft()[1]
        ticks[-1][1] += units
        self._current += units
        self.units = max(self.units, self._current)


@dataclass(slots=True)
class Activity:
    """One principal's requests to one resource."""

    used: Counter[str] = field(default_factory=Counter)
    denied: Counter[str] = field(default_factory=Counter)
    scopes: defaultdict[Need, set[str]] = field(default_factory=lambda: defaultdict(set))
    peaks: defaultdict[budgets.Budget, Peak] = field(default_factory=lambda: defaultdict(Peak))


class Usage:
    """Accumulates audit records, which must be free of duplicates and roughly ordered by time.

    Args:
        principals: The ids to include. By default these are all but ``client/administrator``, as which the
            simulator's own commands run.
        run_id: If given, requests that are tagged with another ``mhsm run`` are skipped.
    """

    def __init__(self, principals: frozenset[str] = frozenset(), run_id: str = "") -> None:
        self.activities: dict[str, dict[Resource, Activity]] = {principal: {} for principal in principals}
        self.gaps: set[str] = set()
        """The reasons why some requests could not be counted."""
        self._principals, self._run_id = principals, run_id
        self._resources = self._scopes = 0

    def add(self, hsm: str, record: AuditRecord) -> None:
        """Count a record from the logs of the pool whose Managed HSM is named ``hsm``."""
        if not record.traits.data_plane or record.management_action:
            return
        if f"{FACTS_PATH}/" in record.uri:  # mhsm policy report lists objects with its caller's roles
            return
        principal = record.principal
        if not self._is_selected(principal) or not record.may_belong_to(self._run_id):
            return
        code = record.code
        if record.denied_by_hsm_firewall:
            self._activity(principal, Resource(MANAGED_HSM, hsm)).denied[_FIREWALL] += 1
            return
        if not record.checked_actions:
            if code in {"OK", "NOT_FOUND"} or record.is_denial:
                self.gaps.add(f"{hsm}: some requests were served by a version that does not record actions")
            return
        resource, action = target_of(hsm, record)
        if record.denied_by_firewall:
            self._activity(principal, resource).denied[_FIREWALL] += 1
        elif record.is_denial:
            self._activity(principal, resource).denied[action] += 1
        elif resource.type != UNKNOWN and code not in _UNDECIDED and record.reason != RestoreState.reason:
            activity = self._activity(principal, resource)
            calls = record.items
            scopes = record.checked_scopes
            if resource.type == VAULT:
                activity.peaks[_BUDGETS[record.operation]].add(record.time, calls * record.throttling_units)
            if scopes or code == "OK":  # a ceremony in a locked pool has no scope
                self._use(activity, Need(action, record.traits.lists), scopes or [WHOLE_POOL], calls)
            if code == "OK" and (polling := _POLLING.get(record.operation)):
                self._use(activity, Need(polling.full_name), [WHOLE_POOL], 1)

    def _is_selected(self, principal: str) -> bool:
        if self._principals:
            return principal in self._principals
        return principal not in {"", "client/administrator"}

    def _activity(self, principal: str, resource: Resource) -> Activity:
        activity = self.activities.get(principal, {}).get(resource)
        if activity is None:
            activity = Activity()
            if self._resources < RESOURCES_MAX:
                self.activities.setdefault(principal, {})[resource] = activity
                self._resources += 1
            else:
                self.gaps.add(f"only the first {RESOURCES_MAX} pairs of principal and resource are included")
        return activity

    def _use(self, activity: Activity, need: Need, scopes: Sequence[str], calls: int) -> None:
        activity.used[need.action] += calls
        known = activity.scopes[need]
        for scope in scopes:
            if scope not in known:
                self._scopes += 1
                known.add(scope if self._scopes <= SCOPES_MAX else ANY_OBJECT)


def target_of(hsm: str, record: AuditRecord) -> tuple[Resource, str]:
    """Return a request's resource and action. Alternative actions are joined with "or"."""
    actions = record.checked_actions
    if not actions[0].startswith(vault_access.PREFIX):
        if len(actions) == 1 or record.uri:  # over REST, the host name selects the resource
            return Resource(MANAGED_HSM, hsm), actions[0]
    elif scopes := record.checked_scopes:
        return Resource(VAULT, vault_of_scope(scopes[0])), actions[0]
    elif record.vault:
        return Resource(VAULT, record.vault), actions[0]
    return Resource(UNKNOWN, ""), " or ".join(actions)


def _budget(rule: Rule) -> budgets.Budget:
    service, _, operation = rule.method.rpartition("/")
    is_key_service = service.endswith((".KeyService", ".CryptoService"))
    return budgets.of(operation, uses_key=is_key_service and rule.scoped and not rule.traits.on_deleted)


_BUDGETS: Final = {rule.audit_name: _budget(rule) for rule in OPERATIONS.values() if rule.traits.data_plane}
