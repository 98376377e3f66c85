"""Puts a history into words, once for both the terminal and the page. All text is plain and unescaped."""

from __future__ import annotations

from collections import Counter
from collections.abc import Iterable, Iterator, Mapping, Sequence
from dataclasses import dataclass
from enum import StrEnum
from itertools import groupby
from typing import Any, Final

from hsm_pool.common import difference_kinds
from hsm_pool.partition.core.access.roles import BUILT_IN_ROLES
from hsm_pool.tools.audit_history.ceremonies import Ceremony, Domain, Person
from hsm_pool.tools.audit_history.changes import Change
from hsm_pool.tools.audit_history.evidence import short_name
from hsm_pool.tools.audit_history.history import Gap, GapKind, History, Pool
from hsm_pool.tools.audit_history.keys import Exportable, Key
from hsm_pool.tools.audit_history.maintenance import Firmware
from hsm_pool.tools.audit_history.recoveries import Content, Loss, Recovery
from hsm_pool.tools.audit_history.trust import Basis

LINES_MAX: Final = 50
"""The length at which a list is cut, except a list of lost revocations. The JSON output has every item."""

_PURPOSES: Final = {
    "activation": "activation",
    "recovery": "recovery of the security domain",
    "verification": "proof of quorum",
    "share_rotation": "change of officers",
    "new_generation": "new generation",
    "disk_recovery": "disk recovery",
}
_BASES: Final = {
    Basis.OFFICERS: "trusted officers signed its root certificates",
    Basis.OWNER_ROOT: "you trust its root certificate, but no trusted officer signed it",
    Basis.OTHER_REGION: "the log of its other region names its root certificate",
    Basis.NONE: "nobody whom you trust vouches for its root certificates",
}
_RESCUE_STEPS: Final = {
    "AnnounceRescue": "announced a rescue, which replaces the officers without a quorum",
    "WithdrawRescue": "withdrew the rescue",
    "CancelRescue": "submitted an officer's cancellation of the rescue",
}
_CONTENTS: Final = {
    Content.EQUAL: "the restored content equals the backup's",
    Content.AS_STATED: "no log confirms the backup's digest, but the restored content matches it",
    Content.DIFFERENT: "the restored content DOES NOT equal the backup's",
    Content.NOT_COMPARED: "the content has no digest to compare",
}
_EXPORTABLE: Final = {
    Exportable.NEVER: "was never exportable",
    Exportable.YES: "was exportable",
    Exportable.UNKNOWN: "may have been exportable: the logs do not show the creation of every version",
}
_GAPS: Final = {
    GapKind.UNTRUSTED_POOL: (
        "anything about {pool}: the trusted officers have not all signed one of its ceremonies, and no "
        "quorum that they approved has signed for it"
    ),
    GapKind.UNREAD_LOG: "the requests that partition {subject} of {pool} served: no export has its log",
    GapKind.UNAPPROVED_OFFICERS: "that a trusted quorum approved the officers of the {subject} at {time}",
    GapKind.DIFFERENT_CONTENT: "that the restore in {pool} at {time} kept the content: its digest differs",
    GapKind.UNKNOWN_KEY: "anything about the key {subject}: no trusted record names it",
    GapKind.UNSIGNED_CEREMONY: (
        "that officers took part in the {subject} at {time}: it lacks a quorum's signatures, as a rescue "
        "or a ceremony with Azure's tools does"
    ),
    GapKind.MISSING_POOL: "all that {pool} did around the recovered state: the trusted exports lack it",
    GapKind.MISSING_REGION: "what the other region of {pool} did: no export of it was given",
    GapKind.MISSING_CHANGES: "every change of {pool}: some are in none of its exports",
    GapKind.REMOVED_RECORDS: "{count} records of {pool} that retention removed before the export {subject}",
    GapKind.UNWRITTEN_RECORDS: "{count} requests to {pool} whose records could not be written",
    GapKind.LOST_LOG: "the reads and uses of keys in the lost log of partition {subject} of {pool}",
    GapKind.UNSEALED_EXPORT: (
        "that {pool} served no request after {time}: its newest logs are not sealed (records ignored for "
        "lack of a checkpoint: {count})"
    ),
    GapKind.EARLIER_RELEASE: (
        "the ceremonies, key origins, restores, revocations and firmware of {pool} while it ran release 2.0 "
        "or earlier, which did not record them"
    ),
}
_NEVER_SHOWN: Final = (
    "anything after the end of an export's period, including later revocations",
    "that hardware protected the keys, because the HSM is simulated",
    "that the machines' owner left the logs alone: anyone who reads the partitions' files can sign as them",
    "who holds each officer's key, or that the name in a certificate is true",
)


