"""An in-memory store with the interface that a partition uses of its etcd client."""

from __future__ import annotations

import threading
from collections.abc import Iterator, Mapping, Sequence

from hsm_pool.common.health.member_health import MemberHealth
from hsm_pool.partition.store.etcd_client import (
    Committed,
    Conflict,
    EtcdError,
    KeyValue,
    MemberStatus,
    Revision,
)


class MemoryStore:
    """One reliable member that keeps its whole history. All partitions of a pool share one instance."""

    endpoint_count = 1
    common_order = (0,)

    def __init__(self) -> None:
        self._changed = threading.Condition()
        self._values: dict[str, bytes] = {}
        self._history: list[Revision] = []
        """Entry n has revision n + 1."""
        self._stop_check_seconds = 0.2

    def prepare_to_stop(self) -> None:
        """Make the watches notice their cancellation quickly. They cannot wait for it and for a change."""
        with self._changed:
            self._stop_check_seconds = 0.005
            self._changed.notify_all()

    def transact(
        self,
        compare_key: str | None,
        compare_value: bytes | None,
        puts: Mapping[str, bytes],
        deletes: Sequence[str] = (),
        read_key: str | None = None,
    ) -> Committed | Conflict:
        with self._changed:
            if compare_key is not None and self._values.get(compare_key) != compare_value:
                return Conflict()
            changes = [KeyValue(key, value) for key, value in puts.items()]
            self._values.update(puts)
            changes += [KeyValue(key, None) for key in deletes if self._values.pop(key, None) is not None]
            self._history.append(Revision(len(self._history) + 1, tuple(changes)))
            self._changed.notify_all()
            return Committed(len(self._history), self._values.get(read_key) if read_key else None)

    def get(self, key: str) -> bytes | None:
        with self._changed:
            return self._values.get(key)

    def load(self, first: str = "", end: str = "", revision: int = 0) -> tuple[int, dict[str, bytes]]:
        with self._changed:
            history = self._history[: revision or None]
        values = {change.key: change.value for entry in history for change in entry.changes}
        return len(history), {
            key: value
            for key, value in sorted(values.items())
            if value is not None and key >= first and (not end or key < end)
        }

    def watch(self, start_revision: int, stop: threading.Event) -> Iterator[Revision | None]:
        yield None
        position = start_revision - 1
        while not stop.is_set():
            with self._changed:
                if position >= len(self._history):
                    self._changed.wait(self._stop_check_seconds)
                pending = self._history[position:]
            position += len(pending)
            yield from pending
        raise EtcdError("the watch was cancelled")

    def member_status(self, number: int = 0) -> MemberStatus:
        del number
        with self._changed:
            size = sum(map(len, self._values.values()))
        return MemberStatus(size, size, alarm=False, corrupt=False, version="3.6.0", revision=0)

    nearest_status = member_status

    def member_health(self) -> list[MemberHealth]:
        return [MemberHealth.HEALTHY] * 3

    def compact(self, revision: int) -> None:
        """Keep the history."""

    def watch_stalled(self) -> None:
        """Stay with the only member."""

    def close(self) -> None:
        """Keep the data for the other partitions."""
