"""The append-only audit log on a partition's disk. It supports the pool's audit guarantee (G7).

``append`` returns once the kernel has the record, so records survive kill -9. A background thread syncs the
file to disk within 100 ms. A checkpoint (a signed statement of the log's size and root hash) covers only
records that are already synced, so a crash cannot leave a log shorter than its checkpoint. A log that is
shorter than its checkpoint must therefore have been truncated.

The failure policy decides what happens if a record cannot be written. Under the ``stop`` policy, the
operation fails. Under the ``continue`` policy, it proceeds and the record is counted as lost. A failed write
leaves no partial record in the file.
"""

from __future__ import annotations

import errno
import os
import threading
import uuid
from collections.abc import Callable, Sequence
from pathlib import Path
from typing import Literal, TypeVar

import structlog

from hsm_pool import limits
from hsm_pool.common.files.atomic_write import fsync_path
from hsm_pool.errors import AuditUnavailable
from hsm_pool.partition.audit import files, framing, reopening
from hsm_pool.partition.audit.files import FileSummary, Header
from hsm_pool.partition.audit.record import own_record
from hsm_pool.partition.audit.summary import Summary
from hsm_pool.partition.audit.tree import Forgotten, Tree, leaf_hash

_log = structlog.get_logger()
_SYNC_SECONDS = 0.05
"""How long records are batched before a sync."""
_NOTE_CHECKPOINT = b'"operationName":"NoteCheckpoint"'
_RETRY_SECONDS = 0.25
"""Interval between retries after a write failure."""
_UNHASHED_MAX = 128
"""How many records are collected before they are added to the Merkle tree.

Adding them in groups costs much less than adding one per request.
"""


T = TypeVar("T")
OnFailure = Literal["stop", "continue"]


