"""Records a region's writes until the other region has them, in the transaction that makes them.

The journal has one record for each changed item, with the latest write of each field. It is the backlog of
the link, and also holds what a merge needs. A write is *settled*, and is dropped, when the other region has
applied it and none of that region's concurrent writes can still arrive. That is also when a tombstone ends.

During a lag, the journal also retains overwritten writes, so that each takes effect after its own lag.
"""

from __future__ import annotations

import itertools
from dataclasses import replace
from typing import Any, Final

from hsm_pool import limits
from hsm_pool.errors import PartitionStarting, RegionState
from hsm_pool.partition.core.commands import (
    Command,
    CommitRestore,
    EndReplication,
    RecoverDeletedObject,
    SetRegionLag,
    StartReplication,
    UpdateObjectVersion,
    VersionReply,
)
from hsm_pool.partition.core.model import (
    REFILL,
    REGION,
    JournalRecord,
    PeerPhase,
    Record,
    RecordName,
    RegionRecord,
    Write,
    journal_name,
    name_of,
)
from hsm_pool.partition.core.objects.rotation import DAY_MS
from hsm_pool.partition.core.regions import history, items
from hsm_pool.partition.core.regions.merge import merge, outvoted
from hsm_pool.partition.core.state import Changes, Overlay, View, pool_record

_REPLACED_BYTES_MAX: Final = 128 * 1024
"""Of one item's overwritten writes. Beyond it, a write is sent when the one that it overwrites is due."""


def region_of(view: View) -> RegionRecord | None:
    """Return None if the pool does not replicate."""
    record = view.get(REGION)
    return record if isinstance(record, RegionRecord) else None


def runs_scheduled_work(view: View) -> bool:
    """Rotations and purges must happen once, so an extension leaves them to the primary."""
    region = region_of(view)
    return region is None or (region.is_primary and not view.get(REFILL))


def new_era(region: RegionRecord) -> RegionRecord:
    """Return the record after which the other region discards its state and is refilled from this one."""
    return RegionRecord(
        region.is_primary, region.link_id, region.era + 1, lag_ms=region.lag_ms, started_ms=region.started_ms
    )


def apply(command: StartReplication | EndReplication | SetRegionLag, view: View) -> Changes:
    region = region_of(view)
    match command:
        case StartReplication():
            return _start(command, view, region)
        case _ if region is None:
            raise RegionState("the regions have not been connected yet")
        case SetRegionLag():
            return {REGION: replace(region, lag_ms=command.lag_ms)}
        case EndReplication():
            if region.peer_phase is not PeerPhase.UNKNOWN:
                return {REGION: new_era(region)}
            return removals(view, region) or {REGION: None}


def _start(command: StartReplication, view: View, region: RegionRecord | None) -> Changes:
    if view.get(REFILL):
        raise PartitionStarting("this region is not filled yet, so it cannot fill the other one")
    # The link could hold back an empty region's request until that region has joined and accepted writes.
    if _progress(region) != _progress(command.expected):
        raise RegionState("the replication has changed since the handover was offered")
    if region is None:
        return {REGION: RegionRecord(command.is_primary, command.link_id, era=1, started_ms=command.time_ms)}
    if region.peer_phase is PeerPhase.UNKNOWN:
        return {}  # an earlier handover may still complete, so it must stay valid
    return {REGION: replace(new_era(region), link_id=command.link_id)}


def _progress(region: RegionRecord | None) -> tuple[int, str | None] | None:
    if region is None:
        return None
    return (region.era, region.other_cursor)


def load(view: View, region: RegionRecord, item: str) -> JournalRecord:
    """Return an item's journal: both regions' writes to the fields in which this region's is not settled."""
    record = view.get(journal_name(item))
    if not isinstance(record, JournalRecord) or record.era != region.era:
        return JournalRecord(item, region.era, ())
    replaced = tuple(write for write in record.replaced if write.number > region.acknowledged)
    return JournalRecord(item, region.era, _without_settled(region, record.writes), replaced)


def _without_settled(region: RegionRecord, writes: tuple[Write, ...]) -> tuple[Write, ...]:
    fields = {write.field for write in writes if region.owns(write) and write.number > region.settled}
    return tuple(write for write in writes if write.field in fields)


def store(view: View, region: RegionRecord, journal: JournalRecord) -> Changes:
    """Return the change, if any, that stores an item's journal without its settled writes."""
    record = None
    if kept := _without_settled(region, journal.writes):
        record = replace(journal, writes=kept)
    if record == view.get(name_of(journal)):
        return {}
    return {name_of(journal): record}


def removals(view: View, region: RegionRecord) -> Changes:
    """Return the next batch of changes that delete settled journal records."""
    settled = (record for record in view.journal() if _is_settled(region, record))
    return dict.fromkeys(map(name_of, itertools.islice(settled, limits.REGION_MESSAGE_CHANGES_MAX)))


def _is_settled(region: RegionRecord, record: JournalRecord) -> bool:
    latest = next(write for write in reversed(record.writes) if region.owns(write))
    return record.era != region.era or latest.number <= region.settled


