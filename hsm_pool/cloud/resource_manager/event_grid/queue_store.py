"""Holds the event queues and the position in the feed, and saves them together shortly after they change."""

from __future__ import annotations

import threading
from pathlib import Path
from typing import Final

import structlog

from hsm_pool.cloud.documents import DocumentStore
from hsm_pool.cloud.messages import ApiError
from hsm_pool.cloud.resource_manager.event_grid.queues import EventQueue
from hsm_pool.common.process.threads import try_start

_SAVE_SECONDS: Final = 1.0
_POSITION: Final = "/position"
_QUEUES: Final = "/queues"

_log = structlog.get_logger()


class QueueStore:
    """The state of delivery that survives a restart.

    Callers hold ``lock`` to use the attributes and methods, except for :meth:`exists` and :meth:`close`.

    Attributes:
        after: The position in the feed.
        reset_id: The reset that the queues belong to.
        queues: By the instance id of the subscription, which a new one with the same name does not share.
    """

    def __init__(self, file: Path, encryption_key: bytes, lock: threading.Condition) -> None:
        self.after = 0
        self.reset_id = ""
        self.queues: dict[str, EventQueue] = {}
        self._file = file
        self._database = DocumentStore(file, encryption_key)
        self._lock = lock
        self._saving = threading.Lock()
        """Keeps saves in order. It is taken before ``lock``."""
        self._is_loaded = self._is_closed = False
        self._unsaved: set[str] = set()
        self._timer: threading.Timer | None = None

    def exists(self) -> bool:
        return self._file.exists()

    def load(self) -> None:
        """Read or create the file, unless it is already loaded."""
        if not self._is_loaded:
            position = self._database.get(_POSITION) or {"after": 0, "reset_id": ""}
            self.after, self.reset_id = position["after"], position["reset_id"]
            stored = self._database.below(_QUEUES)
            self.queues = {queue["instance"]: EventQueue.from_document(queue) for queue in stored}
            self._is_loaded = True

    def save_soon(self, *instances: str) -> None:
        """Schedule a save of the position, and of these changed or removed queues."""
        self._unsaved.update(instances)
        if self._timer is None and not self._is_closed:
            self._timer = threading.Timer(_SAVE_SECONDS, self._save)
            self._timer.daemon = True
        if self._timer and self._timer.ident is None:
            try_start(self._timer)  # if this fails, the next change tries again

    def close(self) -> None:
        """Run the scheduled save now, and ignore later changes."""
        with self._lock:
            self._is_closed = True
        self._save()
        self._database.close()

    def _save(self) -> None:
        with self._saving:
            with self._lock:
                if self._timer is None:
                    return
                self._timer.cancel()
                self._timer = None
                changed, self._unsaved = self._unsaved, set()
                position = {"after": self.after, "reset_id": self.reset_id}
                queues = {key: self.queues[key].to_document() for key in changed & self.queues.keys()}
            try:
                with self._database.transaction():
                    self._database.put(_POSITION, "position", position)
                    for instance in changed - queues.keys():
                        self._database.delete(f"{_QUEUES}/{instance}")
                    for instance, queue in queues.items():
                        self._database.put(f"{_QUEUES}/{instance}", "queue", {"instance": instance, **queue})
            except ApiError as error:  # such as a full disk; the next change tries again
                _log.warning("the event queues were not saved", reason=str(error))
                with self._lock:
                    self._unsaved |= changed
