"""The configuration of a chaos run: workloads, faults, duration and rate."""

from __future__ import annotations

import random
import shlex
from collections.abc import Collection
from dataclasses import dataclass, field
from typing import Final

from hsm_pool.tools.chaos.faults import FAULTS
from hsm_pool.tools.chaos.workloads import WORKLOADS

SECONDS_MAX: Final = 7 * 24 * 3600.0
RATE_MAX: Final = 10_000.0
IDLE_SECONDS_MIN: Final = 12.0
"""Minimum length of an idle period. It must exceed the 10 s after which an idle pool goes to sleep."""
IDLE_SECONDS_MAX: Final = 3600.0

DEFAULT_WORKLOADS: Final = ("keys", "writes", "changes", "cryptography")
DEFAULT_FAULTS: Final = (
    "kill-partition",
    "kill-store",
    "kill-store-leader",
    "kill-two-stores",
    "kill-node",
    "pause-partition",
    "pause-store-leader",
    "pause-node",
)


ALL: Final = "all"
"""Selects every fault that can be injected into the pool."""


class PlanRefused(ValueError):
    """The plan has an unknown name, an out-of-range number, or a fault that cannot be injected here."""


@dataclass(frozen=True, slots=True)
class Plan:
    """The configuration of one chaos run.

    Args:
        workloads: Workload names, as listed by ``mhsm chaos --list``.
        faults: Fault names, or ``all`` for every available fault. Each is injected once before any is
            repeated. If empty, only the load runs.
        seconds: Total duration of the load. Work in progress at the end is completed.
        every_seconds: Average interval between faults.
        rate: Operations attempted per second, across all workloads.
        seed: The random seed for the load and the faults.
        program: The command line that the ``program`` workload runs.
        hosts: Whether a new pool runs on three simulated hosts. Requires root (a user namespace is enough)
            and a process that has not used gRPC yet.
        idle_seconds: If not 0, the run alternates between injecting faults under load and pausing the load.
            Each pause lasts 1 to 3 times this many seconds.

    Raises:
        PlanRefused: A name is unknown or a number is out of range.
    """

    workloads: tuple[str, ...] = DEFAULT_WORKLOADS
    faults: tuple[str, ...] = DEFAULT_FAULTS
    seconds: float = 60.0
    every_seconds: float = 3.0
    rate: float = 150.0
    seed: int = field(default_factory=lambda: random.SystemRandom().randrange(2**31))
    program: str = ""
    hosts: bool = False
    idle_seconds: float = 0.0

    def __post_init__(self) -> None:
        _check_names("workload", self.workloads, WORKLOADS)
        if self.faults != (ALL,):
            _check_names("fault", self.faults, FAULTS)
        if not self.workloads:
            raise PlanRefused("a chaos run needs at least one workload")
        if self.hosts and "events" in self.workloads:
            raise PlanRefused("the 'events' workload needs Resource Manager, so it cannot run with --hosts")
        if ("program" in self.workloads) != bool(self.program):
            raise PlanRefused("the 'program' workload and a program to run must be given together")
        for name, value, maximum in (
            ("seconds", self.seconds, SECONDS_MAX),
            ("every_seconds", self.every_seconds, SECONDS_MAX),
            ("rate", self.rate, RATE_MAX),
        ):
            if not 0 < value <= maximum:
                raise PlanRefused(f"{name} must be greater than 0 and at most {maximum:.0f}, got {value:g}")
        if self.idle_seconds and not IDLE_SECONDS_MIN <= self.idle_seconds <= IDLE_SECONDS_MAX:
            allowed = f"{IDLE_SECONDS_MIN:.0f} to {IDLE_SECONDS_MAX:.0f}"
            raise PlanRefused(f"idle_seconds must be 0 or from {allowed}, got {self.idle_seconds:g}")

    def named_faults(self) -> tuple[str, ...]:
        """Return the selected fault names, with ``all`` expanded."""
        return tuple(FAULTS) if self.faults == (ALL,) else self.faults

    def command(self) -> str:
        names = [part for name in self.workloads for part in ("--workload", name)]
        names += [part for name in self.faults or ("none",) for part in ("--faults", name)]
        names += ["--program", self.program] if self.program else []
        names += ["--hosts"] if self.hosts else []
        numbers = [f"--time={self.seconds:g}", f"--every={self.every_seconds:g}", f"--rate={self.rate:g}"]
        numbers += [f"--idle={self.idle_seconds:g}"] if self.idle_seconds else []
        return shlex.join(["mhsm", "chaos", *names, *numbers, f"--seed={self.seed}"])


def _check_names(kind: str, names: tuple[str, ...], known: Collection[str]) -> None:
    unknown = [name for name in names if name not in known]
    if unknown:
        raise PlanRefused(f"unknown {kind} {unknown[0]!r}; must be one of {', '.join(known)}")
