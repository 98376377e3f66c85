"""Pages of role assignments, in the order of their page tokens."""

from __future__ import annotations

from bisect import bisect
from collections.abc import Callable
from itertools import islice

from hsm_pool.partition.core.access import resource_scopes, role_management
from hsm_pool.partition.core.model import AccessRecord, RoleAssignment
from hsm_pool.partition.core.state import State
from hsm_pool.partition.services.pipeline.pages import Page


class AssignmentPages:
    """Keeps the sorted assignments until a role changes, so that a listing sorts them once. Thread-safe."""

    def __init__(self) -> None:
        self._sorted: tuple[list[AccessRecord], list[RoleAssignment]] = [], []

    def page(
        self, state: State, is_listed: Callable[[RoleAssignment], bool], size: int, after: str
    ) -> Page[RoleAssignment]:
        """Return the assignments that follow the token ``after``, even if that token's own was deleted."""
        known, assignments = self._sorted
        if known != (records := state.access_records()):
            assignments = sorted(role_management.assignments(state), key=_order_of)
            self._sorted = records, assignments
        start = bisect(assignments, _order(after), key=_order_of) if after else 0
        found = list(islice(filter(is_listed, assignments[start:]), size + 1))
        return Page(found[:size], role_management.position(found[size - 1]) if len(found) > size else "")


def _order_of(assignment: RoleAssignment) -> tuple[str, str]:
    return _order(role_management.position(assignment))


def _order(position: str) -> tuple[str, str]:
    """Return the scope and name in an assignment's page token. All resource ids count as one scope."""
    scope, _, name = position.rpartition(" ")
    return scope or resource_scopes.RESOURCES, name
