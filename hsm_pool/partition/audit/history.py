"""Stores the numbered, hash-chained checkpoints of one partition's log on its disk.

A checkpoint is synced to disk before any peer sees it, so a checkpoint number is never used twice.
"""

from __future__ import annotations

import errno
import os
import threading
from pathlib import Path
from typing import Any

import structlog

from hsm_pool.common.files.atomic_write import fsync_path
from hsm_pool.partition.audit import files
from hsm_pool.partition.audit.checkpoint import FIRST_PREVIOUS, Checkpoint, CheckpointInvalid, Note, SignerKey
from security_domain.encoding import canonical

_log = structlog.get_logger()
_FILE_BYTES = 4 * 1024 * 1024


class CheckpointHistory:
    """Stores checkpoints, their cosignatures and the signers' keys in append-only files. Thread-safe."""

    def __init__(self, directory: Path) -> None:
        self._directory = directory
        self._lock = threading.Lock()
        self._file: int | None = None
        self._path = directory
        self._written_bytes = 0
        self._signers: dict[tuple[str, bytes], SignerKey] = {}
        """The signers that the current file lists, keyed by name and public key.

        The name alone is not unique, because a partition that lost its disk reuses its earlier signer names.
        """
        self.newest: Note | None = None
        self.newest_cosigned: Note | None = None
        """The newest checkpoint that has a cosignature, with all cosignatures received."""
        existing = files.list_files(directory, files.CHECKPOINTS)
        # If the last file is still empty, the newest checkpoint is in the file before it.
        for path in existing[-2:-1]:
            for line in files.read_lines(path):
                self._load_line(line, path)
        if existing:
            self._resume(existing[-1])

    def _resume(self, path: Path) -> None:
        self._signers.clear()
        valid_bytes = 0
        for line in files.read_lines(path):
            valid_bytes += len(line) + 1
            self._load_line(line, path)
        os.truncate(path, valid_bytes)
        # This incarnation has a new key, which is written with its first checkpoint.
        self._open(path)

    def _open(self, path: Path) -> None:
        self._file = os.open(path, os.O_WRONLY | os.O_CREAT | os.O_APPEND, 0o600)
        self._path = path
        self._written_bytes = os.fstat(self._file).st_size

    def lost_file(self) -> Path | None:
        """Return the open file if it was deleted or overwritten."""
        with self._lock:
            if self._file is not None and files.is_lost(self._file, self._written_bytes):
                return self._path
        return None

    def _load_line(self, line: bytes, path: Path) -> None:
        try:
            self._load_entry(files.parse(line, path.name))
        except (files.Unreadable, CheckpointInvalid, ValueError, KeyError, TypeError):
            _log.error("skipping a damaged audit checkpoint; run mhsm audit verify", file=path.name)

    def _load_entry(self, value: dict[str, Any]) -> None:
        if "signer" in value:
            signer = SignerKey.from_document(value["signer"])
            self._signers[signer.name, signer.public_key] = signer
        elif "checkpoint" in value:
            self.newest = Note.parse(value["checkpoint"])
        elif self.newest and value["number"] == self.newest.checkpoint.number:
            self.newest = self.newest_cosigned = self.newest.with_cosignatures(value["cosignatures"])

    def newest_and_signers(self) -> tuple[Note | None, list[SignerKey]]:
        """Return the newest checkpoint and the public keys of its signers.

        The result can lack a signer's key just after a new checkpoint file has been started. At that point,
        the newest checkpoint and its signers' keys are still in the previous file.
        """
        with self._lock:
            if self.newest is None:
                return None, []
            lines = self.newest.signatures
            keys = self._signers.values()
            return self.newest, [key for key in keys if any(key.is_named_by(line) for line in lines)]

    def next(self, origin: str, size: int, root: bytes) -> Checkpoint:
        """Build the successor of the newest stored checkpoint, without storing it."""
        before = self.newest.checkpoint if self.newest else None
        number, previous = (before.number + 1, before.digest) if before else (1, FIRST_PREVIOUS)
        return Checkpoint(origin, size, root, number, previous)

    def append(self, note: Note, signer: SignerKey) -> None:
        """Append a signed checkpoint and make it durable.

        Raises:
            OSError: The write failed; the checkpoint was not stored.
        """
        with self._lock:
            if self._file is not None and os.fstat(self._file).st_size >= _FILE_BYTES:
                os.close(self._file)
                self._file = None
            if self._file is None:
                self._open(self._directory / files.checkpoints_name(note.checkpoint.number))
                self._signers.clear()
                fsync_path(self._directory)
            self._write({"checkpoint": note.text}, signer)
            self.newest = note

    def append_cosignature(self, note: Note, line: str, signer: SignerKey) -> None:
        """Append a cosignature of the newest checkpoint.

        Raises:
            OSError: The write failed.
        """
        with self._lock:
            if self.newest is None or self.newest.checkpoint != note.checkpoint:
                return
            self._write({"number": note.checkpoint.number, "cosignatures": [line]}, signer)
            self.newest = self.newest_cosigned = self.newest.with_cosignatures([line])

    def _write(self, entry: dict[str, Any], signer: SignerKey) -> None:
        """Append an entry and sync it, after the signer's public key if the current file lacks that."""
        assert self._file is not None
        data = canonical(entry) + b"\n"
        if (signer.name, signer.public_key) not in self._signers:
            data = canonical({"signer": signer.document()}) + b"\n" + data
        before = os.fstat(self._file).st_size
        try:
            if os.write(self._file, data) != len(data):
                raise OSError(errno.ENOSPC, "the checkpoint was only partially written")
            os.fsync(self._file)
        except OSError:
            os.ftruncate(self._file, before)
            raise
        self._written_bytes += len(data)
        self._signers[signer.name, signer.public_key] = signer

    def first_retained(self, first_record: int) -> int:
        """Return the number of the oldest checkpoint to retain, given the oldest retained record."""
        existing = files.list_files(self._directory, files.CHECKPOINTS)
        while len(existing) > 1 and _first_size(existing[1]) <= first_record:
            del existing[0]
        newest = self.newest.checkpoint.number if self.newest else 1
        return min(files.first_in_name(existing[0]), newest) if existing else 1

    def remove_before(self, number: int) -> None:
        """Remove the checkpoint files that start before this checkpoint number.

        Raises:
            OSError: A file could not be removed. The next call tries again.
        """
        for path in files.list_files(self._directory, files.CHECKPOINTS):
            if files.first_in_name(path) < number:
                path.unlink()

    def close(self) -> None:
        with self._lock:
            if self._file is not None:
                os.close(self._file)
                self._file = None


def _first_size(path: Path) -> int:
    for line in files.read_lines(path):
        value = files.parse(line, path.name)
        if "checkpoint" in value:
            try:
                return Note.parse(value["checkpoint"]).checkpoint.size
            except CheckpointInvalid as error:
                raise files.Unreadable(f"{path.name}: {error}") from None
    return 0
