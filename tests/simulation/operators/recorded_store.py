"""A store that remembers each transaction, so that checks can read it without trusting a partition."""

from __future__ import annotations

from typing import Any

from hsm_pool.partition.core.state import State
from hsm_pool.partition.store import chain, loading
from hsm_pool.partition.store.etcd_client import Committed
from hsm_pool.partition.store.sealing import PoolKeys
from mhsm.record.v1.record_pb2 import Head, PoolHeader
from tests.simulation.scheduler import Scheduler
from tests.simulation.store import Store


class RecordedStore(Store):
    def __init__(self, scheduler: Scheduler) -> None:
        super().__init__(scheduler, {})
        self.headers: list[PoolHeader] = []
        self._tables: list[dict[str, bytes]] = []
        self._states = {0: State()}
        self._keys: PoolKeys | None = None

    @property
    def sequence(self) -> int:
        return len(self._tables)

    def transact(self, compare_key: Any, compare_value: Any, puts: Any, *rest: Any) -> Any:
        result = super().transact(compare_key, compare_value, puts, *rest)
        if isinstance(result, Committed) and chain.HEAD_KEY in puts:
            self._tables.append(dict(self.values))
            if chain.HEADER_KEY in puts:
                self.headers.append(PoolHeader.FromString(puts[chain.HEADER_KEY]))
        return result

    def table(self, sequence: int) -> dict[str, bytes]:
        return self._tables[sequence - 1]

    def learn_keys(self, keys: PoolKeys | None) -> None:
        if keys and (self._keys is None or max(keys._keks) > max(self._keys._keks)):
            self._keys = keys

    def state(self, sequence: int | None = None) -> State:
        """Return the records after a transaction, by default the latest; none before a partition served."""
        if self._keys is None:
            return State()
        if sequence is None:
            sequence = self.sequence
        if sequence not in self._states:
            values = self.table(sequence)
            keys = self._keys.at_epoch(Head.FromString(values[chain.HEAD_KEY]).epoch)
            self._states[sequence] = loading.read_table(keys, values, None).state
        return self._states[sequence]
