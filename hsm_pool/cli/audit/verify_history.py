"""The auditor's form of mhsm audit verify: verify several exports, and report their history."""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from dataclasses import asdict, dataclass
from pathlib import Path

from hsm_pool.cli.audit.audit_files import load_root
from hsm_pool.cli.audit.findings import fail_for_findings, reject_not_lost
from hsm_pool.cli.audit.log_access import byte_progress, fail_if_refused
from hsm_pool.cli.common import files, officer_files
from hsm_pool.cli.common.exit_codes import UNREACHABLE, VERIFICATION, fail
from hsm_pool.cli.common.options import CommonOptions
from hsm_pool.cli.common.terminal import escape
from hsm_pool.partition.audit.checkpoint import Note
from hsm_pool.tools.audit_export.verification import log_lengths, pool_id_of
from hsm_pool.tools.audit_history import exports, history, page, report
from hsm_pool.tools.audit_history.ceremonies import Person
from hsm_pool.tools.audit_history.evidence import Contradiction, PoolEvidence
from hsm_pool.tools.audit_history.history import GapKind, History, OtherOfficers
from hsm_pool.tools.audit_history.trust import Anchors
from security_domain import certificates

_REMEDIES = {
    GapKind.UNTRUSTED_POOL: (
        "add the exports of earlier pools and periods, and give every first officer's certificate\n"
        "if release 2.0 or Azure's tools activated the pool, its officers must hold a new generation\n"
        "alternatively, give your own copy of the pool's root certificate with --owner-root"
    ),
    GapKind.UNREAD_LOG: "ask for a new export when every partition is back in service",
    GapKind.UNAPPROVED_OFFICERS: "if you trust the new officers, verify again with their certificates",
    GapKind.DIFFERENT_CONTENT: "ask the operator why the restore was run with --accept-mismatch",
    GapKind.UNKNOWN_KEY: "check the key's name; in a vault, it has the form VAULT/keys/NAME",
}


@dataclass(frozen=True, slots=True)
class Request:
    directories: Sequence[Path]
    trusted: Anchors
    key_names: Sequence[str]
    checkpoints: Sequence[tuple[str, str]]
    known_lost: Sequence[str]
    html: Path | None
    command: str
    """The command line that repeats the verification, for the page."""


def anchors(officers: Sequence[Path], owner_roots: Sequence[Path]) -> Anchors:
    return Anchors(
        frozenset(map(Person.of, officer_files.certificates(officers))),
        frozenset(certificates.digest(load_root(path)) for path in owner_roots),
    )


def verify(request: Request, common: CommonOptions) -> None:
    try:
        told = history.tell(list(_evidence(request, common)), request.trusted, request.key_names)
    except OtherOfficers as error:
        fail(str(error), "\n".join(_mismatch(error)), VERIFICATION, reason="OTHER_OFFICERS")
    except Contradiction as error:
        fail(f"the evidence does not verify: {error}", exit_code=VERIFICATION)
    written = report.write(told)
    if request.html:
        content = page.render(written, request.command, escape)
        files.write_new(request.html, content.encode())
    is_ok = not told.needs_attention
    lines = [*written.lines(), *([written.verdict] if is_ok else [])]
    common.report({"ok": is_ok, "history": asdict(told)} if common.as_json else {}, text=lines)
    if not told.is_proved:
        fail(written.verdict, _remedies(told), UNREACHABLE, reason="NOT_PROVED")
    if not is_ok:
        fail(written.verdict, _recovery_remedies(told), UNREACHABLE, reason="NEEDS_ATTENTION")


def _evidence(request: Request, common: CommonOptions) -> Iterator[PoolEvidence]:
    not_lost = set(request.known_lost)
    for directory, own in _checkpoints_by_export(request).items():
        with fail_if_refused(), byte_progress("verify", common) as shown:
            result, evidence = exports.read(directory, request.key_names, own, request.known_lost, shown)
        if evidence is None:
            fail_for_findings(result, logs=f"the audit logs in {directory}")
        not_lost -= {lost.log_id for lost in result.lost}
        yield evidence
    reject_not_lost(not_lost)


def _checkpoints_by_export(request: Request) -> dict[Path, list[tuple[str, str]]]:
    """Give each anchor to the longest export of its log, because an older export cannot agree with it."""
    assigned: dict[Path, list[tuple[str, str]]] = {directory: [] for directory in request.directories}
    if not request.checkpoints:
        return assigned
    with fail_if_refused():
        pool_ids = {directory: pool_id_of(directory) for directory in request.directories}
        lengths = {directory: log_lengths(directory) for directory in request.directories}
    for text, source in request.checkpoints:
        checkpoint = Note.parse(text).checkpoint
        own = [directory for directory, pool_id in pool_ids.items() if pool_id == checkpoint.pool_id]
        if not own:
            fail(f"the anchor {source} belongs to pool {checkpoint.pool_id}, of which no export was given")
        longest = max((lengths[each].get(checkpoint.origin, ("", 0)), each) for each in own)[1]
        assigned[longest].append((text, source))
    return assigned


def _mismatch(error: OtherOfficers) -> Iterator[str]:
    def names(people: Sequence[Person]) -> str:
        return escape(", ".join(map(report.person, people)))

    if error.untrusted:
        yield f"you gave no certificate for these officers: {names(error.untrusted)}"
    if error.absent:
        yield f"these certificates are not among its first officers: {names(error.absent)}"
    yield "give exactly the first officers' certificates, and the export of every earlier pool"


def _remedies(told: History) -> str:
    return "\n".join(dict.fromkeys(_REMEDIES[gap.kind] for gap in told.gaps if gap.prevents_proof))


def _recovery_remedies(told: History) -> str:
    remedies = (
        "repeat each lost revocation in the recovered pool, and verify a new export of it"
        if each.has_source
        else "add the latest export of the recovery's source; without one, review its keys and roles by hand"
        for each in told.recoveries
        if each.may_lack_revocations
    )
    return "\n".join(dict.fromkeys(remedies))
