"""Three replicas without threads, whose lease renewals a test commits one by one."""

from __future__ import annotations

import time

import pytest

from hsm_pool import errors
from hsm_pool.common.secret import SecretBytes
from hsm_pool.partition.core.cluster import membership
from hsm_pool.partition.core.commands import DrainPartition
from hsm_pool.partition.core.model import POOL, PoolRecord
from hsm_pool.partition.store import chain, clock
from hsm_pool.partition.store.etcd_client import KeyValue, Revision
from hsm_pool.partition.store.replica import Replica
from hsm_pool.partition.store.sealing import PoolKeys
from mhsm.record.v1 import record_pb2
from tests.support.states import new_replica

POOL_ID = "0" * 32
ALL_PARTITIONS = frozenset({0, 1, 2})


def key_of(index: int) -> str:
    return f"{chain.FRESH_PREFIX}{index}"


class Store:
    """Three partitions that see the same renewals in the same order."""

    def __init__(self) -> None:
        keys = PoolKeys.generate(POOL_ID, 1, SecretBytes(bytes(32)))
        genesis = chain.Head(0, chain.genesis_digest(POOL_ID), b"")
        pool = PoolRecord(header_digest=chain.value_digest(b"header"))
        first = chain.build_transaction(keys, 0, genesis, chain.TableDigest(), {POOL: pool}, [b"audit"])
        self.table = {**first.puts, chain.HEADER_KEY: b"header"}
        self.head = chain.read_head(keys, self.table[chain.HEAD_KEY])
        self.keys = keys
        self.wall_seconds = int(time.time())
        """The real time at the start. It advances with the boot clock, which a test may freeze."""
        self._began = clock.boot_time()
        self.skews = [0.0, 0.0, 0.0]
        """How many seconds each partition's wall clock is ahead."""
        self.revision = 1
        self.counters = [0, 0, 0]
        self.incarnations = [0, 0, 0]
        self.partitions = [self.started(index) for index in range(3)]

    def time_ms(self, ahead: float = 0.0) -> int:
        return int(1000 * (self.wall_seconds + clock.boot_time() - self._began + ahead))

    def started(self, index: int) -> Replica:
        """Return a partition that has loaded the current table."""
        self.incarnations[index] += 1
        replica = new_replica(
            self.keys, index, self.incarnations[index], wall_time_ms=lambda: self.time_ms(self.skews[index])
        )
        replica.load(self.revision, self.table, (self.head.sequence, self.head.digest))
        return replica

    def renewal(self, index: int, clock_seconds: float = 0.0) -> record_pb2.Renewal:
        """Return the renewal that a partition sends now, with its clock ahead by ``clock_seconds``."""
        self.counters[index] += 1
        self.skews[index] = clock_seconds
        return self.partitions[index].renewals.build(self.counters[index])

    def commit(self, renewal: record_pb2.Renewal, *, to: tuple[int, ...] = (0, 1, 2)) -> None:
        """Commit a renewal and deliver it."""
        renewal.mac = b""
        renewal.mac = self.keys.mac(1, b"mhsm/renewal/v1", renewal.SerializeToString(deterministic=True))
        value = renewal.SerializeToString(deterministic=True)
        self.revision += 1
        self.table[key_of(renewal.partition_index)] = value
        for index in to:
            change = KeyValue(key_of(renewal.partition_index), value)
            self.partitions[index].apply(Revision(self.revision, (change,)))
        sender = self.partitions[renewal.partition_index]
        sender.lease.renewal_committed(renewal.counter, self.table[chain.HEAD_KEY])

    def renew_all(self, rounds: int = 2, clocks: tuple[float, float, float] = (0.0, 0.0, 0.0)) -> None:
        for _ in range(rounds):
            for index, clock_seconds in enumerate(clocks):
                self.commit(self.renewal(index, clock_seconds))


def frozen_boot_clock(monkeypatch: pytest.MonkeyPatch) -> list[float]:
    """Return the boot clock of all partitions, which moves only when the test changes it."""
    now = [1000.0]
    for module in ("clock", "idleness", "lease", "peers", "replica", "turn_taking"):
        monkeypatch.setattr(f"hsm_pool.partition.store.{module}.boot_time", lambda: now[0])
    return now


def can_drain(partition: Replica, serving: frozenset[int]) -> bool:
    """Return whether the core lets this partition be drained."""
    try:
        membership.apply(DrainPartition(partition.index, serving), partition.snapshot.state)
    except errors.FloorOfTwo:
        return False
    return True
