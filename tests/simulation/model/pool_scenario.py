"""The base state machine, which sends each call to a real pool and the reference model, and compares."""

from __future__ import annotations

import time
from collections import Counter
from collections.abc import Callable
from typing import Any, ClassVar

from hypothesis import strategies as st
from hypothesis.stateful import RuleBasedStateMachine

from hsm_pool.client.pool import Pool
from hsm_pool.errors import MHSMError
from hsm_pool.tools.chaos.moved_clock import MovedClock
from tests.simulation.model.pool_adapter import ACTIONS, Environments
from tests.simulation.model.reference import Assignment, ReferencePool, Refused

UNKNOWN_VERSION = "f" * 32
UNKNOWN_GUID = "00000000-0000-4000-8000-000000000000"
SOON = -1
"""One hour after the start of the scenario, or after its clock jump."""

HOUR_MS = 3600 * 1000
DAY_MS = 24 * HOUR_MS

callers = st.sampled_from(["application", "application", "ann", "ann", "bob"])
partitions = st.integers(0, 2)
positions = st.integers(0, 3)


def optional(strategy: st.SearchStrategy[Any]) -> st.SearchStrategy[Any]:
    return st.none() | strategy


class Scenario(RuleBasedStateMachine):
    """State shared by the rules. A scope is "/", "/keys" or one of the scenario's keys."""

    clients: ClassVar[dict[tuple[str, int], Pool]] = {}
    environments: ClassVar[Environments]
    clock: ClassVar[MovedClock]
    ahead_ms: ClassVar[int] = 0
    """How far the clocks of the pool are ahead; they never go back."""
    outcomes: ClassVar[Counter[tuple[str, str]]] = Counter()
    """Counts responses by (caller, error reason); the reason is "" for success."""

    prefix: str
    request_count: int = 0
    reference: ReferencePool
    custom: list[str]
    """Ids of custom roles; only the first is defined at the beginning."""
    soon_ms: int
    types: dict[str, bool]
    """Whether a version is an EC key, by its id."""
    public: dict[str, bytes]
    """What a release of a version shows (see :meth:`Environments.released`), by its id."""

    def now_ms(self) -> int:
        return time.time_ns() // 1_000_000 + self.ahead_ms

    def time_ms(self, drawn: int | None) -> int | None:
        return self.soon_ms if drawn == SOON else drawn

    def pool_key_name(self, key: str) -> str:
        """Return a key's name in the pool; every third is in upper case, as names are case-insensitive."""
        self.request_count += 1
        return self.prefix + (key.upper() if self.request_count % 3 == 0 else key)

    def name(self, key: str, version_id: str = "") -> str:
        return f"keys/{self.pool_key_name(key)}" + (f"/versions/{version_id}" if version_id else "")

    def scope(self, scope: str) -> str:
        """Return the pool's name for one of the scenario's scopes."""
        return scope if scope in {"/", "/keys"} else f"/{self.name(scope.rpartition('/')[2])}"

    def version_id(self, key: str, position: int) -> str:
        """Return a version of the key by position, "" for the newest, or one that it does not have."""
        known = list(self.reference.active.get(key, {}))
        return ["", *known, UNKNOWN_VERSION][position % (len(known) + 2)]

    def compare(
        self,
        who: str,
        partition: int,
        method: str,
        scope: str,
        real: Callable[[Pool], Any],
        model: Callable[[Any], Any],
    ) -> tuple[Any, Any]:
        """Call the pool and the model; assert the same error or none, and return both results.

        The model is given the pool's response. ``scope`` is "/" or one of the scenario's keys.
        """
        response, reason, wanted, modelled = None, "", "", None
        try:
            response = real(self.clients[who, partition])
        except MHSMError as error:
            reason = error.reason
        try:
            self.reference.permit(who, ACTIONS[method], scope if "/" in scope else f"/keys/{scope}")
            modelled = model(response)
        except Refused as refused:
            wanted = refused.reason
        self.outcomes[who, reason] += 1
        assert reason == wanted, (who, method, scope)
        return response, modelled

    def created_assignments(self) -> dict[str, Assignment]:
        """Return the role assignments that the scenario created."""
        return {name: a for name, a in self.reference.assignments.items() if not name.startswith("initial")}
