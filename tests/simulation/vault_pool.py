"""The vault scenario: clients write keys, secrets, certificates and issuers while epochs are rotated."""

from __future__ import annotations

import os
from collections.abc import Callable
from typing import Any, NamedTuple

from hsm_pool.partition.store.sealing import PoolKeys
from hsm_pool.tools.chaos.checkers.linearizability import Model
from hsm_pool.tools.chaos.checkers.models import SPECIFICATIONS
from hsm_pool.tools.chaos.workloads.certificates import choose_operation
from tests.simulation.disk import Disks
from tests.simulation.partition import Partition
from tests.simulation.pool import CHECKER, KEYS, PARTITIONS, Attempted, Failure, Pool
from tests.simulation.store import NetworkFaults
from tests.simulation.vault_partition import VaultPartition
from tests.simulation.vault_requests import Ledger

_MODELS = {"key": "keys", "secret": "secrets", "certificate": "certificates", "issuer": "certificates"}


class _Mix(NamedTuple):
    """A schedule is short, so it concentrates on a few operations to get enough conflicts."""

    weights: dict[tuple[str, str], int]
    """By object and operation."""
    slow_modules: tuple[tuple[str, float], ...]
    """The candidates, each with its stall probability: higher if a request runs few of its statements."""


_MIXES = (
    _Mix(
        {("key", "create"): 5, ("key", "sign"): 1, ("secret", "set"): 5, ("secret", "get"): 2},
        (*4 * [("store.sealing", 0.5)], ("ceremony.epochs", 0.05), ("runtime.key_search", 0.1)),
    ),
    _Mix(
        {
            ("certificate", "create"): 1,
            ("certificate", "merge"): 1,
            ("certificate", "get-operation"): 1,
            ("certificate", "get"): 1,
            ("certificate", "update-policy"): 1,
            ("issuer", "set-issuer"): 3,
            ("issuer", "get-issuer"): 1,
        },
        (("services.vaults.certificates", 0.01), ("store.transactions", 0.03), ("store.sealing", 0.05)),
    ),
)
_MERGER, _CANCELLER = 10, 11
"""Client numbers."""
_ROTATION_TIMEOUT_SECONDS = 1.5
"""After this long, the next rotation starts although the last one has not ended."""