class Tone(StrEnum):
    """The values are classes of theme.css."""

    GOOD = "good"
    INFO = "info"
    NEUTRAL = "neutral"
    WARN = "warn"
    BAD = "bad"


@dataclass(frozen=True, slots=True)
class Entry:
    headline: str
    details: Sequence[str] = ()
    tone: Tone = Tone.NEUTRAL
    time: str = ""
    """When the event happened. Only entries with a time are on the timeline."""
    pool: str = ""


@dataclass(frozen=True, slots=True)
class Section:
    title: str
    entries: Sequence[Entry]


@dataclass(frozen=True, slots=True)
class Report:
    verdict: str
    tone: Tone
    sections: Sequence[Section]

    def lines(self) -> Iterator[str]:
        for section in self.sections:
            yield section.title
            for entry in section.entries:
                when = f"{short_time(entry.time)}  {entry.pool}: " if entry.time else ""
                yield f"  {when}{entry.headline}"
                yield from (f"      {detail}" for detail in entry.details)
            yield ""


def write(history: History) -> Report:
    sections = (
        Section("Needs attention", list(_attention(history))),
        Section("Pools", [_pool(pool) for pool in history.pools]),
        Section("Ceremonies", _by_time(_ceremonies(history))),
        Section("Keys", [entry for key in history.keys for entry in _key(key)]),
        Section("Backups and recoveries", _by_time(_recoveries(history))),
        Section("Controller and firmware", _by_time(_maintenance(history))),
        Section("The evidence does not show", _not_shown(history)),
    )
    verdict, tone = f"the history of {_count(len(history.pools), 'pool')} is verified", Tone.GOOD
    if not history.is_proved:
        verdict, tone = "the history is not proved", Tone.BAD
    elif history.needs_attention:
        verdict, tone = f"{verdict}, and it needs attention", Tone.WARN
    return Report(verdict, tone, [section for section in sections if section.entries])


def short_time(time: str) -> str:
    return f"{time[:19]}Z" if time else "an unknown time"


def person(who: Person) -> str:
    """Add the start of the thumbprint, because two certificates can have the same name."""
    return f"{who.name or 'unnamed'} ({who.thumbprint[:8]})"


def _people(people: Iterable[Person]) -> str:
    return ", ".join(map(person, people))


def _pool_name(name: str) -> str:
    return f"pool {name}"


def _count(number: int, noun: str) -> str:
    return f"{number:,} {noun}{'' if number == 1 else 's'}"


def _by_time(entries: Iterable[Entry]) -> list[Entry]:
    return sorted(entries, key=lambda entry: entry.time or "later")


def _cut(lines: Sequence[str], total: int | None = None) -> list[str]:
    shown = list(lines[:LINES_MAX])
    rest = (total or len(lines)) - len(shown)
    return [*shown, f"and {rest:,} more"] if rest else shown


def _attention(history: History) -> Iterator[Entry]:
    for gap in history.gaps:
        if gap.prevents_proof:
            yield Entry(f"the evidence does not show {_gap(gap)}", tone=Tone.BAD)
    for each in history.recoveries:
        recovery = f"the recovery in {_pool_name(each.pool)} at {short_time(each.time)}"
        lost = list(_lost_revocations(each.loss, only_open=True)) if each.loss else []
        if lost:
            yield Entry(f"{recovery} lacks {_count(len(lost), 'revocation')}", lost, Tone.BAD)
        if not each.has_source:
            reason = "the trusted exports do not have every change that its source made later"
            yield Entry(f"{recovery} may lack unknown revocations", [reason], Tone.WARN)


def _pool(pool: Pool) -> Entry:
    details = [
        f"{export.path}: {_count(export.records, 'record')} from {short_time(export.start)} to "
        f"{short_time(export.end)}, {'sealed' if export.is_sealed else 'not sealed'}"
        for export in pool.exports
    ]
    tone = Tone.BAD if pool.basis is Basis.NONE else Tone.GOOD
    return Entry(f"{_pool_name(pool.name)}: {_BASES[pool.basis]}", [f"ID {pool.pool_id}", *details], tone)


def _ceremonies(history: History) -> Iterator[Entry]:
    for each in history.ceremonies:
        yield _ceremony(each, is_approved=each.ceremony_id in history.approved)
    for step in history.unfinished_ceremonies:
        headline = f"{step.caller} began a ceremony that has no result: {_purpose(step.subject)}"
        yield Entry(headline, time=step.time, pool=_pool_name(step.pool))
    for step in history.rescue_steps:
        headline = f"{step.caller} {_RESCUE_STEPS[step.operation]}"
        yield Entry(headline, (), Tone.WARN, step.time, _pool_name(step.pool))