class AuditLog:
    """The audit log of one partition. Thread-safe; :meth:`close` stops its background sync thread.

    No other writer may use ``directory``. The log rotates to a new file at ``file_bytes``.
    """

    def __init__(
        self,
        directory: Path,
        identity: str,
        partition: int,
        on_failure: OnFailure = "stop",
        file_bytes: int = limits.AUDIT_FILE_BYTES,
    ) -> None:
        self.directory = directory
        self.lost = 0
        self.is_lost = False
        """Whether a file was deleted or overwritten while it was open, so that new records would be lost."""
        self.log_id = ""
        self.sequence = 0
        self.synced_size = 0
        self.file = directory / files.records_name(0)
        """The file that records are currently appended to."""
        self.noteworthy_size = 0
        """The log's size up to its newest record, not counting records that only audit a checkpoint commit.

        Ignoring those records prevents each checkpoint commit from triggering another one.
        """
        self._identity, self._partition = identity, partition
        self._on_failure = on_failure
        self._file_bytes = file_bytes
        self._failure = ""
        self._broken = False
        self._synced = threading.Condition()
        self._lock = threading.Lock()
        self._stopping = threading.Event()
        self._dirty = threading.Event()
        self._rotated: list[int] = []
        self._size = 0
        self._unhashed: list[bytes] = []
        """The records that have been written to the file but not yet added to the Merkle tree."""
        self._summary = Summary()
        """The summary of the current file, without the unhashed records."""
        directory.mkdir(mode=0o700, parents=True, exist_ok=True)
        self._open()
        self._thread = threading.Thread(target=self._run, name="audit-sync", daemon=True)
        self._thread.start()

    def close(self) -> None:
        """Sync the log and stop its thread. No record can be appended afterwards."""
        self._stopping.set()
        self._dirty.set()
        self._thread.join()
        self._sync()
        with self._lock:
            self._failure, self._broken = "the partition is stopping", True
            os.close(self._file)

    # -- appending -----------------------------------------------------------------------

    @property
    def failure(self) -> str:
        """The reason that records cannot be written, or "" if they can."""
        return self._failure

    @property
    def refuses(self) -> bool:
        """Whether operations must currently be rejected because their audit records cannot be written."""
        return bool(self._failure) and self._on_failure == "stop"

    @property
    def size(self) -> int:
        return self._size

    def check(self) -> None:
        """Check that an operation can be audited before it starts.

        Raises:
            AuditUnavailable: The log cannot be written, and the failure policy is ``stop``.
        """
        if self.refuses:
            raise AuditUnavailable(f"the audit log cannot be written: {self._failure}")

    def append(self, *records: bytes) -> None:
        """Append records; when this returns they survive kill -9.

        Raises:
            AuditUnavailable: The write failed, and the failure policy is ``stop``.
        """
        with self._lock:
            self._append(records)
            self.noteworthy_size = self._size

    def append_mutations(self, sequence: int, records: Sequence[bytes]) -> None:
        """Append the audit records of the committed transaction whose sequence number is ``sequence``.

        Do nothing if the log has already recorded that transaction or a later one.

        Raises:
            AuditUnavailable: The write failed, and the failure policy is ``stop``.
        """
        with self._lock:
            if sequence <= self.sequence:
                return
            if self.sequence + 1 < sequence:
                gap = own_record(
                    "AuditChainGap",
                    self._identity,
                    self._partition,
                    first=self.sequence + 1,
                    last=sequence - 1,
                )
                records = [gap, *records]
            self._append(records, sequence)
            self.sequence = sequence
            # Committing a checkpoint to the store is a mutation too. It must not trigger another one.
            if not all(_NOTE_CHECKPOINT in record for record in records):
                self.noteworthy_size = self._size

    def _append(self, records: Sequence[bytes], sequence: int = 0) -> None:
        if not self._failure:
            try:
                self._write(records)
            except OSError as error:
                self._fail(os.strerror(error.errno or errno.EIO))
            else:
                # Set before rotating, because the next file's header contains it.
                self.sequence = max(self.sequence, sequence)
                if not self._dirty.is_set():
                    self._dirty.set()
                if self._offset >= self._file_bytes:
                    self._rotate()
                return
        if self._on_failure == "stop":
            raise AuditUnavailable(f"the audit log cannot be written: {self._failure}")
        self.lost += len(records)

    def _write(self, records: Sequence[bytes]) -> None:
        """Append the records to the log file. If the write is incomplete, undo it and raise OSError."""
        data = b"\n".join([*records, b""])
        written = os.write(self._file, data)
        if written != len(data):
            # Remove the partial record. A short write reports no error, so assume a full disk.
            try:
                os.ftruncate(self._file, self._offset)
            except OSError:
                self._fail("a partially written record could not be removed", broken=True)
            raise OSError(errno.ENOSPC, os.strerror(errno.ENOSPC))
        self._offset += written
        self._size += len(records)
        self._unhashed += records
        if len(self._unhashed) >= _UNHASHED_MAX:
            self._current_tree()

    def _current_tree(self) -> Tree:
        """Return the Merkle tree after hashing the new records into it. The caller must hold the lock."""
        self._summary = self._summary.merge(Summary.of(self._unhashed))
        for record in self._unhashed:
            self._tree.append(leaf_hash(record))
        self._unhashed.clear()
        return self._tree

    def _fail(self, reason: str, *, broken: bool = False) -> None:
        if self._broken:
            return
        if not self._failure:
            _log.error("audit log cannot be written", reason=reason, operations=self._on_failure)
        self._failure, self._broken = reason, broken
        self._dirty.set()

    def check_files(self, lost_checkpoints: Path | None = None) -> None:
        """Stop writing if the open record file is lost. The kernel accepts writes to a deleted file.

        ``lost_checkpoints`` is the checkpoint file, if the same has happened to that.
        """
        with self._lock:
            if self._broken:
                return
            file = self.file if files.is_lost(self._file, self._offset) else lost_checkpoints
            if file:
                self.is_lost = True
                name = f"nodes/{self._partition}/{file.parent.name}/{file.name}"
                self._fail(f"{name} was deleted or overwritten", broken=True)

    def _fail_sync(self, error: OSError) -> None:
        # After a failed sync, it is unknown what is on disk. Only a restart rereads the file.
        self._fail(f"{os.strerror(error.errno or errno.EIO)}; restart the partition", broken=True)

    # -- files ---------------------------------------------------------------------------

    def _open(self) -> None:
        """Open the newest record file for appending, or create a new log if there is none."""
        existing = files.list_files(self.directory, files.RECORDS)
        if not existing:
            self.log_id, self.sequence, self._tree = uuid.uuid4().hex, 0, Tree()
            self._begin_file()
            self._append([own_record("AuditLogCreate", self._identity, self._partition)])
            return
        path = existing[-1]
        header = files.read_header(path)
        records = reopening.remove_unfinished_write(path)
        self.log_id = header.log_id
        self.sequence = reopening.last_sequence(header.sequence, records)
        self._tree = Tree(header.first, header.frontier)
        for record in records:
            self._tree.append(leaf_hash(record))
        self._summary = Summary.of(records)
        self.file, self._size = path, self._tree.size
        self._file = os.open(path, os.O_WRONLY | os.O_APPEND)
        self._offset = os.fstat(self._file).st_size
        # A killed process may have left unsynced records. Sync now, so that a checkpoint can cover them.
        self._dirty.set()

    def _begin_file(self) -> None:
        frontier = self._current_tree().frontier()
        previous = FileSummary(files.first_in_name(self.file), self._summary) if self._size else None
        header = Header(self.log_id, self._size, frontier, self.sequence, previous).line()
        path = self.directory / files.records_name(self._size)
        # Create the file atomically, because a file without its header cannot be hashed.
        temporary = path.with_suffix(".new")
        descriptor = os.open(temporary, os.O_WRONLY | os.O_CREAT | os.O_TRUNC | os.O_APPEND, 0o600)
        try:
            if os.write(descriptor, header) != len(header):
                raise OSError(errno.ENOSPC, os.strerror(errno.ENOSPC))
            os.fsync(descriptor)
            temporary.rename(path)
            fsync_path(self.directory)
        except OSError:
            os.close(descriptor)
            for partial in (temporary, path):
                partial.unlink(missing_ok=True)
            raise
        self.file, self._file, self._offset = path, descriptor, len(header)
        self._summary = Summary()

    def _rotate(self) -> None:
        """Start a new record file. If that fails, for example on a full disk, keep using the current file."""
        finished = self._file
        try:
            os.fdatasync(finished)  # the next file's header commits to all earlier records
        except OSError as error:
            self._fail_sync(error)
            return
        try:
            self._begin_file()
        except OSError as error:
            _log.warning("audit log rotation failed", reason=os.strerror(error.errno or 0))
            self._file_bytes += limits.AUDIT_FILE_BYTES
            return
        self._rotated.append(finished)
        existing = files.list_files(self.directory, files.RECORDS)
        if len(existing) > 1:
            self._tree.forget(files.first_in_name(existing[-2]))

    # -- syncing -------------------------------------------------------------------------

    def _run(self) -> None:
        while not self._stopping.is_set():
            if self._broken:
                self._stopping.wait()
            elif self._failure:
                self._stopping.wait(_RETRY_SECONDS)
                self._retry_write()
            else:
                self._dirty.wait()
                # Records that arrive meanwhile share the sync.
                self._stopping.wait(_SYNC_SECONDS)
                self._sync()

    def _retry_write(self) -> None:
        with self._lock:
            reason, self._failure = self._failure, ""
            resumed = own_record("AuditLogResume", self._identity, self._partition, lostRecords=self.lost)
            try:
                self._write([resumed])
            except OSError:
                self._failure = reason
                return
            self._dirty.set()
        _log.info("audit log can be written again", lost=self.lost)

    def _sync(self) -> None:
        self._dirty.clear()
        self.check_files()
        with self._lock:
            rotated, self._rotated = self._rotated, []
            current, size = self._file, self._size
        try:
            for descriptor in (*rotated, current):
                os.fdatasync(descriptor)
        except OSError as error:
            with self._lock:
                self._fail_sync(error)
            return
        finally:
            for descriptor in rotated:
                os.close(descriptor)
        with self._synced:
            self.synced_size = max(self.synced_size, size)
            self._synced.notify_all()

    def wait_synced(self, size: int, timeout_seconds: float) -> bool:
        """Wait until the log's first ``size`` records are synced to disk. Return False on timeout."""
        with self._synced:
            return self._synced.wait_for(lambda: self.synced_size >= size, timeout_seconds)

    # -- proofs --------------------------------------------------------------------------

    def consistency_proof(self, old_size: int, size: int) -> tuple[bytes, ...]:
        """Return a Merkle proof that the log's first ``size`` records extend its first ``old_size`` records.

        Raises:
            Forgotten: Files that the proof needs were removed.
        """
        return self._proof(old_size, lambda tree: tree.consistency_proof(old_size, size))

    def inclusion_proof(self, index: int, size: int) -> tuple[bytes, ...]:
        """Return a Merkle proof that the record at ``index`` is among the log's first ``size`` records.

        Raises:
            Forgotten: The record's file was removed.
        """
        return self._proof(index, lambda tree: tree.inclusion_proof(index, size))

    def root_of(self, size: int) -> bytes:
        """Return the Merkle root hash of the log's first ``size`` records, reading from disk if necessary.

        Raises:
            Forgotten: The files that are needed to compute this root hash were removed.
        """
        return self._proof(size, lambda tree: tree.root(size))

    def _proof(self, index: int, prove: Callable[[Tree], T]) -> T:
        with self._lock:
            try:
                return prove(self._current_tree())
            except Forgotten:
                size = self._size
        # Older proofs are computed from the files, which takes seconds per million records.
        try:
            return prove(self._read_tree(index, size))
        except FileNotFoundError:
            raise Forgotten from None

    def _read_tree(self, index: int, size: int) -> Tree:
        """Rebuild the tree from disk, starting at the file that contains the record at ``index``.

        Raises:
            Forgotten: That file was removed.
            Unreadable: A file is damaged.
        """
        existing = files.list_files(self.directory, files.RECORDS)
        headers = [files.read_header(path) for path in existing]
        if headers[0].first > index:
            raise Forgotten  # fail before hashing up to a gibibyte of records
        start = max(number for number, header in enumerate(headers) if header.first <= index)
        tree = Tree(headers[start].first, headers[start].frontier)
        for path in existing[start:]:
            for _, record in framing.read_records(path):
                if tree.size == size:
                    break
                tree.append(leaf_hash(record))
        if tree.size < size:
            raise files.Unreadable(f"records are missing from {existing[start].name} or a later file")
        return tree
