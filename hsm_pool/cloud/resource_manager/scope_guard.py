"""Keeps the deletion of a resource or group from overlapping with a write at or below it.

A request can change three stores, which share no transaction. Without this guard, a write that has found its
group could be stored after the group's deletion has passed that store.
"""

from __future__ import annotations

import threading
import time
from collections.abc import Iterator
from contextlib import contextmanager
from typing import Final

from hsm_pool import limits
from hsm_pool.cloud.messages import ApiError
from hsm_pool.common.azure.resource_ids import GROUP_TYPE, ResourceId, contains

_WAIT_SHARE: Final = 1 / 3
"""The fraction of a request's time limit that it may spend waiting here."""


class ScopeGuard:
    """Writes can overlap with each other, and so can deletions. Thread-safe.

    A request that a handler dispatches runs under the guard of the handler's own request.
    """

    def __init__(self) -> None:
        self._changed = threading.Condition()
        self._writes: dict[int, ResourceId] = {}
        self._deletions: dict[int, ResourceId] = {}
        """Both map a thread to the target of its request."""

    @contextmanager
    def hold(self, target: ResourceId, *, deleting: bool) -> Iterator[None]:
        """Enclose a write or a deletion. A deletion that is waiting already holds back new writes.

        Raises:
            ApiError: The write's group is being deleted, or a conflicting request does not finish in time.
        """
        thread = threading.get_ident()
        if thread in self._writes or thread in self._deletions:
            yield
            return
        deadline = time.monotonic() + limits.RESOURCE_MANAGER_SECONDS * _WAIT_SHARE
        try:
            with self._changed:
                if deleting:
                    self._deletions[thread] = target
                    while any(contains(target.key, written.key) for written in self._writes.values()):
                        self._wait(target, deadline)
                else:
                    while self._is_being_deleted(target):
                        self._wait(target, deadline)
                    self._writes[thread] = target
            yield
        finally:
            with self._changed:
                (self._deletions if deleting else self._writes).pop(thread, None)
                self._changed.notify_all()

    def _is_being_deleted(self, target: ResourceId) -> bool:
        scopes = [scope for scope in self._deletions.values() if contains(scope.key, target.key)]
        # A group's deletion waits for its deployments, so their writes must not wait for the deletion.
        if any(scope.type == GROUP_TYPE for scope in scopes):
            message = f"The resource group '{target.group}' is being deleted."
            raise ApiError(409, "ResourceGroupBeingDeleted", message)
        return bool(scopes)

    def _wait(self, target: ResourceId, deadline: float) -> None:
        if not self._changed.wait(deadline - time.monotonic()):
            message = f"Another request that affects '{target}' is still in progress. Try again."
            raise ApiError(409, "AnotherOperationInProgress", message, {"Retry-After": "1"})
