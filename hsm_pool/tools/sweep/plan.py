"""The options of a sweep, and the faults that it can inject."""

from __future__ import annotations

import shlex
from dataclasses import dataclass
from typing import Final, NamedTuple

from hsm_pool import limits
from hsm_pool.client.testing_calls import FaultFields
from hsm_pool.tools.chaos.plan import ALL, Plan, PlanRefused


class RequestFault(NamedTuple):
    description: str
    fields: FaultFields


LOST_RESPONSE: Final = "lost-response"
OUTAGE: Final = "outage"
FAULTS: Final = {
    "429": RequestFault("the request is throttled, without Retry-After", {"status": 429}),
    "503": RequestFault("the service is unavailable", {"status": 503}),
    "lost-request": RequestFault(
        "the connection breaks before the request runs", {"connection_reset": "before"}
    ),
    LOST_RESPONSE: RequestFault("the connection breaks after the request ran", {"connection_reset": "after"}),
    "slow": RequestFault("the request runs after 5 s", {"latency": "5s"}),
    # Azure's SDKs make four attempts, and a gRPC channel at most five.
    OUTAGE: RequestFault("five attempts get 503; the program may give up", {"status": 503, "count": 5}),
}
DEFAULT_FAULTS: Final = ("429", "503", "lost-request", LOST_RESPONSE)


def fault_names(given: tuple[str, ...]) -> tuple[str, ...]:
    """Expand the value of ``--faults``, or raise PlanRefused."""
    if given == (ALL,):
        return tuple(FAULTS)
    for name in given:
        if name not in FAULTS:
            raise PlanRefused(f"a sweep has no fault {name!r}; must be one of {', '.join(FAULTS)}")
    return tuple(dict.fromkeys(given)) or DEFAULT_FAULTS


@dataclass(frozen=True, slots=True)
class SweepPlan:
    """The configuration of one sweep.

    Args:
        chaos: Names the program, and has the options that a sweep shares with a random chaos run.
        request: The label of the only row to test, or "" for all.
        repeats_max: More equal requests than this count as a loop.
        timeout_seconds: The time limit of each run. By default, it follows from the runs without faults.
    """

    chaos: Plan
    faults: tuple[str, ...] = DEFAULT_FAULTS
    request: str = ""
    cases_max: int = limits.SWEEP_CASES_DEFAULT
    repeats_max: int = limits.SWEEP_REPEATS_DEFAULT
    timeout_seconds: int | None = None

    def command(self) -> str:
        """Return the command that repeats the sweep."""
        words = ["mhsm", "chaos", "--program", self.chaos.program, "--sweep"]
        words += [*self.chaos.pool_options(), *self.chaos.program_options()]
        for option, value, default in (
            ("--max-cases", self.cases_max, limits.SWEEP_CASES_DEFAULT),
            ("--max-repeats", self.repeats_max, limits.SWEEP_REPEATS_DEFAULT),
            ("--timeout", self.timeout_seconds, None),
            ("--request", self.request, ""),
            ("--faults", ",".join(self.faults), ",".join(DEFAULT_FAULTS)),
        ):
            if value != default:
                words += [option, str(value)]
        return shlex.join(words)