def _purpose(purpose: str) -> str:
    return _PURPOSES.get(purpose, purpose)


def _ceremony(ceremony: Ceremony, *, is_approved: bool) -> Entry:
    deciding, domain = ceremony.deciding, ceremony.domain
    signed = f"{len(ceremony.signed_by)} of {len(deciding.officers)} officers (quorum {deciding.required})"
    if is_approved:
        status = f"approved by {signed}"
    elif ceremony.is_from_other_region:
        status = "received from the other region"
    elif ceremony.is_rescue:
        status = "a rescue, which no quorum approved"
    elif ceremony.has_quorum:
        status = f"signed by {signed}, whom no trusted quorum named"
    else:
        status = f"signed by only {signed}"
    details = [f"signed by {_people(ceremony.signed_by)}"] if ceremony.signed_by else []
    if ceremony.unsigned:
        details.append(f"named without a signature: {_people(ceremony.unsigned)}")
    if ceremony.changes_officers:
        details += _officer_change(deciding, domain)
    if ceremony.confirmed_by:
        details.append(f"new shares confirmed by {_people(ceremony.confirmed_by)}")
    elif not ceremony.signed_by:
        details.append(f"officers: {_people(domain.officers)}")
    details.append(f"security domain: generation {domain.generation}, SHA-256 {domain.file_digest}")
    tone = Tone.GOOD if is_approved else Tone.NEUTRAL if ceremony.is_from_other_region else Tone.WARN
    headline = f"{'unlock' if ceremony.is_unlock else _purpose(ceremony.purpose)}, {status}"
    return Entry(headline, details, tone, ceremony.time, _pool_name(ceremony.pool))


def _officer_change(before: Domain, after: Domain) -> Iterator[str]:
    if left := [each for each in before.officers if each not in after.officers]:
        is_revoked = after.generation > before.generation
        yield f"left: {_people(left)}" + ("" if is_revoked else "; their old shares still open backups")
    if joined := [each for each in after.officers if each not in before.officers]:
        yield f"joined: {_people(joined)}"
    yield f"new quorum: {after.required} of {len(after.officers)}"


def _key(key: Key) -> Iterator[Entry]:
    if not (key.versions or key.uses):
        return
    uses = [
        f"{use.operation} by {use.caller} in {_pool_name(use.pool)}: {use.succeeded:,} succeeded"
        + (f", {use.failed:,} failed" if use.failed else "")
        + f", {short_time(use.first)} to {short_time(use.last)}"
        for use in key.uses
    ]
    headline = f"{key.name} {_EXPORTABLE[key.exportable]}"
    is_inside = all(version.origin == "generated" for version in key.versions)
    if not is_inside:
        headline += "; a version was not generated in these pools, so copies of it may exist elsewhere"
    tone = Tone.GOOD if is_inside and key.exportable is Exportable.NEVER else Tone.WARN
    yield Entry(headline, _cut(uses), tone)
    for version in key.versions:
        exportable = "exportable" if version.exportable else "not exportable"
        details = [f"version {version.version}, requested by {version.caller}"]
        if version.public_key_fingerprint:
            details.append(f"public key: SHA-256 {version.public_key_fingerprint}")
        headline = f"{key.name} was {version.origin}, {exportable}"
        yield Entry(headline, details, Tone.INFO, version.time, _pool_name(version.pool))


def _recoveries(history: History) -> Iterator[Entry]:
    restored = {each.backup_id for each in history.recoveries}
    for step in history.backups:
        if step.subject in restored or step in history.backups[-LINES_MAX:]:
            headline = f"{step.caller} took the backup {step.subject}"
            yield Entry(headline, (), Tone.NEUTRAL, step.time, _pool_name(step.pool))
    if len(history.backups) > LINES_MAX:
        yield Entry(f"of {len(history.backups):,} backups, only the newest and the restored ones are listed")
    yield from map(_recovery, history.recoveries)


def _recovery(recovery: Recovery) -> Entry:
    source = (
        f"{_pool_name(short_name(recovery.source_pool_id))}, at its transaction {recovery.source_sequence}"
    )
    if recovery.backup_id:
        what = f"the key {recovery.key} from " if recovery.key else ""
        headline = f"{recovery.caller} restored {what}the backup {recovery.backup_id} of {source}"
    else:
        headline = f"the officers recovered a disk of {source}"
    loss = recovery.loss
    unknown = "the lost changes are unknown, because no trusted export has this state"
    details = [*(_loss(loss, recovery.time) if loss else [unknown]), _CONTENTS[recovery.content]]
    if recovery.difference_count:
        details[-1] += f"; the restore made {_count(recovery.difference_count, 'intended difference')}"
        details += _cut([_difference(each) for each in recovery.differences], recovery.difference_count)
    details += [f"exception that the officers approved: {line}" for line in recovery.exceptions]
    if recovery.content is Content.DIFFERENT or (loss and any(_lost_revocations(loss, only_open=True))):
        tone = Tone.BAD
    else:
        tone = Tone.INFO if recovery.has_source and loss and not loss.other_changes else Tone.WARN
    return Entry(headline, details, tone, recovery.time, _pool_name(recovery.pool))


