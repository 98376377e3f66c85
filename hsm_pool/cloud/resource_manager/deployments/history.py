"""Tracks running deployments in memory, and stores each deployment when it starts and when it ends.

A deployment that is stored as running, but is not in memory, was interrupted. It reads as failed.
"""

from __future__ import annotations

import threading
import time
import uuid
from collections.abc import Iterator
from contextlib import contextmanager
from dataclasses import dataclass, field
from typing import Final

from hsm_pool import limits
from hsm_pool.cloud.documents import Document, DocumentStore
from hsm_pool.cloud.messages import ApiError
from hsm_pool.common import timestamps
from hsm_pool.common.azure.resource_ids import ResourceId

TYPE: Final = "Microsoft.Resources/deployments"
_INTERRUPTED: Final = {
    "code": "DeploymentInterrupted",
    "message": "Resource Manager stopped before the deployment finished. Run the deployment again.",
}


class Stopped(ApiError):
    """A deployment was canceled, or ran out of time."""

    def __init__(self, reason: str) -> None:
        super().__init__(409, "DeploymentCanceled", f"The deployment was stopped because {reason}.")


class Run:
    """The state that a deployment shares with its nested deployments. Thread-safe."""

    def __init__(self, documents: DocumentStore) -> None:
        self.correlation_id = str(uuid.uuid4())
        self.scopes: set[str] = set()
        """The keys of the resource groups and the subscription that it has written to."""
        self.finished = threading.Event()
        self._documents, self._reset_id = documents, documents.reset_id()
        self._deadline = time.monotonic() + limits.DEPLOYMENT_SECONDS_MAX
        self._stopped, self._reason = threading.Event(), ""

    def stop(self, reason: str) -> None:
        """Let the requests in progress finish, and start no others."""
        self._reason = self._reason or reason
        self._stopped.set()

    def was_reset(self) -> bool:
        """Return whether the documents were reset after it started."""
        return self._documents.reset_id() != self._reset_id

    @contextmanager
    def request(self) -> Iterator[None]:
        """Enclose a request. It does not start after a stop, and stores no document after a reset."""
        self.check()
        with self._documents.until_reset(self._reset_id):
            yield

    def check(self, delay_seconds: float = 0) -> None:
        """Wait, and raise ``Stopped`` as soon as the deployment must not continue."""
        if self.was_reset():
            self.stop("the pool was reset")
        if time.monotonic() > self._deadline:
            self.stop(f"it took more than {limits.DEPLOYMENT_SECONDS_MAX} seconds")
        if self._stopped.wait(delay_seconds):
            raise Stopped(self._reason)


@dataclass(eq=False, slots=True)
class Record:
    """A running deployment. One thread changes it, by replacing whole entries, while others read it."""

    id: ResourceId
    run: Run
    fields: Document
    """``location`` and ``tags``."""
    properties: Document
    result: Document = field(default_factory=dict)
    """The final properties. They are shown only once they are stored."""
    operations: dict[str, Document] = field(default_factory=dict)
    started: float = field(default_factory=time.monotonic)

    def document(self) -> Document:
        """Return the deployment as the API shows it."""
        progress = {"provisioningState": "Running", "correlationId": self.run.correlation_id}
        properties = progress | timing(self.started) | self.properties
        return {
            "id": str(self.id),
            "name": self.id.name,
            "type": TYPE,
            **self.fields,
            "properties": properties,
        }

    def entry(self) -> Document:
        """Return the stored form. It has no top-level location, so lists of resources omit it."""
        return {"deployment": self.document(), "operations": list(self.operations.copy().values())}


def timing(started: float) -> Document:
    """Return the current ``timestamp``, and the ``duration`` since a monotonic time."""
    now = timestamps.now("microseconds")
    return {"timestamp": now, "duration": f"PT{time.monotonic() - started:.3f}S"}


class History:
    """All deployments. Thread-safe."""

    def __init__(self, documents: DocumentStore) -> None:
        self._documents = documents
        self._running: dict[str, Record] = {}
        """Guarded by the store's transactions, so that it always agrees with the stored entries."""
        documents.make_room = self._delete_oldest

    def begin(self, record: Record) -> None:
        """Store a deployment that starts.

        Raises:
            ApiError: A deployment with its id is running, or its run was stopped.
        """
        with self._documents.transaction():
            record.run.scopes.add(record.id.parent.key)
            record.run.check()
            self.require_idle(record.id)
            self._documents.put(record.id.key, TYPE, record.entry())
            self._running[record.id.key] = record

    def end(self, record: Record) -> None:
        """Store a deployment's result, unless a reset or the deletion of its group has removed it."""
        with self._documents.transaction():
            is_current = self.running(record.id) is record
            record.properties |= record.result
            if self._running.get(record.id.key) is record:
                del self._running[record.id.key]
            if is_current and self._documents.get(record.id.key):
                self._documents.put(record.id.key, TYPE, record.entry())

    def running(self, target: ResourceId) -> Record | None:
        record = self._running.get(target.key)
        return record if record and not record.run.was_reset() else None

    def require_idle(self, target: ResourceId) -> None:
        """Raise ApiError if a deployment is running."""
        if self.running(target):
            message = f"The deployment '{target.name}' is running. Wait for it, or cancel it."
            raise ApiError(409, "DeploymentActive", message)

    def entry(self, target: ResourceId) -> Document | None:
        """Return a ``deployment`` with its ``operations``, or None."""
        with self._documents.transaction():
            stored = self._documents.get(target.key)
            return stored and self._current(stored)

    def deployments(self, scope: ResourceId) -> list[Document]:
        with self._documents.transaction():
            stored = self._documents.below(scope.child(TYPE).key, TYPE)
            return [self._current(document)["deployment"] for document in stored]

    def delete(self, target: ResourceId) -> None:
        """Delete a deployment that is not running."""
        with self._documents.transaction():
            self.require_idle(target)
            self._documents.delete(target.key)

    def prune(self, scope_key: str) -> None:
        """Delete the oldest deployments of a scope that has too many, as Azure does."""
        with self._documents.transaction():
            keys = self._documents.keys_by_age(f"{scope_key}/providers/{TYPE.lower()}", TYPE)
            for key in keys[: -limits.DEPLOYMENT_HISTORY_MAX]:
                if key not in self._running:
                    self._documents.delete(key)

    def stop_in(self, group: ResourceId) -> None:
        """Stop the deployments that use a resource group, and wait for their requests in progress.

        Raises:
            ApiError: One of them does not finish in time.
        """
        with self._documents.transaction():
            runs = {record.run for record in self._running.values() if group.key in record.run.scopes}
        for run in runs:
            run.stop(f"the resource group '{group.name}' was deleted")
        deadline = time.monotonic() + limits.RESOURCE_MANAGER_SECONDS / 2
        if not all(run.finished.wait(deadline - time.monotonic()) for run in runs):
            message = "A deployment in the resource group is still stopping. Try again."
            raise ApiError(409, "DeploymentActive", message, {"Retry-After": "1"})

    def _delete_oldest(self) -> bool:
        """Delete the oldest finished deployment of any scope. Return whether there was one."""
        for key in self._documents.keys_by_age("", TYPE):
            if key not in self._running:
                self._documents.delete(key)
                return True
        return False

    def _current(self, stored: Document) -> Document:
        if record := self.running(ResourceId.parse(stored["deployment"]["id"])):
            return record.entry()
        properties = stored["deployment"]["properties"]
        if properties["provisioningState"] == "Running":
            properties |= {"provisioningState": "Failed", "error": _INTERRUPTED}
        return stored
