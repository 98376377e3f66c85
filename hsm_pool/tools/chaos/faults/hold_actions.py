"""How each kind of held fault is applied, observed and undone."""

from __future__ import annotations

import signal
from abc import ABC, abstractmethod
from collections.abc import Sequence
from typing import Final

from hsm_pool.client import region_files
from hsm_pool.client.waiting import wait_until
from hsm_pool.common.held_faults import Action, Hold
from hsm_pool.node.process_control.processes import is_running
from hsm_pool.tools.chaos.faults import drains, effects, signals
from hsm_pool.tools.chaos.under_test import PoolUnderTest
from hsm_pool.tools.harness.local_pool import PARTS, serves

_REPORT_SECONDS: Final = 2.0
_RESUME_SECONDS: Final = 30.0


def affected_processes(hold: Hold) -> set[tuple[int, str]]:
    """Return a hold's targets, and the processes that die with them."""
    if hold.action is Action.KILL and "node_agent" in hold.parts:
        return set(hold._replace(parts=PARTS).targets)
    return set(hold.targets)


def release_blockers(hold: Hold, remaining: Sequence[Hold]) -> list[Hold]:
    """Return those of the holds that would remain that must be released before ``hold`` can be.

    Only a drain is ended by a request: its partition must respond, and commit a write to the store.
    """
    if hold.action is not Action.DRAIN or not hold.parts:
        return []
    others = [each for each in remaining if each.action is not Action.DRAIN]
    at_partition = [each for each in others if not affected_processes(each).isdisjoint(hold.targets)]
    members = {
        each: {node for node, part in affected_processes(each) if part == "store_member"} for each in others
    }
    has_quorum = len(set().union(*members.values())) < 2
    return [each for each in others if each in at_partition or (members[each] and not has_quorum)]


class HoldAction(ABC):
    """The hold is listed from before :meth:`apply` until after :meth:`undo`. Both may raise RuntimeError."""

    requirement = "its processes must be running, and not paused"
    """What :meth:`is_ready` checks."""

    def __init__(self, pool: PoolUnderTest, hold: Hold) -> None:
        self._pool = pool
        self._hold = hold

    def is_ready(self) -> bool:
        targets = [self._pool.process_id(*target) for target in self._hold.targets]
        return all(each and is_running(each) and not effects.is_paused(each) for each in targets)

    @abstractmethod
    def apply(self) -> None: ...

    @abstractmethod
    def lasts(self) -> bool:
        """Return False if the pool shows that the fault is not in effect."""

    def is_observed(self) -> bool:
        return self.lasts()

    def undo(self) -> None:  # noqa: B027 - some faults end as soon as they are no longer listed
        """Idempotent, and safe after a failed :meth:`apply`."""

    def _process_ids(self) -> list[int | None]:
        return [self._pool.process_id(*target) for target in affected_processes(self._hold)]


class _Kill(HoldAction):
    def apply(self) -> None:
        process_ids = self._process_ids()
        signals.signal_victims(self._pool, self._hold.targets, signal.SIGKILL)
        effects.have_exited(list(filter(None, process_ids)))
        # Once the supervisor has reported an exit, the shared REST port avoids that partition. It reports
        # nothing while it or the node agent is paused.
        wait_until(lambda: not any(self._process_ids()), _REPORT_SECONDS)

    def lasts(self) -> bool:
        return not any(map(is_running, filter(None, self._process_ids())))


class _Pause(HoldAction):
    def apply(self) -> None:
        signals.signal_victims(self._pool, self._hold.targets, signal.SIGSTOP)

    def lasts(self) -> bool:
        return all(map(effects.is_paused, self._process_ids()))

    def undo(self) -> None:
        for target in self._hold.targets:
            self._pool.send_signal(*target, signal.SIGCONT)


class _KillPool(HoldAction):
    def apply(self) -> None:
        signals.kill_pool(self._pool).was_observed()

    def lasts(self) -> bool:
        return self._pool.supervisor() is None

    def undo(self) -> None:
        self._pool.start_existing()


class _StopRegion(HoldAction):
    def apply(self) -> None:
        self._pool.region_files().stop(self._pool.directory)

    def lasts(self) -> bool:
        return region_files.condition(self._pool.directory) != "running"

    def undo(self) -> None:
        if self.lasts():
            self._pool.region_files().start(self._pool.directory)


class _Isolate(HoldAction):
    requirement = "the partition must respond"

    def is_ready(self) -> bool:
        return self._pool.status(*self._hold.nodes) is not None

    def apply(self) -> None:
        self._pool.send_signal(self._hold.nodes[0], "partition", signal.SIGURG)

    def is_observed(self) -> bool:
        status = self._pool.status(*self._hold.nodes)
        return bool(status and status.isolated)

    def lasts(self) -> bool:
        status = self._pool.status(*self._hold.nodes)
        return status is None or status.isolated


class _Drain(HoldAction):
    requirement = "all three partitions must be serving"

    def is_ready(self) -> bool:
        return self._pool.all_serve()

    def apply(self) -> None:
        if error := drains.drain(self._pool, *self._hold.nodes).error:
            raise RuntimeError("; ".join(error.lines))

    def lasts(self) -> bool:
        return not serves(self._pool.status(*self._hold.nodes))

    def undo(self) -> None:
        if self.lasts():
            drains.resume(self._pool, self._hold.nodes[0], _RESUME_SECONDS)


_ACTIONS: Final[dict[Action, type[HoldAction]]] = {
    Action.KILL: _Kill,
    Action.PAUSE: _Pause,
    Action.KILL_POOL: _KillPool,
    Action.STOP_REGION: _StopRegion,
    Action.ISOLATE: _Isolate,
    Action.DRAIN: _Drain,
}


def action_of(pool: PoolUnderTest, hold: Hold) -> HoldAction:
    return _ACTIONS[hold.action](pool, hold)
