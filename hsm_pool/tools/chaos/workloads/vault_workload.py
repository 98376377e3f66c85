"""The base class for workloads that test objects in a vault, such as secrets and certificates.

These workloads check for linearizability, and also check that no write is lost (guarantee G1, durability).
"""

from __future__ import annotations

import os
import random
from collections.abc import Callable
from functools import partial
from typing import Final

from hsm_pool.client.pool import Pool
from hsm_pool.errors import KeyChanged, MHSMError
from hsm_pool.tools.chaos.workloads.recorded import RecordedWorkload
from hsm_pool.tools.chaos.workloads.workload import WorkloadContext, is_rejection
from hsm_pool.tools.harness.local_pool import PARTITIONS

Verify = Callable[[Pool], list[str]]
"""Reads an object through a client, and describes how it differs from what was acknowledged."""

_DURABLE_MAX: Final = 2_000


class VaultWorkload(RecordedWorkload):
    """A workload that runs in a new vault.

    The objects used for the linearizability check are deleted soon after use, so they cannot reveal data loss
    from a later fault. The workers therefore also write objects that are kept, and read them from every
    partition at the end of the run.
    """

    workers = 4

    def __init__(self, context: WorkloadContext) -> None:
        self.vault = f"chaos-{os.urandom(6).hex()}"
        self._durable: list[tuple[str, Verify]] = []
        super().__init__(context)

    def write_durable(self, name: str) -> Verify | None:
        """Create an object that is kept until the end of the run, to check that no fault loses it.

        Return a function that verifies the object, or None if the write was not acknowledged.
        """
        raise NotImplementedError

    def prepare(self) -> None:
        super().prepare()
        with self.context.pool.client("administrator") as administrator:
            administrator.create_vault(self.vault, administrators=["client/application"])

    def step(self, worker: int, rng: random.Random) -> None:
        """Send a request for the linearizability check, or create an object for the final durability check.

        Objects for the durability check are created less often as the run goes on.
        """
        count = len(self._durable)
        if rng.random() * (count + 1) >= 1 or count >= _DURABLE_MAX:
            super().step(worker, rng)
            return
        name = f"durable-{rng.getrandbits(64):x}"
        if verify := self.write_durable(name):
            self._durable.append((name, verify))

    def is_expected(self, error: MHSMError) -> bool:
        """Also accept KeyChanged: the pool gave up on a write after conflicts, and changed nothing."""
        return isinstance(error, KeyChanged) or super().is_expected(error)

    def finish(self) -> None:
        """Finish the linearizability check, then verify the objects of :meth:`write_durable` everywhere."""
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
        """Return the linearizability verdict counts, and the number of objects written to test durability."""
        return {**super().report(), "objects_compared": len(self._durable)}
