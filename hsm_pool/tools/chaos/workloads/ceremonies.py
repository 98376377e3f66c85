"""Workload that rotates the key-encryption key and verifies the officers' shares."""

from __future__ import annotations

import random

from hsm_pool.client.pool import Pool
from hsm_pool.errors import MHSMError
from hsm_pool.tools.chaos.workloads.workload import Workload, WorkloadContext
from hsm_pool.tools.development import development_officers


class Ceremonies(Workload):
    """Workload that runs key rotation and share verification ceremonies, one at a time.

    If a fault interrupts a ceremony, the ceremony is started again.
    """

    name = "ceremonies"
    description = "rotate the key-encryption key and verify the officers' shares"
    workers = 1
    pause_seconds = 1.0
    _administrator: Pool

    def __init__(self, context: WorkloadContext) -> None:
        super().__init__(context)
        self._done = {"rotations": 0, "verifications": 0, "interrupted": 0}

    def prepare(self) -> None:
        self._administrator = self.connect("administrator")

    def step(self, _worker: int, rng: random.Random) -> None:
        """Either rotate the key-encryption key, or verify that a quorum can decrypt the security domain."""
        try:
            if rng.random() < 0.5:
                self.context.observations.observe("write", self._administrator.rotate_key_encryption_key)
                self._done["rotations"] += 1
            elif development_officers.has_domain(self.context.pool.directory):
                development_officers.verify(self.context.pool.directory, rng.randrange(3))
                self._done["verifications"] += 1
        except MHSMError:
            self._done["interrupted"] += 1

    def finish(self) -> None:
        """Verify the officers' shares of the security domain one last time, after all faults have ended."""
        if development_officers.has_domain(self.context.pool.directory):
            try:
                self.context.pool.retry_while_unavailable(
                    lambda: development_officers.verify(self.context.pool.directory, 0)
                )
            except MHSMError as error:
                self.context.findings.add(
                    "broken invariant", f"the officers' shares failed to verify: {error!r}"
                )

    def report(self) -> dict[str, object]:
        return dict(self._done)
