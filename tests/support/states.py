"""Helpers for tests that set up a pool's records without a store."""

from __future__ import annotations

from collections.abc import Iterable
from dataclasses import replace
from typing import Any

from hsm_pool.partition.core.model import Record, RecordName
from hsm_pool.partition.core.state import Changes, State
from hsm_pool.partition.store.replica import Replica


def publish(replica: Replica, **fields: Any) -> None:
    """Replace fields of a replica's snapshot, bypassing the hash chain."""
    replica._snapshot = replace(replica.snapshot, **fields)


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
