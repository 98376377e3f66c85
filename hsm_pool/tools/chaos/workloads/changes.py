"""Workload that disables, enables, deletes and recovers keys while other workers sign with them."""

from __future__ import annotations

import hashlib
import random
import time
from collections.abc import Callable
from functools import partial
from typing import Final

from hsm_pool.client import calls
from hsm_pool.client.pool import Pool
from hsm_pool.errors import KeyNotUsable, KeySoftDeleted
from hsm_pool.tools.chaos.checkers.changes import ChangeLog
from hsm_pool.tools.chaos.workloads.workload import Workload, WorkloadContext
from hsm_pool.tools.harness.local_pool import PARTITIONS

Change = Callable[[str], object]
"""Performs a change, given a request ID."""

_KEYS: Final = 4
_CALL_SECONDS: Final = 4.0
_DIGEST: Final = hashlib.sha256(b"changes").digest()


class Changes(Workload):
    """Workload in which worker 0 changes the state of keys while the other workers use them.

    Each request that uses a key goes to one partition and is not retried.
    """

    name = "changes"
    description = "keys are disabled, enabled, deleted and recovered while others use them on each partition"
    workers = 5
    _changer: Pool

    def __init__(self, context: WorkloadContext) -> None:
        super().__init__(context)
        self._keys = [f"chaos-changed-{context.seed}-{number}" for number in range(_KEYS)]
        self._logs = [ChangeLog(usable=True) for _ in self._keys]
        self._undo: list[Change | None] = [None] * _KEYS
        """For each unusable key, the change that makes it usable again."""
        self._pinned: list[Pool] = []

    def prepare(self) -> None:
        self._changer = self.connect()
        self._pinned = [self.connect(partition=index, timeout_seconds=_CALL_SECONDS) for index in PARTITIONS]
        for key in self._keys:
            self._changer.create_key(key, key_type="EC", curve="P-256")

    def step(self, worker: int, rng: random.Random) -> None:
        """Pick a random key. Worker 0 changes the key's state, and any other worker tries to sign with it."""
        number = rng.randrange(_KEYS)
        if worker:
            self._use(number, rng.choice(self._pinned))
        else:
            self._change(number, rng)

    def _use(self, number: int, client: Pool) -> None:
        invoked_at = time.monotonic()
        used = self.try_sign(client, self._keys[number], _DIGEST, KeyNotUsable, KeySoftDeleted)
        if not self._logs[number].explains(used=used, invoked_at=invoked_at, returned_at=time.monotonic()):
            text = f"{self._keys[number]} {'was used' if used else 'was refused'} after it had been changed"
            self.context.findings.add("stale operation", text)

    def _change(self, number: int, rng: random.Random) -> None:
        client, name = self._changer, f"keys/{self._keys[number]}"

        def enable(request_id: str, *, enabled: bool = True) -> object:
            attributes = calls.attributes(enabled=enabled)
            return client.update_key(name, key_attributes=attributes, request_id=request_id)

        change: Change | None = self._undo[number]
        undo: Change | None = None
        if change is None and rng.random() < 0.5:
            change, undo = partial(enable, enabled=False), enable
        elif change is None:
            change = partial(client.delete_key, name)
            undo = partial(client.recover_deleted_key, name)
        self._logs[number].change(usable=undo is None)
        if self.retry_until_resolved(change) is not None:
            self._logs[number].changed()
        self._undo[number] = undo