def _difference(fields: Mapping[str, Any]) -> str:
    names = ("kind", "subject", "formerSubject", "roleDefinitionId", "scope")
    kind, subject, former, role, scope = (str(fields.get(name, "")) for name in names)
    role = BUILT_IN_ROLES[role].role_name if role in BUILT_IN_ROLES else role
    return f"difference: {difference_kinds.sentence(kind, subject, former, role, scope)}"


def _loss(loss: Loss, recovered_at: str) -> Iterator[str]:
    revocations = [f"lost revocation: {line}" for line in _lost_revocations(loss, only_open=False)]
    yield from revocations
    yield from _cut([f"lost change: {_change(each)}" for each in loss.other_changes])
    until = short_time(loss.known_until)
    if not loss.is_complete:
        yield "the lost changes are not all known, because the exports of the source do not cover them"
        return
    which = "other" if revocations or loss.other_changes else "later"
    yield f"the source made no {which} change until {until}"
    if loss.known_until < recovered_at:
        yield "its exports end there, so any change between that time and this recovery is unknown"


def _lost_revocations(loss: Loss, *, only_open: bool) -> Iterator[str]:
    for change in loss.revocations:
        if change.similar_at:
            similar = short_time(change.similar_at)
            yield f"{_change(change)}; restricted again at {similar}, but the log has no values to compare"
        elif not change.repeated_at:
            yield _change(change)
        elif not only_open:
            yield f"{_change(change)}; in force again since {short_time(change.repeated_at)}"
    for each in loss.officer_changes:
        changes = "; ".join(_officer_change(each.deciding, each.domain))
        yield f"{_purpose(each.purpose)} at {short_time(each.time)} ({changes})"


def _change(change: Change) -> str:
    text = change.operation + (f" of {change.subject}" if change.subject else "")
    if change.principal:
        text += f" for {change.principal}"
    if change.fields:
        text += f" (changed: {', '.join(change.fields)})"
    return f"{text} by {change.caller} at {short_time(change.time)}"


def _maintenance(history: History) -> Iterator[Entry]:
    def code(each: Firmware) -> tuple[str, str]:
        return each.pool, each.measurement

    for _, group in groupby(history.firmware, code):
        first, *others = group
        if first.release:
            name = f"firmware version {first.version}" if first.version else "the installed package"
            indexes = ", ".join(map(str, sorted(each.partition for each in (first, *others))))
            headline = f"partition{'s' if others else ''} {indexes} began to run {name}"
            details = [f"release {first.release}, measurement {first.measurement}"]
            yield Entry(headline, details, Tone.INFO, first.time, _pool_name(first.pool))
    for pool in history.pools:
        commands = [each for each in history.commands if each.pool == pool.name]
        if commands:
            counts = Counter((each.operation, each.partition, each.firmware_version) for each in commands)
            details = [
                f"{operation} of partition {partition}"
                + ("" if version is None else f", firmware version {version}")
                + (f", {count:,} times" if count > 1 else "")
                for (operation, partition, version), count in counts.items()
            ]
            headline = f"the controller sent {_count(len(commands), 'command')}, the last at "
            headline += short_time(commands[-1].time)
            yield Entry(headline, _cut(details), Tone.NEUTRAL, commands[0].time, _pool_name(pool.name))
        elif pool.basis is not Basis.NONE:
            yield Entry(f"the log of {_pool_name(pool.name)} has no command of the controller")


def _not_shown(history: History) -> list[Entry]:
    found = [Entry(_gap(gap), tone=Tone.WARN) for gap in history.gaps if not gap.prevents_proof]
    return [*found, *map(Entry, _NEVER_SHOWN)]


def _gap(gap: Gap) -> str:
    is_ceremony = gap.kind in {GapKind.UNAPPROVED_OFFICERS, GapKind.UNSIGNED_CEREMONY}
    return _GAPS[gap.kind].format(
        pool=_pool_name(gap.pool),
        subject=_purpose(gap.subject) if is_ceremony else gap.subject,
        time=short_time(gap.time),
        count=f"{gap.count:,}",
    )
