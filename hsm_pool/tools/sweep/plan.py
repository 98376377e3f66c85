"""The options of a sweep or of a service's test, and the faults that a sweep can inject."""

from __future__ import annotations

from dataclasses import dataclass
from typing import Final, NamedTuple

from hsm_pool import limits
from hsm_pool.client.builders.testing_calls import FaultFields
from hsm_pool.client.command_lines import join
from hsm_pool.tools.chaos.plan import ALL, Plan, PlanRefused
from hsm_pool.tools.sweep.events import DEFAULT_EVENTS
from hsm_pool.tools.sweep.requests import Delay


class RequestFault(NamedTuple):
    description: str
    fields: FaultFields
    delay: Delay = Delay.NONE

    @property
    def is_lasting(self) -> bool:
        """Whether it affects every attempt, so that the program may give up."""
        return "count" in self.fields


FORBIDDEN: Final = "403"
LOST_REQUEST: Final = "lost-request"
LOST_RESPONSE: Final = "lost-response"
OUTAGE: Final = "outage"
UNREACHABLE: Final = "unreachable"
SLOW: Final = "slow"
LATE_RESPONSE: Final = "late-response"
FAULTS: Final = {
    FORBIDDEN: RequestFault(
        "every attempt is denied, which no SDK retries",
        {"status": 403, "count": limits.SWEEP_OUTAGE_ATTEMPTS_MAX},
    ),
    "429": RequestFault("the request is throttled, without Retry-After", {"status": 429}),
    "503": RequestFault("the service is unavailable", {"status": 503}),
    LOST_REQUEST: RequestFault(
        "the connection breaks before the request runs", {"connection_reset": "before"}
    ),
    LOST_RESPONSE: RequestFault("the connection breaks after the request ran", {"connection_reset": "after"}),
    OUTAGE: RequestFault(
        "every attempt gets 503 until the program gives up",
        {"status": 503, "count": limits.SWEEP_OUTAGE_ATTEMPTS_MAX},
    ),
    UNREACHABLE: RequestFault(
        "every attempt loses its connection until the program gives up",
        {"connection_reset": "before", "count": limits.SWEEP_OUTAGE_ATTEMPTS_MAX},
    ),
    SLOW: RequestFault(
        "the request runs after 5 s, unless its caller has gone", {"latency": "5s"}, Delay.REQUEST
    ),
    LATE_RESPONSE: RequestFault(
        f"the request runs, but its response takes {limits.SWEEP_DEADLINE_SECONDS_MAX} s",
        {"response_latency": f"{limits.SWEEP_DEADLINE_SECONDS_MAX}s"},
        Delay.RESPONSE,
    ),
}
"""In the order in which they run: first those that cost no backoff or delay."""
DEFAULT_FAULTS: Final = tuple(name for name, fault in FAULTS.items() if fault.delay is Delay.NONE)
AFTER: Final = " after "
"""In the label of a request that a fault caused, this precedes the name of that case."""


def fault_names(given: tuple[str, ...], *, thorough: bool = False) -> tuple[str, ...]:
    """Expand the value of ``--faults``, or raise PlanRefused."""
    if given == (ALL,) or (thorough and not given):
        return tuple(FAULTS)
    for name in given:
        if name not in FAULTS:
            raise PlanRefused(f"a sweep has no fault {name!r}; must be one of {', '.join(FAULTS)}")
    return tuple(dict.fromkeys(given)) or DEFAULT_FAULTS


def split_case(name: str) -> tuple[str, str]:
    """Return the fault and the request's label in a name such as "503 at KeySign signer"."""
    fault, _, label = name.partition(" at ")
    return fault, label


@dataclass(frozen=True, slots=True)
class SweepPlan:
    """The configuration of one sweep, or of one test of a service.

    Args:
        chaos: Names the program or probe, and has the options that a random chaos run has too.
        faults: The names of faults, or with a service those of events.
        request: The label of the only row to test, or "" for all.
        repeats_max: More equal requests than this count as a loop.
        timeout_seconds: The time limit of each run. In a sweep, the default follows from the clean runs.
        check: A shell command that judges each run of the program.
        accepted: The cases whose failure is known, as "FAULT at REQUEST" or as the name of an event.
            FAULT may be "all".
        service: The shell command of the service.
        thorough: Whether the requests that a fault causes get a second fault.
        jobs: The number of pools on which a sweep's cases run side by side.
    """

    chaos: Plan
    faults: tuple[str, ...] = DEFAULT_FAULTS
    request: str = ""
    cases_max: int = limits.SWEEP_CASES_DEFAULT
    repeats_max: int = limits.SWEEP_REPEATS_DEFAULT
    timeout_seconds: int | None = None
    check: str = ""
    accepted: tuple[str, ...] = ()
    service: str = ""
    thorough: bool = False
    jobs: int = 1

    def __post_init__(self) -> None:
        for case in self.accepted:
            fault, request = split_case(case)
            if self.service and case not in self.faults:
                raise PlanRefused(f"--accept must name one of the events {', '.join(self.faults)}")
            faults = FAULTS if self.thorough and AFTER in request else self.faults
            if not self.service and not (request and fault in (*faults, ALL)):
                example = f"{self.faults[0]} at SecretGet kv1/db"
                raise PlanRefused(
                    f"--accept must name a fault of this sweep and a request, as in {example!r}"
                )
        if AFTER in self.request and split_case(self.request.partition(AFTER)[2])[0] not in FAULTS:
            example = "KeyDelete new after outage at KeySign new"
            raise PlanRefused(f"--request must name a case after {AFTER.strip()!r}, as in {example!r}")

    def command(self) -> str:
        """Return the command that repeats the test."""
        words = ["mhsm", "chaos", "--program", self.chaos.program]
        if self.service:
            words += ["--service", self.service]
            default_faults: tuple[str, ...] = DEFAULT_EVENTS
        else:
            words.append("--sweep")
            if self.thorough:
                words.append("--thorough")
            default_faults = fault_names((), thorough=self.thorough)
        words += [*self.chaos.pool_options(), *self.chaos.run_options()]
        for option, value, default in (
            ("--jobs", self.jobs, 1),
            ("--max-cases", self.cases_max, limits.SWEEP_CASES_DEFAULT),
            ("--max-repeats", self.repeats_max, limits.SWEEP_REPEATS_DEFAULT),
            ("--timeout", self.timeout_seconds, None),
            ("--check", self.check, ""),
            *(("--accept", case, None) for case in self.accepted),
            ("--request", self.request, ""),
            ("--faults", ",".join(self.faults), ",".join(default_faults)),
        ):
            if value != default:
                words += [option, str(value)]
        return join(words)
