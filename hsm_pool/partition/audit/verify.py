"""Verifies audit logs offline, either on a partition's disk or in an export.

This module supports the pool's audit guarantee (G7).

The records of each log are hashed once, in order, and each checkpoint's root hash must match the Merkle root
of the records that it covers. Three kinds of checkpoint are checked: the log's own, those that other
partitions stored when they cosigned, and those saved in backups and ceremony records. A checkpoint that is
stored outside its own log is called an anchor. The check is equivalent to verifying a consistency proof
between every pair of checkpoints.
"""

from __future__ import annotations

import bisect
from collections.abc import Callable, Collection, Iterable, Mapping
from itertools import pairwise
from pathlib import Path
from types import MappingProxyType

from cryptography import x509

from hsm_pool.common.audit.audit_export import PEERS_AFTER
from hsm_pool.limits import PARTITIONS
from hsm_pool.partition.audit import files, lost_logs
from hsm_pool.partition.audit.checkpoint import (
    Checkpoint,
    CheckpointInvalid,
    Note,
    SignerKey,
    VerifyEd25519,
    origin,
    verify_with_openssl,
)
from hsm_pool.partition.audit.checkpoint_lines import CheckpointLines
from hsm_pool.partition.audit.comparison import Comparison
from hsm_pool.partition.audit.cosignatures import Cosignatures
from hsm_pool.partition.audit.coverage import Coverage, seal_violations
from hsm_pool.partition.audit.files import Unreadable
from hsm_pool.partition.audit.lost_logs import Anchor
from hsm_pool.partition.audit.mutations import Mutations
from hsm_pool.partition.audit.report import Finding, LogReport, Report
from hsm_pool.partition.audit.retention import Claims
from hsm_pool.partition.audit.signers import Signers
from hsm_pool.partition.audit.summary import Summary
from hsm_pool.partition.audit.tree import Tree, leaf_hash
from hsm_pool.partition.audit.witness import read_peers

_OWN = "the log"
"""The source label for checkpoints that are stored in the log itself."""

Progress = Callable[[int], None]
"""A progress callback. It receives the number of bytes hashed since it was last called."""
Observe = Callable[[int, int, bytes, int], None]
"""Receives a record's partition, index and line, and the sequence of its transaction, or 0 if it has none."""


