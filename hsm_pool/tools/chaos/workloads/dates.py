"""Workload that signs with keys that are valid, expired or not yet valid."""

from __future__ import annotations

import random
import time
from collections import Counter
from datetime import UTC, datetime
from typing import Final

from hsm_pool.client import calls
from hsm_pool.client.pool import Pool
from hsm_pool.errors import KeyNotUsable
from hsm_pool.tools.chaos.checkers.validity import Validity
from hsm_pool.tools.chaos.workloads.workload import Workload, WorkloadContext
from hsm_pool.tools.harness.local_pool import PARTITIONS

_DISTANCES_SECONDS: Final = (-6, 2, 9, 1800)
"""For each worker, how far in the future it puts one of its key's dates."""
_VALID_SECONDS: Final = 24 * 3600
_UPDATE_SECONDS: Final = 12.0
_CALL_SECONDS: Final = 1.0


class Dates(Workload):
    """Each worker repeatedly moves the dates of its own key, and signs with it on every partition."""

    name = "dates"
    description = "keys become valid and expire; every partition must judge their dates by the real time"
    workers = len(_DISTANCES_SECONDS)
    _updater: Pool

    def __init__(self, context: WorkloadContext) -> None:
        super().__init__(context)
        self._keys = [f"chaos-dated-{context.seed}-{number}" for number in range(self.workers)]
        self._validity: list[Validity | None] = [None] * self.workers
        self._updated_at = [0.0] * self.workers
        self._pinned: list[Pool] = []
        self._offset_seconds = 0
        """How far a test has advanced the pool's clock."""
        self._outcomes: Counter[str] = Counter()

    def prepare(self) -> None:
        self._updater = self.connect()
        self._pinned = [self.connect(partition=index, timeout_seconds=_CALL_SECONDS) for index in PARTITIONS]
        self._offset_seconds = self.connect("administrator").partition_status(0).clock_offset_seconds
        for key in self._keys:
            self._updater.create_key(key, key_type="EC", curve="P-256")

    def step(self, worker: int, rng: random.Random) -> None:
        validity = self._validity[worker]
        if validity and self._now() < self._updated_at[worker] + _UPDATE_SECONDS:
            self._use(self._keys[worker], validity, rng.choice(PARTITIONS))
        else:
            self._update(worker, rng)

    def _now(self) -> float:
        return time.time() + self._offset_seconds

    def _update(self, worker: int, rng: random.Random) -> None:
        date = int(self._now()) + _DISTANCES_SECONDS[worker]
        validity = rng.choice([Validity(date, date + _VALID_SECONDS), Validity(date - _VALID_SECONDS, date)])
        attributes = calls.attributes(
            not_before=datetime.fromtimestamp(validity.not_before, UTC),
            expires=datetime.fromtimestamp(validity.expires, UTC),
        )
        name = f"keys/{self._keys[worker]}"
        updated = self.retry_until_resolved(
            lambda request_id: self._updater.update_key(
                name, key_attributes=attributes, request_id=request_id
            )
        )
        self._validity[worker] = None if updated is None else validity
        self._updated_at[worker] = self._now()

    def _use(self, key: str, validity: Validity, index: int) -> None:
        invoked_at = self._now()
        used = self.try_sign(self._pinned[index], key, bytes(32), KeyNotUsable)
        outcome = "used" if used else "denied"
        self._outcomes[outcome] += 1
        if not validity.explains(used=used, invoked_at=invoked_at, returned_at=self._now()):
            self.context.findings.add(
                "wrong answer",
                f"partition {index} {outcome} {key}, which is valid "
                f"from {validity.not_before - invoked_at:+.0f} s "
                f"to {validity.expires - invoked_at:+.0f} s relative to the call",
            )

    def why_inconclusive(self) -> str:
        return "" if self._outcomes else "no partition judged a key's dates"

    def report(self) -> dict[str, object]:
        return dict(self._outcomes)