class VaultPool(Pool):
    """Three partitions that hold their own keyrings."""

    partition_type = VaultPartition
    partitions: list[VaultPartition]
    networks = (NetworkFaults(), NetworkFaults(), NetworkFaults(0.01, 0.02, 0.01))
    reads = frozenset({"verify"}).union(*(each.reads for each in SPECIFICATIONS.values()))
    reasons = frozenset({"VAULT_EXISTS"}).union(*(each.reasons for each in SPECIFICATIONS.values()))

    def __init__(self, seed: int, disks: Disks, say: Callable[[str], None]) -> None:
        super().__init__(seed, disks, say)
        draw = self.scheduler.draw
        self.ledger = Ledger()
        self._weights, self._slow_modules = draw.choice(_MIXES)
        self._load_seconds = draw.choice([1.0, 2.0])
        self._pending_keys: list[str] = []
        """The keys of the CSRs that clients have received."""
        # Two partitions hold the key of each epoch, so one may lose its seal.
        draw.choice(self.partitions).loses_seal = draw.random() < 0.5

    def _prepare(self) -> None:
        draw = self.scheduler.draw
        self._until(
            lambda: self._call(CHECKER, "vault", ("create",), draw.randrange(PARTITIONS)),
            "the vault is not created",
        )
        module, self.scheduler.stall_probability = draw.choice(self._slow_modules)
        self.scheduler.slow_module = f"hsm_pool.partition.{module}"
        self.say(f"threads stall in {self.scheduler.slow_module}")

    def _actors(self) -> list[Callable[[], None]]:
        racing = [self._merge_against_cancel] if ("certificate", "merge") in self._weights else []
        return [*super()._actors(), self._rotate, *racing]

    def _merge_against_cancel(self) -> None:
        """Request a certificate, then merge and cancel it at about the same time, and read the outcome."""
        scheduler, draw = self.scheduler, self.scheduler.draw

        def call(process: int, operation: tuple[Any, ...]) -> None:
            scheduler.sleep(draw.expovariate(500))
            self._call(process, "certificate", operation, draw.randrange(PARTITIONS))

        while scheduler.now < self._ends_at:
            call(_MERGER, ("create", True, "CN=race", "12"))
            cancel = scheduler.spawn(self._outside, lambda: call(_CANCELLER, ("cancel",)), "cancel")
            call(_MERGER, choose_operation("merge", self._pending_keys, draw))
            while not cancel.dead:
                scheduler.sleep(0.02)
            call(_MERGER, ("get-operation",))
            scheduler.sleep(draw.expovariate(4))

    def _rotate(self) -> None:
        scheduler, draw = self.scheduler, self.scheduler.draw
        while scheduler.now < self._ends_at:
            partition = draw.choice(self.partitions)
            if partition.machine:
                task = scheduler.spawn(partition.machine, partition.rotate, "rotation")
                until = scheduler.now + _ROTATION_TIMEOUT_SECONDS
                while not task.dead and scheduler.now < until:
                    scheduler.sleep(0.02)
            scheduler.sleep(draw.expovariate(30))

    def _choose(self) -> tuple[str, tuple[Any, ...]]:
        draw = self.scheduler.draw
        ((name, verb),) = draw.choices(list(self._weights), list(self._weights.values()))
        if name == "key":
            return name, (verb, False) if verb == "create" else (verb,)
        if name == "secret":
            return name, (verb, os.urandom(4).hex()) if verb == "set" else (verb,)
        return name, choose_operation(verb, self._pending_keys, draw)

    def _perform(
        self, partition: Any, name: str, operation: tuple[Any, ...], *request: Any
    ) -> tuple[Any, ...]:
        return partition.serve(name, operation, *request)

    def _note(
        self,
        process: int,
        key_id: str,
        operation: tuple[Any, ...],
        invoked_at: int,
        result: tuple[Any, ...] | None,
        attempted: Attempted,
    ) -> None:
        match key_id, operation, result:
            case "vault", ("verify",), ("error", reason):
                self.fail(f"an acknowledged version cannot be read: {reason}")
            case "vault", _, ("ok", problem, *_):
                self.fail(problem)
            case ("certificate", ("create", True, *_), ("ok", key)) | (_, _, ("ok", "pending", key)):
                self._pending_keys.append(key)
        if key_id != "vault":
            super()._note(process, key_id, operation, invoked_at, result, attempted)

    def _faults(self) -> list[Callable[[Any, float], None]]:
        faults = [fault for fault in super()._faults() if fault != self._expire_lease]
        return [*faults, self._crash, self._fill_seal_disk]

    def _fill_seal_disk(self, partition: VaultPartition, seconds: float) -> None:
        self.say(f"partition {partition.index} cannot write its seal for {seconds:.3f} s")
        partition.seal_disk_is_full = True
        self.scheduler.after(seconds, lambda: setattr(partition, "seal_disk_is_full", False))

    def _heal(self) -> None:
        """Read everything from every partition, then restart them all and read it again."""
        self.scheduler.slow_module = ""
        super()._heal()
        self.say("restart all partitions")
        for partition in self.partitions:
            self.scheduler.after(0.0, lambda partition=partition: partition.machine and partition.kill())
        self.scheduler.sleep(0.0001)
        super()._heal()

    def _final_reads(self) -> list[tuple[str, tuple[Any, ...]]]:
        reads = {"key": "sign", "secret": "get", "certificate": "get-operation", "issuer": "get-issuer"}
        used = {name for name, _ in self._weights}
        return [("vault", ("verify",)), *((name, (verb,)) for name, verb in reads.items() if name in used)]

    def _resume(self, _: Partition) -> None:
        """Resume all partitions: a drained one may be the only source of another one's keys."""
        for partition in self.partitions:
            super()._resume(partition)

    def _model(self, name: str) -> Model:
        return SPECIFICATIONS[_MODELS[name]].model

    def _keyring(self) -> PoolKeys:
        """Return the keys of all partitions together.

        Raises:
            Failure: Two partitions have different keys for one epoch.
        """
        keys = PoolKeys(KEYS.pool_id, KEYS.export())
        for partition in self.partitions:
            if partition.replica:
                own = partition.replica.snapshot.keys
                keys = keys.merged(own)
                if own.derive(own.epoch, b"") != keys.derive(own.epoch, b""):
                    raise Failure(f"the partitions have different keys for epoch {own.epoch}")
        return keys
