"""The base class for workloads in a vault. They also check that no fault loses a write (G1)."""

from __future__ import annotations

import os
import random
from collections.abc import Callable
from functools import partial
from typing import Final

from hsm_pool.client.pool import Pool
from hsm_pool.errors import KeyChanged, MHSMError
from hsm_pool.tools.chaos.under_test import PARTITIONS
from hsm_pool.tools.chaos.workloads.recorded import RecordedWorkload
from hsm_pool.tools.chaos.workloads.workload import WorkloadContext, is_rejection

Verify = Callable[[Pool], list[str]]
"""Reads an object through a client, and describes how it differs from what was acknowledged."""

_DURABLE_MAX: Final = 2_000


class VaultWorkload(RecordedWorkload):
    """Works in a new vault.

    A round's objects are deleted when the round ends, so a later fault could lose them unnoticed. The workers
    therefore also write *durable* objects, which are read from every partition at the end of the run.
    """

    workers = 4

    def __init__(self, context: WorkloadContext) -> None:
        self.vault = f"chaos-{os.urandom(6).hex()}"
        self._durable: list[tuple[str, Verify]] = []
        super().__init__(context)

    def write_durable(self, name: str) -> Verify | None:
        """Create an object with this name. Return its check, or None if the write was not acknowledged."""
        raise NotImplementedError

    def prepare(self) -> None:
        """Connect and create the vault."""
        super().prepare()
        with self.context.pool.client("administrator") as administrator:
            administrator.create_vault(self.vault, administrators=["client/application"])

    def step(self, worker: int, rng: random.Random) -> None:
        """Make a recorded call, or write a durable object. These writes become rarer as the run goes on."""
        count = len(self._durable)
        if rng.random() * (count + 1) >= 1 or count >= _DURABLE_MAX:
            super().step(worker, rng)
            return
        name = f"durable-{rng.getrandbits(64):x}"
        if verify := self.write_durable(name):
            self._durable.append((name, verify))

    def is_expected(self, error: MHSMError) -> bool:
        """Also accept a write that gave up after repeated conflicts. It changed nothing."""
        return isinstance(error, KeyChanged) or super().is_expected(error)

    def finish(self) -> None:
        """Check the last round, then read every durable object from every partition."""
        super().finish()
        pool = self.context.pool
        for index in PARTITIONS:
            with pool.client(partition=index) as client:
                for name, verify in self._durable:
                    try:
                        differences = pool.retry_while_unavailable(partial(verify, client))
                    except MHSMError as error:
                        if not is_rejection(error) and error.reason != "INTERNAL":
                            raise
                        differences = [repr(error)]
                    for text in differences:
                        self.context.findings.add("lost write", f"{name} at partition {index}: {text}")

    def report(self) -> dict[str, object]:
        """Return the verdicts of the rounds, and the number of durable objects."""
        return {**super().report(), "objects_compared": len(self._durable)}
