"""Cosigns another partition's audit log checkpoint if it extends the last one seen for that log.

A partition that cosigns is called a witness. It stores the newest checkpoint of each log on its own disk. If
a log is later truncated, forked or deleted, it no longer matches that stored checkpoint, so the change can be
detected.
"""

from __future__ import annotations

import json
import threading
from collections.abc import Callable
from pathlib import Path
from typing import Any

from cryptography import x509

from hsm_pool import limits
from hsm_pool.common.files import json_files
from hsm_pool.common.files.atomic_write import write_atomically
from hsm_pool.errors import CheckpointRefused
from hsm_pool.partition.audit import files
from hsm_pool.partition.audit.checkpoint import Checkpoint, CheckpointInvalid, Note, Signer, SignerKey
from hsm_pool.partition.audit.tree import EMPTY_ROOT, ProofRefused, verify_consistency
from hsm_pool.partition.core.model import CheckpointRecord
from mhsm.peer.v1 import peer_pb2
from security_domain.versions import other_version


class Witness:
    """Cosigns checkpoints of other partitions. Thread-safe."""

    def __init__(self, directory: Path, pool_id: str, root: x509.Certificate, signer: Signer) -> None:
        self._path = directory / files.PEERS
        self._pool_id, self._root, self._signer = pool_id, root, signer
        self._lock = threading.Lock()
        self._seen: dict[str, dict[str, Any]] = {}
        if self._path.exists():
            for entry in read_peers(self._path):
                self._seen[entry["checkpoint"].partition("\n")[0]] = entry

    def newest(self) -> list[str]:
        """Return the newest checkpoint of each other partition's log, with this partition's cosignature."""
        with self._lock:
            return [entry["checkpoint"] for entry in self._seen.values()]

    def cosign(
        self, request: peer_pb2.CosignRequest, partition: int, committed: CheckpointRecord | None = None
    ) -> peer_pb2.CosignResponse:
        """Cosign another partition's checkpoint if it provably extends the last one cosigned for that log.

        If the request's consistency proof starts at a different log size than that last checkpoint, the
        response has no cosignature. It contains the expected size instead, so that the sender can retry.

        ``partition`` comes from the sender's TLS certificate, and ``committed`` is its last checkpoint in the
        store.

        Raises:
            CheckpointRefused: The checkpoint is not signed by that partition, or does not extend the last
                witnessed one, or the stored copy of that one is damaged.
        """
        key = SignerKey.from_message(request.signer)
        try:
            note = Note.parse(request.checkpoint)
            if key.check(self._root, self._pool_id) != partition or note.checkpoint.partition != partition:
                raise CheckpointRefused(
                    "the checkpoint or its signer belongs to another partition, not to the request's sender"
                )
            key.verify(note.checkpoint, note.signatures[0])
        except CheckpointInvalid as error:
            raise CheckpointRefused(str(error)) from None
        with self._lock:
            return self._cosign(request, note, key, committed)

    def _cosign(
        self, request: peer_pb2.CosignRequest, note: Note, key: SignerKey, committed: CheckpointRecord | None
    ) -> peer_pb2.CosignResponse:
        checkpoint = note.checkpoint
        entry = self._seen.get(checkpoint.origin)
        if entry is None:
            self._check_log_limit(checkpoint.partition)
            known_size, known_root = 0, EMPTY_ROOT
        else:
            try:
                stored = Note.parse(entry["checkpoint"]).checkpoint
            except CheckpointInvalid as error:
                raise CheckpointRefused(
                    f"the last cosigned checkpoint in the witness's {files.PEERS} is damaged: {error}"
                ) from None
            known = _proof_base(stored, committed)
            _check_order(known, checkpoint)
            known_size, known_root = known.size, known.root
        response = peer_pb2.CosignResponse(known_size=known_size, signer=self._signer.public.message())
        if request.old_size != known_size:
            return response
        _check_consistency(known_size, known_root, checkpoint, list(request.consistency_proof))
        line = self._signer.cosign(checkpoint)
        self._seen[checkpoint.origin] = {
            "checkpoint": Note(checkpoint, (note.signatures[0], line)).text,
            "signers": [key.document(), self._signer.public.document()],
        }
        # Persist the checkpoint before the other partition can rely on the cosignature.
        self._write()
        response.cosignature = line
        return response

    def _check_log_limit(self, partition: int) -> None:
        seen = [origin for origin in self._seen if f"/partition/{partition}/" in origin]
        if len(seen) >= limits.AUDIT_LOGS_MAX:
            raise CheckpointRefused(
                f"partition {partition} has reached the limit of {limits.AUDIT_LOGS_MAX} audit logs"
            )

    def _write(self) -> None:
        document = {"format": files.FORMAT, "logs": list(self._seen.values())}
        write_atomically(self._path, json.dumps(document, sort_keys=True, indent=1).encode() + b"\n")


def _proof_base(known: Checkpoint, committed: CheckpointRecord | None) -> Checkpoint:
    """Return the checkpoint from which another partition's next consistency proof must start.

    Normally this is ``known``, the newest checkpoint of that log that this partition has cosigned. If this
    partition was offline for a long time, the other may have deleted the records that such a proof needs. The
    result is then ``committed``, a newer checkpoint from the shared store, which a third partition cosigned.
    """
    if committed is None or committed.first_record <= known.size:
        return known
    newest = Note.parse(committed.checkpoint).checkpoint
    return newest if newest.origin == known.origin and newest.number > known.number else known


def _check_order(known: Checkpoint, new: Checkpoint) -> None:
    if new.number < known.number or (new.number == known.number and new != known):
        raise CheckpointRefused("the checkpoint is older than the last cosigned one, or conflicts with it")
    if new.number == known.number + 1 and new.previous != known.digest:
        raise CheckpointRefused(
            "the checkpoint does not contain the digest of the previously cosigned checkpoint"
        )


def _check_consistency(size: int, root: bytes, checkpoint: Checkpoint, proof: list[bytes]) -> None:
    try:
        verify_consistency(size, root, checkpoint.size, checkpoint.root, proof)
    except ProofRefused as error:
        raise CheckpointRefused(f"the log was rewritten or truncated: {error}") from None


def read_peers(path: Path) -> list[dict[str, Any]]:
    """Read a partition's file of the checkpoints that it has cosigned.

    Each entry holds a checkpoint and the public keys of its signers.

    Raises:
        Unreadable: The file is malformed or in another format version.
        OSError: The file cannot be read.
    """
    try:
        document = json_files.read(path, limits.AUDIT_PEERS_BYTES_MAX)
        if other := other_version(document["format"], files.FORMAT):
            raise files.Unreadable(f"unsupported format version: {path.name} was {other}")
        entries = list(document["logs"])
        if document["format"] != files.FORMAT or not all(isinstance(e["checkpoint"], str) for e in entries):
            raise ValueError
    except (ValueError, KeyError, TypeError):
        raise files.Unreadable(f"the file of cosigned checkpoints, {path.name}, is malformed") from None
    return entries


CosignPeer = Callable[[int, peer_pb2.CosignRequest], peer_pb2.CosignResponse]
"""Sends a checkpoint to the partition with the given index for cosigning."""
