"""Types that describe a kind of fault and one injection of it."""

from __future__ import annotations

import random
from collections.abc import Callable
from dataclasses import dataclass

from hsm_pool.tools.chaos.under_test import PoolUnderTest


@dataclass(frozen=True, slots=True)
class ActiveFault:
    """One injected fault."""

    victims: str
    """Human-readable description of the affected components."""
    revert: Callable[[], None] | None = None
    """Reverts the fault. None for an instantaneous fault, such as a kill."""


def no_prerequisites(_: PoolUnderTest) -> str:
    """Report that no prerequisite is missing. This is the default for a fault that can always be injected."""
    return ""


@dataclass(frozen=True, slots=True)
class Fault:
    """A kind of fault."""

    name: str
    description: str
    """A one-line description."""
    inject: Callable[[PoolUnderTest, random.Random], ActiveFault]
    missing: Callable[[PoolUnderTest], str] = no_prerequisites
    """Returns the prerequisite that this machine or pool lacks, or "" if the fault can be injected."""
