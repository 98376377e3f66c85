"""Assembles the history of several pools, with everything that their evidence does not show.

The history has no event of a pool for whose roots nobody vouches, because anyone could have signed its log.
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator, Mapping, Sequence
from dataclasses import dataclass
from enum import StrEnum
from typing import Final

from hsm_pool.limits import PARTITIONS
from hsm_pool.tools.audit_history import ceremonies, evidence, keys, maintenance, recoveries, trust
from hsm_pool.tools.audit_history.ceremonies import Ceremony, Person
from hsm_pool.tools.audit_history.evidence import Contradiction, Export, PoolEvidence
from hsm_pool.tools.audit_history.trust import Anchors, Basis, Trust

_RESCUE_STEPS: Final = frozenset({"AnnounceRescue", "WithdrawRescue", "CancelRescue"})


class GapKind(StrEnum):
    UNTRUSTED_POOL = "untrusted_pool"
    UNREAD_LOG = "unread_log"
    UNAPPROVED_OFFICERS = "unapproved_officers"
    DIFFERENT_CONTENT = "different_content"
    UNKNOWN_KEY = "unknown_key"
    UNSIGNED_CEREMONY = "unsigned_ceremony"
    MISSING_POOL = "missing_pool"
    MISSING_REGION = "missing_region"
    MISSING_CHANGES = "missing_changes"
    REMOVED_RECORDS = "removed_records"
    UNWRITTEN_RECORDS = "unwritten_records"
    LOST_LOG = "lost_log"
    UNSEALED_EXPORT = "unsealed_export"
    EARLIER_RELEASE = "earlier_release"


_PREVENT_PROOF: Final = frozenset(
    {
        GapKind.UNTRUSTED_POOL,
        GapKind.UNREAD_LOG,
        GapKind.UNAPPROVED_OFFICERS,
        GapKind.DIFFERENT_CONTENT,
        GapKind.UNKNOWN_KEY,
    }
)
_HIDE_CHANGES: Final = frozenset(
    {
        GapKind.UNTRUSTED_POOL,
        GapKind.MISSING_POOL,
        GapKind.MISSING_REGION,
        GapKind.MISSING_CHANGES,
        GapKind.EARLIER_RELEASE,
    }
)


@dataclass(frozen=True, slots=True)
class Gap:
    """Something that the evidence does not show. The kind determines which other fields are set."""

    kind: GapKind
    pool: str = ""
    subject: str = ""
    time: str = ""
    count: int = 0

    @property
    def prevents_proof(self) -> bool:
        return self.kind in _PREVENT_PROOF


@dataclass(frozen=True, slots=True)
class Pool:
    name: str
    pool_id: str
    basis: Basis
    roots: Mapping[str, str]
    exports: tuple[Export, ...]


@dataclass(frozen=True, slots=True)
class Step:
    """A backup, a step of a rescue, or the start of a ceremony that has no result."""

    pool: str
    time: str
    caller: str
    operation: str
    subject: str = ""
    """The ID of the backup, or the purpose of the ceremony."""


@dataclass(frozen=True, slots=True)
class History:
    pools: tuple[Pool, ...]
    ceremonies: tuple[Ceremony, ...]
    approved: tuple[str, ...]
    """The IDs of the ceremonies that a quorum of trusted officers signed."""
    unfinished_ceremonies: tuple[Step, ...]
    rescue_steps: tuple[Step, ...]
    backups: tuple[Step, ...]
    recoveries: tuple[recoveries.Recovery, ...]
    keys: tuple[keys.Key, ...]
    commands: tuple[maintenance.Command, ...]
    firmware: tuple[maintenance.Firmware, ...]
    gaps: tuple[Gap, ...]

    @property
    def is_proved(self) -> bool:
        return not any(gap.prevents_proof for gap in self.gaps)

    @property
    def needs_attention(self) -> bool:
        return not self.is_proved or any(each.may_lack_revocations for each in self.recoveries)


class OtherOfficers(Contradiction):
    """No ceremony of a pool involves the auditor's officers, or officers whom they approved."""

    def __init__(self, first: Ceremony, anchors: Anchors) -> None:
        super().__init__(f"pool {first.pool} belongs to other officers than the trusted ones")
        self.untrusted = [each for each in first.deciding.officers if each not in anchors.officers]
        self.absent: list[Person] = sorted(anchors.officers - set(first.deciding.officers), key=str)


def tell(exports: Iterable[PoolEvidence], anchors: Anchors, key_names: Sequence[str] = ()) -> History:
    """Return the history of the exported pools.

    Raises:
        Contradiction: A signature is invalid, the chain of trust is broken, or two records disagree.
    """
    try:
        return _history(evidence.merge(exports), anchors, key_names)
    except (LookupError, TypeError, ValueError, AttributeError):
        # Anyone who builds a pool can sign any record.
        raise Contradiction("a signed record is malformed") from None


