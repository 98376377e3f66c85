"""Workload that checks that no acknowledged write is lost (guarantee G1, durability).

Only one worker writes to each key, so the last acknowledged write determines the key's exact state.
"""

from __future__ import annotations

import random
import time
import uuid
from collections import Counter, deque
from dataclasses import dataclass, field, replace
from typing import Final, Literal

from hsm_pool.client import calls
from hsm_pool.client.pool import Pool
from hsm_pool.errors import DeletedKeyNotFound, KeyNotFound, KeySoftDeleted, MHSMError
from hsm_pool.tools.chaos.checkers.acknowledged import Expected, as_expected, differences
from hsm_pool.tools.chaos.checkers.audit import Refused
from hsm_pool.tools.chaos.workloads.workload import Workload, WorkloadContext, is_rejection
from hsm_pool.tools.harness.local_pool import PARTITIONS
from mhsm.keys.v1 import keys_pb2

Verb = Literal["create", "update", "delete", "recover", "purge"]

_KEYS_MAX: Final = 40
_CALL_SECONDS: Final = 5.0
_REMEMBERED: Final = 5_000
"""Number of recently created keys whose audit records are checked."""
_REPEATED_FRACTION: Final = 0.1
"""The fraction of acknowledged writes that are sent again.

A fault rarely strikes between a commit and its response, so faults alone cause too few such retries.
"""


@dataclass(frozen=True, slots=True)
class Write:
    """One change to a key, such as a create or a delete. All retries of it use the same request ID."""

    verb: Verb
    key_id: str
    enabled: bool
    mark: str
    request_id: str

    def send(self, pool: Pool) -> bytes:
        """Send this write to the pool. If it creates a key, return the public key; otherwise return b""."""
        name, tags = f"keys/{self.key_id}", {"mark": self.mark}
        attributes = calls.attributes(enabled=self.enabled)
        match self.verb:
            case "create":
                created = pool.create_key(
                    self.key_id,
                    key_type="EC",
                    curve="P-256",
                    key_attributes=attributes,
                    tags=tags,
                    must_not_exist=True,
                    request_id=self.request_id,
                )
                return created.public_key_der
            case "update":
                pool.update_key(name, key_attributes=attributes, tags=tags, request_id=self.request_id)
            case "delete":
                pool.delete_key(name, self.request_id)
            case "recover":
                pool.recover_deleted_key(name, self.request_id)
            case "purge":
                pool.purge_deleted_key(name, self.request_id)
        return b""


@dataclass(slots=True)
class Writer:
    """Tracks the keys that one worker thread writes, and each key's last acknowledged state."""

    number: int
    keys: dict[str, Expected] = field(default_factory=dict)
    unresolved: deque[Write] = field(default_factory=deque)
    created: int = 0

    def next(self, rng: random.Random, prefix: str) -> Write:
        """Choose at random between creating a key and a change that is valid in an existing key's state."""
        verb: Verb = "create"
        open_ids = {write.key_id for write in self.unresolved}
        known = sorted(self.keys.keys() - open_ids)
        if known and (len(self.keys) + len(open_ids) >= _KEYS_MAX or rng.random() < 0.6):
            key_id = rng.choice(known)
            if self.keys[key_id].deleted:
                verb = rng.choice(["recover", "purge"])
            else:
                verb = rng.choice(["update", "update", "delete"])
        else:
            key_id = f"{prefix}-{self.number}-{self.created}"
            self.created += 1
        request_id = str(uuid.UUID(int=rng.getrandbits(128), version=4))
        return Write(verb, key_id, rng.random() < 0.8, request_id[:8], request_id)

    def acknowledged(self, write: Write, public_key_der: bytes) -> None:
        """Update the key's expected state after an acknowledged write."""
        if write.verb == "create":
            self.keys[write.key_id] = Expected(public_key_der, write.enabled, write.mark)
        elif write.verb == "purge":
            del self.keys[write.key_id]
        else:
            key = self.keys[write.key_id]
            if write.verb == "update":
                key = replace(key, enabled=write.enabled, mark=write.mark)
            self.keys[write.key_id] = replace(key, deleted=write.verb == "delete")


