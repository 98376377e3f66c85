"""Simulated etcd: totally ordered transactions, and messages that are lost or delayed.

:class:`Store` represents the majority of members; transactions are atomic. :class:`Link` is one partition's
client, with the interface and errors of the product's own client.
"""

from __future__ import annotations

from collections.abc import Iterator, Mapping, Sequence
from dataclasses import dataclass
from typing import Any

from greenlet import getcurrent

from hsm_pool.partition.store import chain
from hsm_pool.partition.store.etcd_client import (
    CALL_SECONDS,
    Committed,
    Compacted,
    Conflict,
    EtcdError,
    KeyValue,
    Revision,
)
from tests.simulation import stand_ins
from tests.simulation.scheduler import Machine, Scheduler, Task


class Store:
    """The etcd cluster as a whole. Leader loss is modeled as silence until a new leader is elected."""

    def __init__(self, scheduler: Scheduler, values: Mapping[str, bytes]) -> None:
        self.scheduler = scheduler
        self.first_values = dict(values)
        self.values = dict(values)
        self.revisions: list[Revision] = []
        """Entry n has revision n + 2, because revision 1 created the pool."""
        self.committed_at: list[float] = []
        self.silent_until = 0.0
        self.compacted = 0
        self.watching: list[Task] = []

    @property
    def revision(self) -> int:
        return len(self.revisions) + 1

    def transact(
        self,
        compare_key: str | None,
        compare_value: bytes | None,
        puts: Mapping[str, bytes],
        deletes: Sequence[str],
        read_key: str | None,
    ) -> Committed | Conflict:
        """Commit a transaction now."""
        if compare_key is not None and self.values.get(compare_key) != compare_value:
            return Conflict()
        changes = [KeyValue(key, value) for key, value in puts.items()]
        changes += [KeyValue(key, None) for key in deletes if key in self.values]
        self.values.update(puts)
        for key in deletes:
            self.values.pop(key, None)
        self.revisions.append(Revision(self.revision + 1, tuple(changes)))
        self.committed_at.append(self.scheduler.now)
        watching, self.watching = self.watching, []
        for task in watching:
            self.scheduler.wake(task)
        return Committed(self.revision, self.values.get(read_key) if read_key else None)

    def compact(self) -> None:
        """Discard the history before the current revision."""
        self.compacted = self.revision

    def read(self, first: str, end: str, revision: int, seconds_ago: float) -> Any:
        """Return a revision and its keys, as a member that lags behind shows them, or an error."""
        if not revision:
            revision = self.revision
            while revision > max(1, self.compacted) and self._committed_after(revision, seconds_ago):
                revision -= 1
        if revision < self.compacted:
            return EtcdError("OUT_OF_RANGE")
        values: dict[str, bytes | None]
        if revision == self.revision:
            values = dict(self.values)
        else:
            values = dict(self.first_values)
            for past in self.revisions[: revision - 1]:
                values.update((change.key, change.value) for change in past.changes)
        found = {key: value for key, value in values.items() if value is not None and key >= first}
        return revision, {key: value for key, value in found.items() if not end or key < end}

    def _committed_after(self, revision: int, seconds_ago: float) -> bool:
        return self.committed_at[revision - 2] > self.scheduler.now - seconds_ago


@dataclass(frozen=True, slots=True)
class NetworkFaults:
    """The probabilities of network faults."""

    lost: float = 0.0
    late: float = 0.0
    broken: float = 0.0
    """The probability that a watch breaks, per delivered revision."""


