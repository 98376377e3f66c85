"""Types that describe a kind of fault that a chaos run can inject, and a fault that is currently active."""

from __future__ import annotations

import random
from collections.abc import Callable
from dataclasses import dataclass, field

from hsm_pool import limits
from hsm_pool.common.held_faults import Action
from hsm_pool.tools.chaos.under_test import PoolUnderTest


@dataclass(frozen=True, slots=True)
class ActiveFault:
    victims: str
    """Describes the affected components, or why the fault was not injected."""
    revert: Callable[[], object] | None = None
    """Reverts the fault. None for an instantaneous fault, such as a kill."""
    was_observed: Callable[[], bool] = field(kw_only=True)
    """Returns whether the fault has taken effect. It is called only before ``revert``."""
    was_injected: bool = field(default=True, kw_only=True)
    is_running: Callable[[], bool] | None = field(default=None, kw_only=True)
    """Only a fault that ends by itself has this, such as a patch."""
    repair: Callable[[], object] | None = field(default=None, kw_only=True)
    """Runs the operator's commands after ``revert``. They may succeed only once other faults have ended."""

    @property
    def lasts(self) -> bool:
        return bool(self.revert or self.repair)


def not_injected(reason: str) -> ActiveFault:
    return ActiveFault(reason, was_observed=lambda: False, was_injected=False)


def no_prerequisites(_: PoolUnderTest) -> str:
    """The default prerequisite check, for faults that work on every machine and pool."""
    return ""


@dataclass(frozen=True, slots=True)
class Scope:
    """What a fault that can be held does, and to which processes."""

    action: Action
    parts: tuple[str, ...]
    nodes: int = 1
    """The number of affected nodes; 0 for a process that they share."""
    includes_leader: bool = False
    """Whether one of the nodes is that of the store's leader."""
    missing: Callable[[PoolUnderTest], str] = no_prerequisites
    """Like that of a Fault. A held fault needs less, because it may leave the pool to its officers."""

    @property
    def selectable_nodes(self) -> int:
        return 0 if self.includes_leader or self.nodes == limits.PARTITIONS else self.nodes


@dataclass(frozen=True, slots=True)
class Fault:
    name: str
    description: str
    inject: Callable[[PoolUnderTest, random.Random], ActiveFault]
    missing: Callable[[PoolUnderTest], str] = no_prerequisites
    """Returns the prerequisite that this machine or pool lacks, or "" if the fault can be injected."""
    scope: Scope | None = None
    """None if the fault cannot be held."""