def caused_by(command: Command, reply: object, changes: Changes, view: View, real_time_ms: int) -> Changes:
    """Return the changes that record a local command's ``changes`` for the other region."""
    region = region_of(view)
    if region is None or REGION in changes or not changes:
        return {}
    is_overtaken = not region.peer_phase.has_copy and region.written >= limits.REGION_REFILL_CHANGES_MAX
    if isinstance(command, CommitRestore) or is_overtaken:
        return {REGION: new_era(region)}
    if region.peer_phase is PeerPhase.UNKNOWN:
        return {}  # the refill has not started, and will include this
    time_ms = getattr(command, "time_ms", 0)
    if real_time_ms:
        time_ms = real_time_ms + pool_record(view).clock_offset_ms
    after = Overlay(view)
    after.put(changes)
    caused: dict[RecordName, Record | None] = {}
    for item in sorted(set(filter(None, map(items.item_of, changes)))):
        old = items.read(view, item)
        new = items.read(after, item)
        values = {field: new.get(field) for field in {**old, **new} if old.get(field) != new.get(field)}
        if isinstance(command, UpdateObjectVersion) and command.attributes.enabled is False:
            # Disabling a disabled version must still win over the other region's enabling.
            assert isinstance(reply, VersionReply)
            values[f"enabled/{reply.version.version_id}"] = False
        if not values:
            continue
        region = history.with_change(region, (item, time_ms, values))
        record = load(view, region, item)
        writes = [_write(region, field, value, time_ms) for field, value in values.items()]
        if isinstance(command, RecoverDeletedObject):
            writes += _restated(region, record, {field: new[field] for field in new if field not in values})
        caused.update(store(view, region, _with_writes(view, region, record, old, writes)))
        caused[REGION] = region
    return caused


def _write(region: RegionRecord, field: str, value: Any, time_ms: int) -> Write:
    return Write(field, region.is_primary, region.written, region.received, time_ms, value)


def _restated(region: RegionRecord, record: JournalRecord, unchanged: items.Fields) -> list[Write]:
    """Write a recovered key's other fields again, so that it survives a purge in the other region.

    They keep their earlier times, or get none, so that they do not win over a concurrent update. A disabling
    wins whatever its time, so it names the write that it repeats (see :func:`with_corrections`).
    """
    times = {write.field: write.time_ms for write in sorted(record.writes, key=lambda write: write.time_ms)}
    disablings = {
        write.field: write.number if write.restates is None else write.restates
        for write in record.writes
        if region.owns(write) and write.value is False
    }
    writes = []
    for field, value in unchanged.items():
        write = _write(region, field, value, times.get(field, 0))
        if field.startswith("enabled/"):
            write = replace(write, restates=disablings.get(field, 0))
        writes.append(write)
    return writes


def with_corrections(region: RegionRecord, record: JournalRecord) -> tuple[RegionRecord, JournalRecord]:
    """Add a change that repeats each enabling that a recovery has outvoted in a merged journal.

    The correction cannot outvote a user in turn, because it loses to any concurrent disabling.
    """
    enablings = outvoted(record.writes)
    if not enablings:
        return region, record
    region = history.with_change(region, (record.item, enablings))
    writes = [_write(region, write.field, True, write.time_ms) for write in enablings]
    return region, _overwrite(region, record, writes)


def _with_writes(
    view: View, region: RegionRecord, record: JournalRecord, old: items.Fields, writes: list[Write]
) -> JournalRecord:
    """Return an item's journal with the writes of the region's latest change."""
    own = {write.field: write for write in record.writes if region.owns(write)}
    contested = {write.field for write in record.writes if not region.owns(write)}
    added = []
    cancelled = set()
    for write in writes:
        field = write.field
        value = write.value
        created = 0
        if field in own:
            created = own[field].created
        elif field not in old and region.peer_phase.has_copy:
            created = region.written
        if value is None and created > region.sendable and field not in contested:
            # The other region cannot have heard of it, so it needs no tombstone. This bounds the journal by
            # the two regions' states, however long the link is cut.
            cancelled.add(field)
            continue
        if value is None and items.is_version_attribute(record.item, field):
            continue  # a tombstone would erase this region's update, which counts if the other one recovers
        if value is None and field == "rotation_policy":
            (policy,) = _restated(region, record, {field: old[field]})
            added.append(replace(policy, created=created))
            continue
        if field == "deleted" and value is None:
            # If the other region has added a version or recovered the key, it gets another retention period.
            value = [write.time_ms, write.time_ms + pool_record(view).recoverable_days * DAY_MS]
        added.append(replace(write, value=value, created=created))
    remaining = tuple(write for write in record.writes if write.field not in cancelled)
    return _overwrite(region, replace(record, writes=remaining), added)


def _overwrite(region: RegionRecord, record: JournalRecord, writes: list[Write]) -> JournalRecord:
    """Add writes without postponing the unacknowledged ones that they overwrite."""
    added = {write.field: write for write in writes}
    replaced = list(record.replaced)
    size = sum(write.estimated_bytes for write in replaced)
    for earlier in record.writes:
        if earlier.field not in added or not region.owns(earlier) or earlier.number <= region.acknowledged:
            continue
        size += earlier.estimated_bytes
        write = added[earlier.field]
        # The other region's position must not pass a repeated disabling unless it has received it.
        is_repeated = write.restates == earlier.number
        if (
            (region.lag_ms or is_repeated)
            and earlier.number <= region.sendable
            and size <= _REPLACED_BYTES_MAX
        ):
            replaced.append(earlier)
            continue
        if is_repeated:
            write = replace(write, restates=None)
        added[earlier.field] = replace(write, waiting_since_ms=earlier.waiting_since_ms or earlier.time_ms)
    # A purge destroys a version's material, so its creation can no longer be sent.
    purged = {write.field for write in writes if write.field.startswith("version/") and not write.value}
    sendable = tuple(write for write in replaced if not (write.field in purged and write.value))
    return replace(record, writes=merge(record.writes, added.values()), replaced=sendable)
