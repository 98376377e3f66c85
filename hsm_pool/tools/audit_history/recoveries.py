"""Compares each restore and disk recovery with the log of the pool that its content came from."""

from __future__ import annotations

from collections.abc import Iterator, Mapping, Sequence
from dataclasses import dataclass, replace
from enum import StrEnum
from typing import Any

from hsm_pool.common.audit.audit_record import AuditRecord
from hsm_pool.tools.audit_history import changes
from hsm_pool.tools.audit_history.ceremonies import Ceremony, recovered_disk
from hsm_pool.tools.audit_history.changes import Change
from hsm_pool.tools.audit_history.evidence import Contradiction, PoolEvidence


class Content(StrEnum):
    EQUAL = "equal"
    """The pool stored what the source's log records for the backup, apart from the listed differences."""
    AS_STATED = "as_stated"
    """The pool stored what the backup states about itself, but no log confirms that statement."""
    DIFFERENT = "different"
    """The pool stored something else, and the operator accepted that."""
    NOT_COMPARED = "not_compared"
    """There is no digest: the source is a disk, a single key, or a backup of release 2.0 or earlier."""


@dataclass(frozen=True, slots=True)
class Loss:
    """What the source pool did after the state that was recovered."""

    revocations: tuple[Change, ...]
    officer_changes: tuple[Ceremony, ...]
    other_changes: tuple[Change, ...]
    known_until: str
    is_complete: bool
    """Whether the source's exports have every change from the recovered state up to :attr:`known_until`."""


@dataclass(frozen=True, slots=True)
class Recovery:
    pool: str
    time: str
    caller: str
    source_pool_id: str
    source_sequence: int
    backup_id: str
    """Empty for a disk recovery."""
    backup_time: str
    key: str
    """The one key that a selective restore brought back, or ""."""
    content: Content
    differences: tuple[Mapping[str, Any], ...]
    difference_count: int
    exceptions: tuple[str, ...] = ()
    """The protections of the lost pool that the officers gave up, in a disk recovery."""
    loss: Loss | None = None
    """None unless a trusted log has the backup, or names the disk's store. Several pools can share an ID."""

    @property
    def has_source(self) -> bool:
        """Whether the exports have the recovered state, and no gap after it."""
        return self.loss is not None and self.loss.is_complete

    @property
    def may_lack_revocations(self) -> bool:
        """Whether the evidence leaves open that something revoked in the source is usable again."""
        loss = self.loss
        if loss is None or not loss.is_complete:
            return True
        return bool(loss.officer_changes) or not all(change.repeated_at for change in loss.revocations)


def read(
    pool: PoolEvidence, trusted: Sequence[PoolEvidence], ceremonies: Sequence[Ceremony]
) -> Iterator[Recovery]:
    """Yield the recoveries in ``pool``. Only the logs of the ``trusted`` pools serve as evidence.

    Raises:
        Contradiction: The two pools' records describe a backup differently.
    """
    for record in pool.events:
        if "disk" in record.properties.get("ceremonyResult", ()):
            recovery, source = (
                _from_disk(pool, record),
                _find_store(record.properties["sourceStoreId"], trusted),
            )
        elif changes.is_restore(record):
            source, taken = _find_backup(record.properties["backup"]["id"], trusted)
            recovery = _from_backup(pool, record, taken)
        else:
            continue
        if source:
            recovery = replace(recovery, loss=_loss(recovery, record, pool, source, ceremonies))
        yield recovery


def backups(pool: PoolEvidence) -> dict[str, AuditRecord]:
    """Return the record of each finished backup, by its ID. A retry can repeat that record."""
    finished = (
        each for each in pool.events if each.properties.keys() & {"backup", "differenceCount"} == {"backup"}
    )
    return {each.properties["backup"]["id"]: each for each in finished}


