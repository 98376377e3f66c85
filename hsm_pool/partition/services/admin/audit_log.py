"""Read-only access to one partition's audit log, for administrators."""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import dataclass

from hsm_pool import limits
from hsm_pool.errors import AuditRecordNotFound, InvalidField
from hsm_pool.partition.audit import export, query
from hsm_pool.partition.audit.checkpoint import SignerKey
from hsm_pool.partition.audit.export import ExportPage
from hsm_pool.partition.audit.query import Filter, Page
from hsm_pool.partition.audit.tree import Forgotten, leaf_hash
from hsm_pool.partition.runtime.partition import Partition

_PAGE_RECORDS = 100


@dataclass(frozen=True, slots=True)
class NewestCheckpoint:
    text: str
    """The signed checkpoint; empty until the first one is written."""
    size: int
    lost_records: int
    failure: str
    first_index: int
    noted: Sequence[str]
    """The checkpoints that are recorded in the pool's transaction chain."""
    signers: Sequence[SignerKey]


@dataclass(frozen=True, slots=True)
class InclusionProof:
    """A proof that an audit record is included in the log's Merkle tree of ``size`` records."""

    leaf_hash: bytes
    size: int
    root: bytes
    proof: Sequence[bytes]


@dataclass(frozen=True, slots=True)
class ConsistencyProof:
    """A proof that the audit log's Merkle tree of ``size`` records extends an older, smaller tree."""

    size: int
    root: bytes
    proof: Sequence[bytes]


class AuditRecords:
    def __init__(self, partition: Partition) -> None:
        self._partition = partition
        self._trail = partition.audit

    def query(self, record_filter: Filter, start: int, size: int) -> Page:
        """Return a page of the records from index ``start``. A ``size`` of 0 selects the default.

        Raises:
            InvalidField: A filter value is too long or malformed.
        """
        bounded = record_filter.validated()
        size = min(size, limits.AUDIT_PAGE_RECORDS_MAX)
        return query.page(self._trail.reader, start, self._trail.log.size, size or _PAGE_RECORDS, bounded)

    def checkpoint(self) -> NewestCheckpoint:
        """Return the audit log's latest signed checkpoint, together with the log's status."""
        trail = self._trail
        newest, signers = trail.history.newest_and_signers()
        return NewestCheckpoint(
            text=newest.text if newest else "",
            size=trail.log.size,
            lost_records=trail.log.lost,
            failure=trail.failure(),
            first_index=query.first_index(trail.log.directory),
            noted=self._partition.noted_checkpoints(),
            signers=signers,
        )

    def inclusion_proof(self, index: int, size: int) -> InclusionProof:
        """Prove that a record is in the tree of ``size`` records, or of the latest checkpoint if it is 0.

        Raises:
            AuditRecordNotFound: The record does not exist or is no longer retained.
        """
        size = self._size(size)
        if index >= size:
            raise AuditRecordNotFound(f"the record index must be less than the tree size, {size}")
        log = self._trail.log
        try:
            proof = log.inclusion_proof(index, size)
            record = next(self._trail.reader.records(index, log.size), None)
            if record is None or record[0] != index:
                raise Forgotten
            return InclusionProof(leaf_hash(record[1]), size, log.root_of(size), proof)
        except Forgotten:
            raise AuditRecordNotFound("the audit record is no longer retained") from None

    def consistency_proof(self, old_size: int, size: int) -> ConsistencyProof:
        """Prove that the log was only appended to between two sizes. 0 stands for the latest checkpoint.

        Raises:
            InvalidField: ``old_size`` exceeds ``size``, or ``size`` exceeds the number of records in the log.
            AuditRecordNotFound: The records that the proof needs are no longer retained.
        """
        size = self._size(size)
        if old_size > size:
            raise InvalidField(f"old_size must be at most size ({size}), got {old_size}", field="old_size")
        log = self._trail.log
        try:
            return ConsistencyProof(size, log.root_of(size), log.consistency_proof(old_size, size))
        except Forgotten:
            raise AuditRecordNotFound("the audit records for that tree size are no longer retained") from None

    def export_log(self, page_token: str) -> ExportPage:
        return export.log_page(self._trail.log.directory, page_token)

    def export_peers(self, page_token: str) -> ExportPage:
        """Return one page of an export of the audit checkpoints that other partitions sent to this one."""
        return export.peers_page(self._trail.log.directory, page_token)

    def _size(self, size: int) -> int:
        """Validate a requested tree size. For 0, return the size at the latest checkpoint."""
        if size > self._trail.log.size:
            raise InvalidField(
                f"size must not exceed the number of records in the audit log, got {size}", field="size"
            )
        newest = self._trail.history.newest
        return size or (newest.checkpoint.size if newest else 0)