class Writes(Workload):
    """Workload that writes keys and checks that no acknowledged write is lost.

    Each write is sent to one partition. If its outcome is unknown, it is retried until the outcome is known.
    Some acknowledged writes are sent again, which must not execute them again.
    """

    name = "writes"
    description = (
        "create, update, delete, recover and purge keys; every partition must have all acknowledged writes"
    )
    workers = 4

    def __init__(self, context: WorkloadContext) -> None:
        super().__init__(context)
        self._prefix = f"chaos-written-{context.seed}"
        self._writers = [Writer(number) for number in range(self.workers)]
        self._clients: list[Pool] = []
        self._outcomes: Counter[str] = Counter()
        self._reads_after_idle = 0
        self._repeated = 0
        self.created: deque[str] = deque(maxlen=_REMEMBERED)
        """Ids of the newest keys whose creation was acknowledged."""
        self.refused: tuple[deque[Refused], ...] = tuple(deque(maxlen=_REMEMBERED) for _ in PARTITIONS)
        """For each partition, the reads that it rejected with KeyNotFound."""

    def prepare(self) -> None:
        self._clients = [self.connect(partition=index, timeout_seconds=_CALL_SECONDS) for index in PARTITIONS]

    def step(self, worker: int, rng: random.Random) -> None:
        """Send a new write, retry an unresolved one, check a key's state, or request a missing key."""
        writer, client, choice = self._writers[worker], rng.choice(self._clients), rng.random()
        if writer.unresolved and choice < 0.2:
            self._retry(writer, client)
            return
        open_ids = {write.key_id for write in writer.unresolved}
        settled = sorted(writer.keys.keys() - open_ids)
        if settled and choice < 0.4:
            self._check_key(writer, rng.choice(settled), client)
            return
        if choice < 0.43:
            self._get_missing_key(rng)
            return
        write = writer.next(rng, self._prefix)
        if self._write(writer, write, client) and rng.random() < _REPEATED_FRACTION:
            self._repeat(writer, write, rng.choice(self._clients))

    def after_idle(self, rng: random.Random) -> None:
        """Check that partitions that were idle (asleep) during a write do not return stale data.

        Write a key through one partition, then read the key from each of the other partitions.
        """
        writer = self._writers[0]
        clients = rng.sample(self._clients, len(self._clients))
        for client in clients:  # a fault may have affected the first
            write = writer.next(rng, self._prefix)
            while write.verb == "purge":  # it leaves no state to compare
                write = writer.next(rng, self._prefix)
            if self._write(writer, write, client):
                for other in clients:
                    if other is not client:
                        self._read_after_idle(writer, write.key_id, other)
                return

    def _read_after_idle(self, writer: Writer, key_id: str, client: Pool) -> None:
        try:
            self._check_key(writer, key_id, client)
        except MHSMError as error:
            if is_rejection(error):
                self.context.findings.add("unexpected refusal", f"{key_id} could not be read: {error!r}")
        else:
            self._reads_after_idle += 1

    def _write(self, writer: Writer, write: Write, client: Pool) -> bool:
        """Send a new write, and return whether it was acknowledged."""
        try:
            public_key = self.context.observations.observe("write", lambda: write.send(client))
        except MHSMError as error:
            if is_rejection(error):
                self.context.findings.add("unexpected refusal", f"{write} is valid but failed: {error!r}")
            elif not error.definite:
                writer.unresolved.append(write)
            return False
        self._acknowledge(writer, write, public_key)
        return True

    def _acknowledge(self, writer: Writer, write: Write, public_key: bytes) -> None:
        writer.acknowledged(write, public_key)
        self._outcomes[write.verb] += 1
        if write.verb == "create":
            self.created.append(write.key_id)

    def _repeat(self, writer: Writer, write: Write, client: Pool) -> None:
        """Send an acknowledged write again with its request ID, as a client that lost the response would.

        A second execution of a create, delete, recover or purge fails, because the key's state has changed.
        """
        try:
            public_key = self.context.observations.observe("write", lambda: write.send(client))
        except MHSMError as error:
            if is_rejection(error):
                self.context.findings.add("unexpected refusal", f"{write} failed when repeated: {error!r}")
            return
        self._repeated += 1
        if write.verb == "create" and public_key != writer.keys[write.key_id].public_key_der:
            self.context.findings.add("wrong answer", f"{write} returned another key when repeated")

    def _retry(self, writer: Writer, client: Pool) -> None:
        write = writer.unresolved.popleft()
        try:
            public_key = self.context.observations.observe("write", lambda: write.send(client))
        except MHSMError as error:
            if is_rejection(error):
                self.context.findings.add("unexpected refusal", f"{write} failed on retry: {error!r}")
            else:
                # The first attempt may still take effect, whatever error the retry got.
                writer.unresolved.append(write)
        else:
            self._acknowledge(writer, write, public_key)

    def _check_key(self, writer: Writer, key_id: str, client: Pool) -> None:
        """Read a key through ``client`` and report a violation if it is not in its expected state.

        The key must have no write with an unknown outcome.
        """
        expected, name = writer.keys[key_id], f"keys/{key_id}"

        def read() -> keys_pb2.Key:
            return client.get_deleted_key(name).key if expected.deleted else client.get_key(name)

        try:
            actual = replace(
                as_expected(self.context.observations.observe("read", read)), deleted=expected.deleted
            )
        except (KeyNotFound, KeySoftDeleted, DeletedKeyNotFound) as error:
            self.context.findings.add("stale operation", f"{key_id} should be {expected}: {error!r}")
            return
        if actual != expected:
            self.context.findings.add(
                "stale operation", f"{key_id} should be {expected}, but was read as {actual}"
            )

    def _get_missing_key(self, rng: random.Random) -> None:
        """Request a key that never existed. The final checks look for the request in the audit log."""
        index, name = rng.choice(PARTITIONS), f"{self._prefix}-never-{rng.getrandbits(64):x}"
        asked_at = time.monotonic()  # the response may be read only after a power cut
        try:
            self.context.observations.observe("read", lambda: self._clients[index].get_key(f"keys/{name}"))
        except KeyNotFound:
            self.refused[index].append(Refused(name, asked_at))
        else:
            self.context.findings.add("wrong answer", f"{name} exists but was never created")

    def expected(self) -> dict[str, Expected]:
        return {key_id: key for writer in self._writers for key_id, key in writer.keys.items()}

    def finish(self) -> None:
        """Check that every partition has all the writes that the pool acknowledged.

        Writes whose outcome is still unknown are retried first, so that each key's expected state is known.
        """
        with self.context.pool.client() as client:
            for writer in self._writers:
                while writer.unresolved:
                    write = writer.unresolved.popleft()
                    public_key = self._resolve(write, client)
                    if public_key is not None:
                        self._acknowledge(writer, write, public_key)
        for text in differences(self.context.pool, self.expected(), self._prefix):
            self.context.findings.add("lost write", text)

    def _resolve(self, write: Write, client: Pool) -> bytes | None:
        return self.retry_until_resolved(lambda _: write.send(client))  # a write has its own request ID

    def report(self) -> dict[str, object]:
        """Count the acknowledged and repeated writes, the keys compared, and the reads after idle periods."""
        return {
            "acknowledged": dict(self._outcomes),
            "repeated": self._repeated,
            "keys_compared": len(self.expected()),
            "reads_after_idle": self._reads_after_idle,
        }
