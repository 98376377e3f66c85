"""The pools of one history, and what their operators know."""

from __future__ import annotations

from collections import Counter
from collections.abc import Callable
from typing import Any

from hsm_pool.errors import AvailabilityError
from tests.simulation import stand_ins
from tests.simulation.operators.ledger import Ledger
from tests.simulation.operators.pool import Layout, Pool
from tests.simulation.scheduler import Scheduler


class Skipped(Exception):
    """A step had nothing to act on, or did not finish."""


class World:
    def __init__(self, layouts: dict[str, Layout], scheduler: Scheduler, options: dict[str, Any]) -> None:
        self.scheduler = scheduler
        self._layouts = layouts
        self._options = options
        self.sealing = options["sealing"]
        self.primary = self.new_pool("primary")
        self.regions = {"primary": self.primary}
        self.link: Any = None
        self.link_lock = stand_ins.Lock()
        self.ledger = Ledger(scheduler.tick)
        self.counts: Counter[str] = Counter()
        self.procedures: dict[tuple[str, object], Any] = {}
        """The ceremonies, backups and restores in progress, by topic and by node or pool."""
        self.backups: list[Any] = []
        self.key_backups: list[Any] = []
        self.acknowledged_files: list[bytes] = []
        self.undecided_files: list[bytes] = []
        """The security domain files of ceremonies that may have completed."""

    def new_pool(self, name: str, options: dict[str, Any] | None = None) -> Pool:
        """``options`` are partition settings. By default, they are those of the history."""
        return Pool(self._layouts[name], self.scheduler, options or self._options)

    def procedure(self, topic: str, owner: object) -> Any:
        if (topic, owner) not in self.procedures:
            raise Skipped
        return self.procedures[topic, owner]

    def wait(self, condition: Callable[[], object], seconds: float = 60) -> bool:
        """Return whether the condition became true in time. An unavailable partition counts as false."""
        deadline = self.scheduler.now + seconds
        pause = 0.02
        while self.scheduler.now < deadline:
            try:
                if condition():
                    return True
            except AvailabilityError:
                pass
            self.scheduler.sleep(pause)
            pause = min(0.5, 2 * pause)
        return False
