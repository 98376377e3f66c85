"""Delivers the pool's events to the webhooks of the subscriptions, at least once.

One thread reads the pool's feed into a queue for each subscription. Each queue that has events gets a thread
of its own, so a slow webhook delays nothing else. No thread runs while there are no subscriptions.

The position in the feed and the queues are saved together, shortly after they change. The pool retains its
events, so after a crash the unsaved ones are read and delivered again, with the same ids.
"""

from __future__ import annotations

import threading
import time
from collections.abc import Callable
from contextlib import closing
from pathlib import Path
from typing import Final
from urllib.parse import urlencode

import structlog

from hsm_pool import limits
from hsm_pool.cloud import internal_errors
from hsm_pool.cloud.documents import Document, DocumentStore
from hsm_pool.cloud.messages import ApiError, Request
from hsm_pool.cloud.resource_manager.event_grid import protocol
from hsm_pool.cloud.resource_manager.event_grid.queue_store import QueueStore
from hsm_pool.cloud.resource_manager.event_grid.queues import EventQueue, Pending
from hsm_pool.cloud.resource_manager.event_grid.subscriptions import ALIAS, SOURCE, admits
from hsm_pool.cloud.resource_manager.event_grid.webhooks import WebhookError, Webhooks
from hsm_pool.cloud.resource_manager.first_pool import Connections, FirstPool
from hsm_pool.common import logs
from hsm_pool.common.azure import event_feed
from hsm_pool.common.azure.resource_ids import ResourceId
from hsm_pool.common.process.threads import try_start

FILE: Final = "deliveries.db"
"""The queues, in the cloud process's directory. They are apart from the resources, so that saving them delays
no request and a baseline does not contain them.
"""
_WAIT_SECONDS: Final = min(20, limits.EVENT_WAIT_SECONDS_MAX)
TIMEOUT_SECONDS: Final = _WAIT_SECONDS + 5.0
_BATCH_SECONDS: Final = 0.3
"""The pause after reading events, so that a busy vault does not cause one read for each change."""
_RETRY_SECONDS: Final = 1.0
_RESET_CHECK_SECONDS: Final = 0.2
_EVENT_FIELDS: Final = ("id", "subject", "eventType", "eventTime", "data")

_log = structlog.get_logger()