def _history(pools: Sequence[PoolEvidence], anchors: Anchors, key_names: Sequence[str]) -> History:
    held = {pool.name: ceremonies.read(pool) for pool in pools}
    chain = trust.follow(anchors, pools, [each for own in held.values() for each in own])
    trusted = [pool for pool in pools if pool.name in chain.pools]
    untrusted = [pool.name for pool in pools if pool.name not in chain.pools]
    for name in untrusted:
        _reject_other_officers(held[name], anchors, chain)
    told = [each for pool in trusted for each in held[pool.name]]
    recovered = [each for pool in trusted for each in recoveries.read(pool, trusted, told)]
    firmware = [each for pool in trusted for each in maintenance.firmware(pool)]

    gaps = [Gap(GapKind.UNTRUSTED_POOL, name) for name in untrusted]
    for pool in trusted:
        _check_client_root(pool)
        gaps += _ceremony_gaps(held[pool.name], chain)
        gaps += _log_gaps(pool)
        if trust.peer_roots(pool) - {other.roots["owner"] for other in pools}:
            gaps.append(Gap(GapKind.MISSING_REGION, pool.name))
    missing = {each.source_pool_id for each in recovered if not each.has_source}
    gaps += [Gap(GapKind.MISSING_POOL, evidence.short_name(pool_id)) for pool_id in sorted(missing)]
    different = (each for each in recovered if each.content is recoveries.Content.DIFFERENT)
    gaps += [Gap(GapKind.DIFFERENT_CONTENT, each.pool, time=each.time) for each in different]
    earlier = dict.fromkeys(each.pool for each in firmware if not each.release)
    gaps += [Gap(GapKind.EARLIER_RELEASE, name) for name in earlier]

    is_whole = not any(gap.kind in _HIDE_CHANGES for gap in gaps)
    named = [keys.read(name, trusted, has_every_change=is_whole) for name in key_names]
    gaps += [Gap(GapKind.UNKNOWN_KEY, subject=key.name) for key in named if not (key.versions or key.uses)]
    return History(
        pools=tuple(_pool(pool, chain) for pool in pools),
        ceremonies=tuple(told),
        approved=tuple(each.ceremony_id for each in told if chain.approves(each)),
        unfinished_ceremonies=tuple(step for pool in trusted for step in _unfinished(pool, told)),
        rescue_steps=tuple(step for pool in trusted for step in _rescue_steps(pool)),
        backups=tuple(step for pool in trusted for step in _backups(pool)),
        recoveries=tuple(recovered),
        keys=tuple(named),
        commands=tuple(each for pool in trusted for each in maintenance.commands(pool)),
        firmware=tuple(firmware),
        gaps=tuple(gaps),
    )


def _pool(pool: PoolEvidence, chain: Trust) -> Pool:
    return Pool(pool.name, pool.pool_id, chain.pools.get(pool.name, Basis.NONE), pool.roots, pool.exports)


def _reject_other_officers(held: Sequence[Ceremony], anchors: Anchors, chain: Trust) -> None:
    domains = [domain for each in held for domain in (each.deciding, each.domain)]
    if held and anchors.officers and not any(anchors.names(each) or chain.trusts(each) for each in domains):
        raise OtherOfficers(held[0], anchors)


def _check_client_root(pool: PoolEvidence) -> None:
    recorded = {each.properties["clientRoot"] for each in pool.events if "clientRoot" in each.properties}
    for export in pool.exports:
        if recorded and export.client_root not in {"", *recorded}:
            raise Contradiction(f"the client CA in {export.path} is not the one that the pool used")


def _ceremony_gaps(held: Sequence[Ceremony], chain: Trust) -> Iterator[Gap]:
    """Once a pool has had trusted officers, it must keep them, or have others whom they approved."""
    had_trusted_officers = False
    for each in held:
        had_trusted_officers |= chain.trusts(each.deciding)
        needs_quorum = each.changes_officers and not each.is_from_other_region
        if had_trusted_officers and not (chain.approves(each) if needs_quorum else chain.trusts(each.domain)):
            yield Gap(GapKind.UNAPPROVED_OFFICERS, each.pool, each.purpose, each.time)
        elif not (each.has_quorum or each.is_from_other_region):
            yield Gap(GapKind.UNSIGNED_CEREMONY, each.pool, each.purpose, each.time)
        had_trusted_officers |= chain.trusts(each.domain)


def _log_gaps(pool: PoolEvidence) -> Iterator[Gap]:
    name = pool.name
    for export in pool.exports:
        if export.removed:
            yield Gap(GapKind.REMOVED_RECORDS, name, export.path, export.start, export.removed)
    yield from (Gap(GapKind.UNREAD_LOG, name, str(i)) for i in range(PARTITIONS) if i not in pool.log_ends)
    if not pool.records.has_every_change():
        yield Gap(GapKind.MISSING_CHANGES, name)
    if unwritten := sum(record.lost_records for record in pool.events):
        yield Gap(GapKind.UNWRITTEN_RECORDS, name, count=unwritten)
    lost = sorted({index for export in pool.exports for index in export.lost_logs})
    yield from (Gap(GapKind.LOST_LOG, name, str(index)) for index in lost)
    if not any(export.is_sealed and export.end >= pool.end for export in pool.exports):
        yield Gap(
            GapKind.UNSEALED_EXPORT, name, time=pool.end, count=sum(each.excluded for each in pool.exports)
        )


def _unfinished(pool: PoolEvidence, completed: Sequence[Ceremony]) -> Iterator[Step]:
    seen = {each.ceremony_id for each in completed}
    for record in pool.events:
        if (ceremony_id := record.properties.get("ceremonyId")) and ceremony_id not in seen:
            seen.add(ceremony_id)
            purpose = str(record.properties["ceremonyPurpose"])
            yield Step(pool.name, record.time, record.caller, record.operation, purpose)


def _rescue_steps(pool: PoolEvidence) -> Iterator[Step]:
    steps = (record for record in pool.events if record.operation in _RESCUE_STEPS)
    return (Step(pool.name, each.time, each.caller, each.operation) for each in steps)


def _backups(pool: PoolEvidence) -> Iterator[Step]:
    for backup_id, each in recoveries.backups(pool).items():
        yield Step(pool.name, each.time, each.caller, each.operation, str(backup_id))
