"""Records the events of watched vaults, in the same transaction as the changes that they describe.

The latest events are in one record, so a transaction usually writes one more record however many changes it
has. When that record is full, it is copied to a ring of pages, where it replaces the oldest page.
"""

from __future__ import annotations

from collections.abc import Iterator, Mapping
from dataclasses import replace
from typing import Final

from hsm_pool import limits
from hsm_pool.errors import LimitExceeded
from hsm_pool.partition.core.cluster import restore
from hsm_pool.partition.core.commands import (
    AnnounceExpiry,
    Command,
    CreateObjectVersion,
    CreateVault,
    DeleteVault,
    RecoverDeletedVault,
    RotateKey,
    SetWatcher,
    StoreCertificate,
    UpdateVault,
)
from hsm_pool.partition.core.model import (
    LATEST_EVENTS,
    Event,
    EventPage,
    EventType,
    ObjectRecord,
    ObjectVersion,
    VaultRecord,
    WatchRecord,
    event_page_name,
    object_name,
    vault_name,
    version_name,
    watch_name,
)
from hsm_pool.partition.core.objects import rotation, vaults
from hsm_pool.partition.core.objects.ids import ObjectId
from hsm_pool.partition.core.state import Changes, View, pool_record

PAGE_EVENTS: Final = 16
"""Part of the stored format, as is ``EVENTS_MAX``: both determine the page that holds a sequence number."""
_NO_EVENTS: Final = EventPage()


def latest(view: View) -> EventPage:
    """Return the page to which events are added."""
    page = view.get(LATEST_EVENTS)
    return page if isinstance(page, EventPage) else _NO_EVENTS


def watch_of(view: View, vault: str) -> WatchRecord:
    """Return a vault's watchers. The record is empty if none is stored."""
    watch = view.get(watch_name(vault))
    return watch if isinstance(watch, WatchRecord) else WatchRecord(vault)


def oldest(view: View) -> int:
    """Return the sequence number after which no event has been overwritten."""
    return max(0, latest(view).after - limits.EVENTS_MAX)


def following(view: View, after: int) -> Iterator[tuple[int, Event]]:
    """Yield the stored events with a sequence number above ``after``, each with that number."""
    newest = latest(view)
    after = max(after, oldest(view), newest.discarded)
    for start in range(after - after % PAGE_EVENTS, newest.last, PAGE_EVENTS):
        page = newest if start == newest.after else view.get(event_page_name(_slot(start)))
        assert isinstance(page, EventPage)
        yield from (item for item in enumerate(page.events, start + 1) if item[0] > after)


def caused_by(command: Command, changes: Changes, view: View, real_time_ms: int) -> Changes:
    """Return the changes to commit in addition to a command's own ``changes``, which they may replace."""
    match command:
        case CreateObjectVersion() | RotateKey():
            return _new_version(command.object_id, command.time_ms, changes, view)
        case StoreCertificate() if command.versions[0].certificate.issued:
            return _new_version(command.versions[0].object_id, command.time_ms, changes, view)
        case UpdateVault() if watch_of(view, command.name).watchers:
            old, new = vaults.vault(view, command.name), changes[vault_name(command.name)]
            assert isinstance(new, VaultRecord)
            if (old.policies, old.role_based) != (new.policies, new.role_based):
                time_ms = real_time_ms + pool_record(view).clock_offset_ms
                return _append(view, Event(EventType.ACCESS_POLICY_CHANGED, time_ms, command.name))
        case DeleteVault() | RecoverDeletedVault():
            return with_watchers(view, command.name, {})
        case CreateVault():  # a full restore can remove a vault and leave its watchers
            return with_watchers(view, command.vault.name, {})
    return {}


def set_watcher(command: SetWatcher, view: View) -> Changes:
    """Add or remove a watcher. Repeating the command changes nothing.

    Raises:
        VaultNotFound: The vault to watch does not exist.
        LimitExceeded: The vault has too many watchers.
    """
    restore.refuse_while_restoring(view)
    watchers = dict(watch_of(view, command.vault).watchers)
    if command.watching:
        vaults.vault(view, command.vault)
        watchers.setdefault(command.name, latest(view).last)
    else:
        watchers.pop(command.name, None)
    if len(watchers) > limits.VAULT_WATCHERS_MAX:
        message = f"a vault can have at most {limits.VAULT_WATCHERS_MAX} event subscriptions and watchers"
        raise LimitExceeded(message, limit="watchers")
    return with_watchers(view, command.vault, watchers)


def with_watchers(
    view: View, vault: str, watchers: Mapping[str, int], seeded: Mapping[str, int] | None = None
) -> Changes:
    """Return the change that replaces a vault's watchers and, if given, those that a reset restores."""
    old = watch_of(view, vault)
    new = WatchRecord(vault, watchers, old.seeded if seeded is None else seeded)
    return {} if new == old else {watch_name(vault): new if new.watchers or new.seeded else None}


def announce_expiry(command: AnnounceExpiry, view: View) -> Changes:
    """Record an object's next expiry event.

    Raises:
        KeyChanged: No event is due.
    """
    restore.refuse_while_restoring(view)
    record, due = rotation.event_still_due(view, command.object_id, command.time_ms)
    event = _about(due.newest, due.event_type, command.time_ms)._replace(origin=record.event_sequence)
    return {object_name(record.object_id): replace(record, last_event=due.event_type), **_append(view, event)}


def discard_all(view: View) -> Changes:
    """Return the change that hides all events so far. Sequence numbers continue, so readers keep working."""
    page = latest(view)
    return {LATEST_EVENTS: replace(page, discarded=page.last)} if page.last else {}


def _new_version(object_id: ObjectId, time_ms: int, changes: Changes, view: View) -> Changes:
    watch = view.get(watch_name(object_id.vault)) if object_id.vault else None
    if not isinstance(watch, WatchRecord) or not watch.watchers:
        return {}
    record = changes[object_name(object_id)]
    assert isinstance(record, ObjectRecord)
    version = changes[version_name(object_id, record.version_ids[-1])]
    assert isinstance(version, ObjectVersion)
    record = replace(record, event_sequence=latest(view).last + 1, last_event=EventType.NEW_VERSION)
    return {object_name(object_id): record, **_append(view, _about(version, EventType.NEW_VERSION, time_ms))}


def _about(version: ObjectVersion, event_type: EventType, time_ms: int) -> Event:
    subject = str(version.object_id)
    return Event(event_type, time_ms, subject, version.version_id, version.not_before_ms, version.expires_ms)


def _append(view: View, event: Event) -> Changes:
    page = latest(view)
    if len(page.events) < PAGE_EVENTS:
        return {LATEST_EVENTS: EventPage(page.after, (*page.events, event), page.discarded)}
    slot = _slot(page.after)
    return {
        event_page_name(slot): replace(page, slot=slot),
        LATEST_EVENTS: EventPage(page.last, (event,), page.discarded),
    }


def _slot(after: int) -> int:
    return 1 + after % limits.EVENTS_MAX // PAGE_EVENTS
