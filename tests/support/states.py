"""Helpers for tests that set up a pool's records without a store."""

from __future__ import annotations

from collections.abc import Iterable, Sequence
from dataclasses import replace
from typing import Any

from hsm_pool.partition.core.model import Record, RecordName
from hsm_pool.partition.core.state import Changes, State
from hsm_pool.partition.store.clock import system_time_ms
from hsm_pool.partition.store.committer import Committer
from hsm_pool.partition.store.replica import Replica
from hsm_pool.partition.store.sealing import PoolKeys


class NoLog:
    """An audit log that discards its records."""

    sequence = 0
    refuses = False

    def append(self, *records: bytes) -> None:
        pass

    def append_mutations(self, sequence: int, records: Sequence[bytes]) -> None:
        pass


def ignore(*_: object) -> None:
    pass


def new_replica(keys: PoolKeys, index: int, incarnation: int, **arguments: Any) -> Replica:
    """Return a replica whose audit log and callbacks do nothing, unless they are given."""
    defaults = {
        "mutation_log": NoLog(),
        "wall_time_ms": system_time_ms,
        "on_removed": ignore,
        "on_header": ignore,
        "on_loaded": ignore,
    }
    return Replica(keys, index, incarnation, **defaults | arguments)


def _fail(reason: str) -> None:
    raise AssertionError(reason)


def new_committer(store: Any, replica: Replica) -> Committer:
    return Committer(
        store,
        replica,
        update_policy=ignore,
        on_violation=ignore,
        on_faulty_write=_fail,
    )


def publish(replica: Replica, **fields: Any) -> None:
    """Replace fields of a replica's snapshot, bypassing the hash chain."""
    replica._applied.snapshot = replace(replica.snapshot, **fields)


class MutableState:
    """Holds the latest of a series of states, and forwards reads to it."""

    def __init__(self, records: Iterable[tuple[RecordName, Record]] = ()) -> None:
        self.current = State(records)

    def __getattr__(self, name: str) -> Any:
        return getattr(self.current, name)

    def apply(self, changes: Changes) -> None:
        """Advance to the state with these changes."""
        self.current = self.current.apply(changes)


class ReplicaState(MutableState):
    """A :class:`MutableState` whose latest state is a replica's snapshot."""

    def __init__(self, replica: Replica) -> None:
        self._replica = replica

    @property
    def current(self) -> State:  # type: ignore[override]
        return self._replica.snapshot.state

    def apply(self, changes: Changes) -> None:
        """Publish the changes. The head becomes a new object, which invalidates cached reads."""
        publish(self._replica, state=self.current.apply(changes), head=replace(self._replica.snapshot.head))