class Verifier:
    """Verifies the logs of one pool.

    ``progress`` is called with the number of bytes hashed, and ``ed25519`` verifies each signature.
    ``observe`` gets each record that a checkpoint covers, before the record is proved.
    """

    def __init__(
        self,
        pool_id: str,
        root: x509.Certificate,
        progress: Progress = lambda _: None,
        ed25519: VerifyEd25519 = verify_with_openssl,
        observe: Observe | None = None,
    ) -> None:
        self._pool_id, self._progress, self._observe = pool_id, progress, observe
        self._report = Report()
        self._signers = Signers(pool_id, root, ed25519)
        self._refused: dict[tuple[int, str], None] = {}
        """The signer keys that failed verification, as (partition whose files list the key, reason)."""
        self._mutations = Mutations(self._add_finding)
        self._cosignatures = Cosignatures()
        self._claims = Claims()
        self._present: dict[int, str | None] = {}
        """The name (checkpoint origin) of each partition's current log, or None if the log is unreadable."""

    def verify(
        self,
        directories: dict[int, Path],
        kept: Iterable[tuple[str, str]] = (),
        known_lost: Collection[str] = (),
        unread: Collection[int] = (),
        seals: Mapping[int, int] = MappingProxyType({}),
    ) -> Report:
        """Verify each audit log against its own checkpoints, the other logs and checkpoints saved elsewhere.

        Args:
            directories: The log directory of each partition. A missing directory is reported as a problem.
            kept: Checkpoints saved elsewhere, such as in backups, as (signed checkpoint, where it was
                stored).
            known_lost: Ids of logs whose loss the operator has acknowledged; their loss is not reported as a
                problem.
            unread: The partitions that were out of service when the logs were collected.
            seals: The size at which each log is said to be sealed. Such a claim only adds checks.
        """
        self._report.unread = sorted(unread)
        directories = {index: path for index, path in directories.items() if index not in unread}
        for partition, directory in sorted(directories.items()):
            self._collect_signers(partition, directory)
        if self._refused and not self._signers.has_keys():
            # Otherwise each signature would be a finding.
            _, why = next(iter(self._refused))
            self._add_finding(
                -1,
                f"{why}; no other signer is certified under this root either. The root belongs to another "
                "owner, or the logs are forged; nothing else was verified",
            )
            return self._report
        for partition, why in self._refused:
            self._add_finding(partition, why)
        anchors = [*self._witness_anchors(directories), *self._external_anchors(kept)]
        anchors = [anchor for anchor in anchors if anchor.checkpoint.partition not in unread]
        for partition in range(PARTITIONS):
            own_anchors = [anchor for anchor in anchors if anchor.checkpoint.partition == partition]
            if partition in directories:
                self._verify_log(partition, directories[partition], own_anchors, seals.get(partition))
            elif not own_anchors and partition not in unread:
                self._add_finding(partition, "there is no log")
        self._report.lost = lost_logs.find(anchors, self._present, known_lost)
        for lost in self._report.lost:
            if not lost.known:
                self._add_finding(lost.checkpoint.partition, lost.description, is_lost_log=True)
        self._check_removals()
        self._check_witnesses(directories)
        self._report.repeated_names = self._signers.repeated_names()
        self._mutations.compare_spans(log.sequences for log in self._report.logs)
        return self._report

    def _add_finding(self, partition: int, what: str, *, is_lost_log: bool = False) -> None:
        # The text contains untrusted file content and is printed to a terminal.
        shown = "".join(letter if letter.isprintable() else "\ufffd" for letter in what)
        self._report.findings.append(Finding(partition, shown, is_lost_log))

    # -- external checkpoints ------------------------------------------------------------

    def _collect_signers(self, partition: int, directory: Path) -> None:
        documents: list[dict[str, str]] = []
        try:
            for path in files.list_files(directory, files.CHECKPOINTS):
                lines = [line for line in files.read_lines(path) if line.startswith(b'{"signer"')]
                documents.extend(files.parse(line, path.name)["signer"] for line in lines)
            for name in (files.PEERS, PEERS_AFTER):
                if (directory / name).exists():
                    documents.extend(
                        key for entry in read_peers(directory / name) for key in entry["signers"]
                    )
        except (Unreadable, OSError, KeyError, TypeError) as error:
            self._add_finding(partition, str(error))
        for document in documents:
            try:
                self._signers.trust(SignerKey.from_document(document))
            except CheckpointInvalid as error:
                self._refused[partition, str(error)] = None

    def _witness_anchors(self, directories: dict[int, Path]) -> list[Anchor]:
        return [
            Anchor(checkpoint, f"partition {witness}")
            for witness, directory in sorted(directories.items())
            for checkpoint in self._read_witnessed(witness, directory / files.PEERS)
        ]

    def _read_witnessed(self, witness: int, path: Path) -> list[Checkpoint]:
        """Verify and return the checkpoints that partition ``witness`` stored when it cosigned them."""
        checkpoints: list[Checkpoint] = []
        if not path.exists():
            return checkpoints
        try:
            for entry in read_peers(path):
                note = Note.parse(entry["checkpoint"])
                self._signers.check_note(note, note.checkpoint.partition)
                checkpoints.append(note.checkpoint)
        except (Unreadable, CheckpointInvalid, OSError) as error:
            self._add_finding(witness, f"{path.name}: {error}")
        return checkpoints

    def _check_witnesses(self, directories: dict[int, Path]) -> None:
        """Check that each partition still stores the checkpoints that it cosigned.

        Call this after all logs have been read.
        """
        for witness, directory in sorted(directories.items()):
            path = directory / PEERS_AFTER
            known = self._read_witnessed(witness, path if path.exists() else directory / files.PEERS)
            for what in self._cosignatures.forgotten(witness, known):
                self._add_finding(witness, what)

    def _external_anchors(self, kept: Iterable[tuple[str, str]]) -> list[Anchor]:
        anchors: list[Anchor] = []
        for text, source in kept:
            try:
                # Anchors are trusted as given, because their signing keys may have been lost with the log.
                anchors.append(Anchor(Note.parse(text).checkpoint, source))
            except CheckpointInvalid as error:
                self._add_finding(-1, f"{source}: {error}")
        return anchors

    # -- one log -------------------------------------------------------------------------

    def _verify_log(self, partition: int, directory: Path, anchors: list[Anchor], seal: int | None) -> None:
        report = LogReport(partition, str(directory))
        self._report.logs.append(report)
        paths = files.list_files(directory, files.RECORDS) if directory.is_dir() else []
        if not paths:
            if not anchors or seal is not None:
                self._add_finding(partition, "there is no log")
            return
        self._present[partition] = None
        comparison = Comparison()
        try:
            header = files.read_header(paths[0])
            report.log_id, report.first_record = header.log_id, header.first
            name = origin(self._pool_id, partition, header.log_id)
            self._present[partition] = name
            checkpoints = self._checkpoints(report, directory, name)
            own_anchors = [anchor for anchor in anchors if anchor.checkpoint.origin == name]
            self._check_missing(partition, checkpoints, own_anchors)
            roots = [Anchor(checkpoint, _OWN) for checkpoint in checkpoints] + own_anchors
            coverage = Coverage()
            if self._verify_records(report, paths, roots, comparison, coverage):
                coverage.describe(report, claims_seal=seal is not None)
                for what in seal_violations(report, seal) if seal is not None else ():
                    self._add_finding(partition, what)
        except (Unreadable, OSError) as error:
            self._add_finding(partition, str(error))
        for what in comparison.findings():
            self._add_finding(partition, what)
        self._report.beyond |= comparison.sources_beyond()

    def _checkpoints(self, report: LogReport, directory: Path, name: str) -> list[Checkpoint]:
        """Return a log's checkpoints after checking that each is signed and follows the previous one."""
        lines = CheckpointLines(name, report.partition, self._signers, self._cosignatures)
        for path in files.list_files(directory, files.CHECKPOINTS):
            for line in files.read_lines(path):
                if error := lines.error_in(line, path.name):
                    self._add_finding(report.partition, error)
        checkpoints = lines.found
        report.checkpoints = len(checkpoints)
        report.cosigned = len(lines.cosigned)
        report.last_cosigned = max(
            (each.size for each in checkpoints if each.number in lines.cosigned), default=0
        )
        if checkpoints:
            report.first_checkpoint = checkpoints[0].number
        else:
            self._add_finding(report.partition, "there is no checkpoint")
        return checkpoints

    def _check_missing(self, partition: int, checkpoints: list[Checkpoint], anchors: list[Anchor]) -> None:
        """Check that each checkpoint held by a peer or a backup is also in the log's own checkpoint files.

        Checkpoints older than the oldest one in those files are skipped, because they may have been deleted
        to keep the log within its size limit.
        """
        shown = {checkpoint.number: checkpoint for checkpoint in checkpoints}
        first = min(shown, default=1)
        for anchor in anchors:
            number = anchor.checkpoint.number
            if number not in shown and number >= first:
                self._add_finding(partition, f"checkpoint {number}, which {anchor.source} holds, was dropped")
            elif number in shown and shown[number] != anchor.checkpoint:
                self._add_finding(
                    partition, f"{anchor.source} holds a different version of checkpoint {number}"
                )

    def _verify_records(
        self,
        report: LogReport,
        paths: list[Path],
        roots: list[Anchor],
        comparison: Comparison,
        coverage: Coverage,
    ) -> bool:
        """Hash all records, and compare each checkpoint with the Merkle root of the records it covers.

        Return whether the last file was reached.
        """
        partition, observe = report.partition, self._observe
        signed = max((own.checkpoint.size for own in roots if own.source == _OWN), default=0)
        first = files.read_header(paths[0])
        tree = Tree(first.first, first.frontier)
        pending = sorted(roots, key=lambda anchor: anchor.checkpoint.size)
        # Checkpoints from before the oldest retained record cannot be compared.
        position = bisect.bisect_left(pending, first.first, key=lambda anchor: anchor.checkpoint.size)
        self._report.anchors_before += _count_external(pending[:position])
        begin = position
        mutations = self._mutations.for_log(partition, first.sequence)
        position = _compare(tree, pending, position, comparison)
        covered_sequence = first.sequence
        for before, path in pairwise([paths[0], *paths]):
            header = files.read_header(path)
            if header.log_id != first.log_id or header.first != tree.size:
                self._add_finding(
                    partition, f"{path.name}: records before it are missing, or it belongs to another log"
                )
                return False
            if header.frontier != tree.frontier() or (before != path and _misstates(header, before)):
                self._add_finding(partition, f"{path.name}: its header does not match the preceding records")
            for record in files.read_lines(path, skip_header=True):
                tree.append(leaf_hash(record))
                sequence = mutations.add_record(record, tree.size)
                if sequence:
                    self._claims.add_record(partition, record, sequence, tree.size)
                elif not record.startswith(b'{"'):
                    self._add_finding(partition, f"record {tree.size - 1} is not a JSON object")
                if tree.size <= signed:
                    coverage.add(record)
                    if observe:
                        observe(partition, tree.size - 1, record, sequence)
                if position < len(pending) and pending[position].checkpoint.size == tree.size:
                    reached = position
                    position = _compare(tree, pending, reached, comparison)
                    if any(anchor.source == _OWN for anchor in pending[reached:position]):
                        covered_sequence = mutations.span[1]
            tree.forget(tree.size)
            self._progress(path.stat().st_size)
        for anchor in pending[position:]:
            comparison.beyond(anchor, tree.size)
        compared = pending[begin:position]
        self._report.anchors += _count_external(compared)
        report.covered = max((own.checkpoint.size for own in compared if own.source == _OWN), default=0)
        report.records = tree.size - first.first
        mutations.end(report.covered)
        report.sequences = mutations.span
        self._claims.cover(partition, report.covered, covered_sequence)
        return True

    def _check_removals(self) -> None:
        """Report audit records and checkpoints that were deleted although the log had to retain them.

        Call this after all logs have been read.
        """
        for log in self._report.logs:
            boundary = self._claims.boundary(log.partition, log.log_id)
            if log.first_record > boundary.first_record:
                what = f"records {boundary.first_record} to {log.first_record - 1} were removed"
                self._add_finding(log.partition, what)
            if log.first_checkpoint > boundary.first_checkpoint:
                what = f"checkpoints {boundary.first_checkpoint} to {log.first_checkpoint - 1} were removed"
                self._add_finding(log.partition, what)


def _misstates(header: files.Header, before: Path) -> bool:
    """Return whether a header has a wrong summary of the file before it, which could hide records."""
    return header.previous is not None and header.previous.summary != Summary.of(
        files.read_lines(before, skip_header=True)
    )


def _compare(tree: Tree, pending: list[Anchor], position: int, comparison: Comparison) -> int:
    """Compare ``tree`` with the checkpoints of its size from ``position`` on, and return the next position.

    ``pending`` is sorted by tree size.
    """
    while position < len(pending) and pending[position].checkpoint.size == tree.size:
        comparison.compare(pending[position], tree.root())
        position += 1
    return position


def _count_external(anchors: list[Anchor]) -> int:
    """Count the checkpoints in ``anchors`` that come from outside the log, such as from peers or backups."""
    return sum(anchor.source != _OWN for anchor in anchors)
