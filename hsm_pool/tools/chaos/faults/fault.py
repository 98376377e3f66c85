"""Types that describe a kind of fault that a chaos run can inject, and a fault that is currently active."""

from __future__ import annotations

import random
from collections.abc import Callable
from dataclasses import dataclass, field
from typing import Final

from hsm_pool.tools.chaos.under_test import PoolUnderTest

NO_VICTIMS: Final = "nothing: "
"""Begins the victims of a fault that could not be injected, or whose effect was not observed."""


@dataclass(frozen=True, slots=True)
class ActiveFault:
    victims: str
    """Human-readable description of the affected components."""
    revert: Callable[[], object] | None = None
    """Reverts the fault. None for an instantaneous fault, such as a kill."""
    was_observed: Callable[[], bool] = field(kw_only=True)
    """Returns whether the fault has taken effect. It is called once, before ``revert``."""


def not_injected(reason: str) -> ActiveFault:
    return ActiveFault(f"{NO_VICTIMS}{reason}", was_observed=lambda: False)


def no_prerequisites(_: PoolUnderTest) -> str:
    """The default prerequisite check, for faults that work on every machine and pool."""
    return ""


@dataclass(frozen=True, slots=True)
class Fault:
    name: str
    description: str
    inject: Callable[[PoolUnderTest, random.Random], ActiveFault]
    missing: Callable[[PoolUnderTest], str] = no_prerequisites
    """Returns the prerequisite that this machine or pool lacks, or "" if the fault can be injected."""