class Deliveries:
    """Runs the delivery of all subscriptions. Thread-safe.

    The queues are saved in ``file``, which is created with the first subscription. ``pool`` is the first
    pool, and ``token`` returns an access token that may read its feed. ``catch_up`` applies the pool's latest
    reset to ``documents``; it returns False if the pool is unreachable.
    """

    def __init__(
        self,
        documents: DocumentStore,
        file: Path,
        encryption_key: bytes,
        *,
        pool: FirstPool,
        token: Callable[[], str],
        catch_up: Callable[[], bool],
        webhooks: Webhooks,
    ) -> None:
        self.webhooks = webhooks
        self._documents = documents
        self._pool = pool
        self._token = token
        self._catch_up = catch_up
        self._closed = threading.Event()
        self._changed = threading.Condition()
        """Guards the fields below. A request takes it inside a transaction of ``documents``, so its holder
        must not use that store.
        """
        self._store = QueueStore(file, encryption_key, self._changed)
        self._is_reading = self._has_new_subscription = False
        self._sending: dict[str, EventQueue] = {}
        """The queues that have a thread."""
        self._clock = ""
        self._clock_offset_ms = 0.0
        """The pool's time minus the monotonic time."""
        self._caught_up_at = 0.0

    def resume(self) -> None:
        """Continue the deliveries of an earlier process, if there ever was a subscription."""
        if self._store.exists():
            self.start()

    def load(self) -> None:
        """Read or create the file. Call this before storing a subscription, so that a restart finds it."""
        with self._changed:
            self._store.load()

    def start(self) -> None:
        """Read the feed until there are no subscriptions. Call this after storing one."""
        with self._changed:
            self._has_new_subscription = True
            if not self._is_reading:
                threading.Thread(target=self._read_feed, name="event-reader", daemon=True).start()
                self._is_reading = True

    def status(self, subscription: Document) -> Document:
        self.load()
        reset_id = self._documents.reset_id()
        with self._changed:
            found = (
                self._store.queues.get(subscription[SOURCE]["instance"])
                if reset_id == self._store.reset_id
                else None
            )
            queue = found or EventQueue()
            counts = {"pending": len(queue.pending), "delivered": queue.delivered}
            return {**counts, "dropped": dict(queue.dropped), "recent": queue.recent}

    def close(self) -> None:
        """Save the queues and start no further request. Those in progress are repeated after a restart."""
        self._closed.set()
        with self._changed:
            self._changed.notify_all()
        self._store.close()

    def _now_ms(self) -> int:
        return round(1_000 * time.monotonic() + self._clock_offset_ms)

    def _read_feed(self) -> None:
        problem = ""
        with closing(Connections()) as connections, connections.reused():
            while not self._closed.is_set():
                try:
                    if not self._is_needed():
                        return
                    pause, problem = self._read_batch(), ""
                except Exception as error:  # noqa: BLE001 - delivery must outlive it
                    reason = str(error) if isinstance(error, ApiError) else type(error).__name__
                    if reason != problem:
                        _log.warning("events cannot be read", reason=reason, **logs.error_fields(error))
                    pause, problem = _RETRY_SECONDS, reason
                self._closed.wait(pause)

    def _is_needed(self) -> bool:
        """Return whether there is a subscription, or a reset would restore one. If not, stop reading."""
        self.load()
        with self._changed:
            self._has_new_subscription = False
        if self._documents.has_alias(ALIAS):
            return True
        with self._changed:
            self._remove_queues(set(self._store.queues))
            self._clock = ""  # the next read returns the pool's time without waiting
            self._is_reading = self._has_new_subscription
            return self._is_reading

    def _read_batch(self) -> float:
        """Wait for events and queue them. Return how many seconds to pause."""
        reset_id = self._documents.reset_id()
        starts = [subscription[SOURCE]["after"] for subscription in self._documents.find(ALIAS)]
        after = max(self._store.after, min(starts, default=0))
        query = {"after": after} | ({"wait": _WAIT_SECONDS, "clock": self._clock} if self._clock else {})
        headers = {"authorization": f"Bearer {self._token()}"}
        batch = self._pool.forward(Request("GET", f"{event_feed.PATH}?{urlencode(query)}", headers)).result()
        offset_ms = batch["now_ms"] - 1_000 * time.monotonic()
        # Asking for the latest reset wakes the pool, so a poll that ends without news does not.
        if self._closed.is_set() or (batch["events"] and not self._follow_resets()):
            return _RETRY_SECONDS
        with self._documents.transaction():
            if self._documents.reset_id() != reset_id:
                return 0  # the events may be older than the reset; the pool will not return those again
            subscriptions = {entry[SOURCE]["instance"]: entry for entry in self._documents.find(ALIAS)}
        with self._changed:
            self._clock, self._clock_offset_ms = batch["clock"], offset_ms
            retained = subscriptions.keys() if reset_id == self._store.reset_id else set()
            self._remove_queues(self._store.queues.keys() - retained)
            if (batch["next"], reset_id) != (self._store.after, self._store.reset_id):
                self._store.after, self._store.reset_id = batch["next"], reset_id
                self._store.save_soon()
            for subscription in subscriptions.values():
                self._enqueue(subscription, batch, after)
            self._changed.notify_all()
        return _BATCH_SECONDS if batch["events"] and batch["next"] >= batch["last"] else 0

    def _enqueue(self, subscription: Document, batch: Document, after: int) -> None:
        source, properties = subscription[SOURCE], subscription["properties"]
        instance = source["instance"]
        queue = self._store.queues.setdefault(instance, EventQueue())
        if (lost := after + batch["lost"] - max(after, source["after"])) > 0:
            queue.count_dropped("overwritten", lost)
            self._store.save_soon(instance)
        envelope = {"topic": source["id"], "dataVersion": "1", "metadataVersion": "1"}
        for entry in batch["events"]:
            if entry["vault"] != source["vault"] or entry["origin"] <= source["after"]:
                continue
            event = {name: entry[name] for name in _EVENT_FIELDS} | envelope
            if admits(properties["filter"], protocol.filter_fields(subscription, event)):
                queue.add(event, batch["now_ms"])
                self._store.save_soon(instance)
        if queue.pending and self._sending.get(instance) is not queue:
            arguments = (ResourceId.parse(subscription["id"]).key, instance, queue)
            thread = threading.Thread(target=self._send_queue, args=arguments, name="webhook", daemon=True)
            if try_start(thread):  # otherwise the next batch tries again
                self._sending[instance] = queue

    def _remove_queues(self, instances: set[str]) -> None:
        for instance in instances:
            self._store.queues.pop(instance).pending.clear()
            self._store.save_soon(instance)
            self._changed.notify_all()

    def _follow_resets(self) -> bool:
        began = time.monotonic()
        if is_current := self._catch_up():
            self._caught_up_at = began
        return is_current

    def _send_queue(self, key: str, instance: str, queue: EventQueue) -> None:
        while first := self._await_due(instance, queue):
            try:
                is_checked = time.monotonic() - self._caught_up_at < _RESET_CHECK_SECONDS
                if (is_checked and not first.attempts) or self._follow_resets():
                    self._send_due(key, instance, queue)
                    continue
            except Exception as error:  # noqa: BLE001 - its text might quote the webhook's URL
                internal_errors.report(error, "event delivery")
            self._closed.wait(_RETRY_SECONDS)

    def _await_due(self, instance: str, queue: EventQueue) -> Pending | None:
        """Return the first event that is due, or None when the queue no longer needs its thread."""
        with self._changed:
            while queue.pending and not self._closed.is_set():
                now_ms = self._now_ms()
                if due := queue.due(now_ms, 1):
                    return due[0]
                self._changed.wait((min(entry.due_ms for entry in queue.pending) - now_ms) / 1_000)
            if self._sending.get(instance) is queue:
                del self._sending[instance]
        return None

    def _send_due(self, key: str, instance: str, queue: EventQueue) -> None:
        subscription, reset_id = self._documents.get(key) or {}, self._documents.reset_id()
        with self._changed:
            if subscription.get(SOURCE, {}).get("instance") != instance or reset_id != self._store.reset_id:
                queue.pending.clear()
                return
            began_ms = self._now_ms()
            due = queue.due(began_ms, protocol.batch_size(subscription))
        if not due:
            return
        events = [entry.event for entry in due]
        status, problem = 0, ""
        try:
            status = protocol.deliver(self.webhooks, subscription, events, due[0].attempts)
        except WebhookError as error:
            problem = str(error)
        with self._changed:
            for entry in due:
                queue.finish(entry, began_ms, status, problem, subscription["properties"]["retryPolicy"])
            self._store.save_soon(instance)