def _find_store(store_id: str, pools: Sequence[PoolEvidence]) -> PoolEvidence | None:
    found = (pool for pool in pools for record in pool.events if record.properties.get("storeId") == store_id)
    return next(found, None)


def _find_backup(
    backup_id: str, pools: Sequence[PoolEvidence]
) -> tuple[PoolEvidence, AuditRecord] | tuple[None, None]:
    found = ((pool, record) for pool in pools if (record := backups(pool).get(backup_id)))
    return next(found, (None, None))


def _from_disk(pool: PoolEvidence, record: AuditRecord) -> Recovery:
    disk = recovered_disk(record.properties["ceremonyResult"])
    return Recovery(
        pool=pool.name,
        time=record.time,
        caller=record.caller,
        source_pool_id=disk.pool_id,
        source_sequence=disk.sequence,
        backup_id="",
        backup_time="",
        key="",
        content=Content.NOT_COMPARED,
        differences=(),
        difference_count=0,
        exceptions=disk.exceptions,
    )


def _from_backup(pool: PoolEvidence, record: AuditRecord, taken: AuditRecord | None) -> Recovery:
    stated, restored = record.properties["backup"], record.properties.get("restoredDigest")
    backup = taken.properties["backup"] if taken else stated
    # If a partition of release 2.0 staged the last part, the restore's record lacks the backup's digest.
    if backup | stated != backup:
        raise Contradiction(f"the restore at {record.time} describes its backup differently from its source")
    if not restored or "contentDigest" not in backup:
        content = Content.NOT_COMPARED
    elif restored != backup["contentDigest"]:
        content = Content.DIFFERENT
    else:
        content = Content.EQUAL if taken else Content.AS_STATED
    return Recovery(
        pool=pool.name,
        time=record.time,
        caller=record.caller,
        source_pool_id=str(stated["poolId"]),
        source_sequence=int(stated["sequence"]),
        backup_id=str(stated["id"]),
        backup_time=taken.time if taken else "",
        key=record.object_id,
        content=content,
        differences=tuple(map(dict, record.properties["differences"])),
        difference_count=int(record.properties["differenceCount"]),
    )


def _loss(
    recovery: Recovery,
    record: AuditRecord,
    pool: PoolEvidence,
    source: PoolEvidence,
    ceremonies: Sequence[Ceremony],
) -> Loss:
    sequence: int = record.properties["sequence"]
    start, is_rollback = recovery.source_sequence, source is pool
    later = source.records.changes(start, sequence if is_rollback else None)
    lost = [each for each in changes.of_content(later) if recovery.key.lower() in {"", each.subject.lower()}]
    revocations = [change for change in lost if change.revokes]
    since = changes.of_content(pool.records.changes(sequence)) if revocations else []
    keeps_officers = is_rollback or bool(recovery.key)
    return Loss(
        revocations=changes.follow_up(revocations, since),
        officer_changes=() if keeps_officers else tuple(_lost_officer_changes(recovery, source, ceremonies)),
        other_changes=tuple(change for change in lost if not change.revokes),
        known_until=record.time if is_rollback else source.end,
        is_complete=source.records.last_sequence >= start and source.records.has_every_change(start),
    )


def _lost_officer_changes(
    recovery: Recovery, source: PoolEvidence, ceremonies: Sequence[Ceremony]
) -> Iterator[Ceremony]:
    """Yield the source's changes of officers that are newer than the file which the recovered pool uses.

    A backup does not contain the officers. They come from the file, which can be older or newer than it.
    """
    own = [each.domain for each in ceremonies if each.pool == recovery.pool and each.time <= recovery.time]
    is_newer = False
    for each in ceremonies:
        if own and each.pool == source.name and each.changes_officers:
            # The file's digest does not identify it, because a user may have saved it in another layout.
            before, after, used = (
                (one.generation, one.officers_digest) for one in (each.deciding, each.domain, own[-1])
            )
            is_newer = after != used and (is_newer or before == used)
            if is_newer:
                yield each