class Link:
    """One partition's connection to the store; replaces EtcdClient."""

    def __init__(self, store: Store, machine: Machine, network_faults: NetworkFaults) -> None:
        self._store = store
        self._scheduler = store.scheduler
        self._machine = machine
        self.network_faults = network_faults
        self._seen_at = 0.0
        self.cut_until = 0.0
        self.commit_replies_to_lose = 0
        """How many of the next transactions on the chain get no response."""
        self.stuck = False
        """Whether its watch delivers nothing although the store is healthy."""

    def transact(
        self,
        compare_key: str | None,
        compare_value: bytes | None,
        puts: Mapping[str, bytes],
        deletes: Sequence[str] = (),
        read_key: str | None = None,
    ) -> Committed | Conflict:
        """Commit one transaction, once."""
        puts, deletes = dict(puts), tuple(deletes)
        result = self._call(
            lambda: self._store.transact(compare_key, compare_value, puts, deletes, read_key), CALL_SECONDS
        )
        if compare_key == chain.HEAD_KEY and self.commit_replies_to_lose:
            self.commit_replies_to_lose -= 1
            raise EtcdError("the connection broke before the response arrived")
        return result

    def get(self, key: str) -> bytes | None:
        """Read one key."""
        return self._call(lambda: self._store.values.get(key), CALL_SECONDS)

    def load(self, first: str = "", end: str = "", revision: int = 0) -> tuple[int, dict[str, bytes]]:
        """Read a range of keys, sometimes from a lagging member, as some etcd versions allow."""
        draw = self._scheduler.draw
        lag = draw.uniform(0, 0.8) if draw.random() < self.network_faults.late else 0.0
        response = self._call(lambda: self._store.read(first, end, revision, lag), 5 * CALL_SECONDS)
        if isinstance(response, EtcdError):
            raise response
        return response

    def watch(self, start_revision: int, stop: stand_ins.Event) -> Iterator[Revision | None]:
        """Yield every revision in order."""
        store, scheduler, me = self._store, self._scheduler, getcurrent()
        scheduler.sleep(self._latency())
        if start_revision <= store.compacted:
            raise Compacted
        yield None
        position = start_revision
        while not stop.is_set():
            if position <= store.revision and not self.stuck:
                committed_at = store.committed_at[position - 2]
                self._seen_at = max(self._seen_at, committed_at + self._latency(), self.cut_until)
                if self._seen_at > scheduler.now:
                    self._await(me, stop, self._seen_at - scheduler.now)
                    if stop.is_set() or self._seen_at > scheduler.now:
                        continue
                if scheduler.draw.random() < self.network_faults.broken:
                    raise EtcdError("the watch broke")
                yield store.revisions[position - 2]
                position += 1
            else:
                store.watching.append(me)
                self._await(me, stop, None)
                if me in store.watching:
                    store.watching.remove(me)
        raise EtcdError("the watch was cancelled")

    def _await(self, me: Task, stop: stand_ins.Event, seconds: float | None) -> None:
        stop.waiting.append(me)
        self._scheduler.suspend(seconds)
        if me in stop.waiting:
            stop.waiting.remove(me)

    def watch_stalled(self) -> None:
        """Switch to another member."""
        self.stuck = False

    def _latency(self) -> float:
        draw = self._scheduler.draw
        if draw.random() < self.network_faults.late:
            return draw.choice([draw.uniform(0, 0.1), draw.uniform(0, 3.0)])
        return 0.0003 + draw.expovariate(1500)

    def _call(self, execute: Any, seconds: float) -> Any:
        """Send a request and wait for the response. Either may be lost; a late request still executes."""
        scheduler, draw, me = self._scheduler, self._scheduler.draw, getcurrent()
        responses: list[Any] = []
        waited = me.waits + 1

        def arrive() -> None:
            if self._store.silent_until > scheduler.now:
                # During an election, members drop some requests and forward others to the new leader.
                if draw.random() < 0.5:
                    scheduler.after(self._store.silent_until - scheduler.now + self._latency(), arrive)
                return
            response = execute()
            if draw.random() >= self.network_faults.lost and self.cut_until <= scheduler.now:
                scheduler.after(self._latency(), lambda: leave(response))

        def leave(response: Any) -> None:
            if me.waits == waited and me.waiting:
                responses.append(response)
                scheduler.wake(me)

        if draw.random() >= self.network_faults.lost and self.cut_until <= scheduler.now:
            scheduler.after(self._latency(), arrive)
        scheduler.suspend(seconds / self._machine.rate)
        if not responses:
            raise EtcdError("no response in time")
        return responses[0]
