"""Checks the rest of the pool from this partition. Checks run only on demand, so an idle pool runs none."""

from __future__ import annotations

import threading
from collections.abc import Callable
from typing import Final, Generic, TypeVar

from hsm_pool.common.member_health import MemberHealth
from hsm_pool.common.settings import PartitionSettings
from hsm_pool.partition.deadline import boot_time
from hsm_pool.partition.store.etcd_client import EtcdClient

T = TypeVar("T")
_MEMBERS_CACHE_SECONDS: Final = 0.5


class _Cached(Generic[T]):
    """Limits how often a check runs, because its callers need no role. Concurrent callers share one run."""

    def __init__(self, check: Callable[[], T], seconds: float) -> None:
        self._check = check
        self._seconds = seconds
        self._lock = threading.Lock()
        self._result: T | None = None
        self._expires_at = 0.0

    def get(self) -> T:
        with self._lock:
            if self._result is None or boot_time() >= self._expires_at:
                self._result = self._check()
                self._expires_at = boot_time() + self._seconds
            return self._result


class HealthChecks:
    """Thread-safe. The checks need no keys, and do not wake a sleeping pool."""

    def __init__(self, settings: PartitionSettings, store: EtcdClient) -> None:
        self._settings = settings
        self._store = store
        self._members = _Cached(self._check_members, _MEMBERS_CACHE_SECONDS)

    def store_members(self) -> tuple[MemberHealth, ...]:
        """Return the health of each node's etcd member, or of each endpoint of an external cluster.

        This takes about a second if a member is unhealthy.
        """
        return self._members.get()

    def _check_members(self) -> tuple[MemberHealth, ...]:
        health = self._store.member_health()
        if self._settings.store.member_peer_urls:  # the first endpoint is this node's own member
            health.insert(self._settings.index, health.pop(0))
        return tuple(health)
