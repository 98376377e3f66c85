"""Manages a partition's audit log and its checkpoints (signed Merkle tree roots of the log).

The partition also cosigns the checkpoints of the other partitions' logs.

While there are new records, a background thread creates a checkpoint every second and asks the peers to
cosign it.
"""

from __future__ import annotations

import contextlib
import threading
from collections import deque
from collections.abc import Sequence
from pathlib import Path

import structlog
from cryptography import x509

from hsm_pool.common.settings import PartitionSettings
from hsm_pool.errors import AuditUnavailable, MHSMError
from hsm_pool.partition.attestation.evidence import Attester
from hsm_pool.partition.audit import files
from hsm_pool.partition.audit.checkpoint import CheckpointInvalid, Note, Signer, SignerKey, origin
from hsm_pool.partition.audit.checkpoint_scan import CheckpointScan
from hsm_pool.partition.audit.history import CheckpointHistory
from hsm_pool.partition.audit.log import AuditLog
from hsm_pool.partition.audit.reader import LogReader
from hsm_pool.partition.audit.record import own_record
from hsm_pool.partition.audit.removal import Removals
from hsm_pool.partition.audit.signers import Signers
from hsm_pool.partition.audit.tree import Forgotten
from hsm_pool.partition.audit.witness import CosignPeer, Witness
from mhsm.peer.v1 import peer_pb2

_log = structlog.get_logger()
_CHECKPOINT_SECONDS = 1.0
_SYNC_SECONDS = 5.0
_PENDING_MAX = 64


class AuditTrail:
    """The audit log and signed checkpoints of one partition process.

    This class is thread-safe. Call :meth:`close` to stop its background threads.
    """

    def __init__(
        self,
        settings: PartitionSettings,
        incarnation: int,
        attester: Attester,
        owner_root: x509.Certificate,
        cosign_peer: CosignPeer,
    ) -> None:
        self.identity = f"spiffe://{settings.pool_id}/partition/{settings.index}"
        self.partition = settings.index
        directory = Path(settings.audit_directory)
        self.log = AuditLog(directory, self.identity, settings.index, settings.audit_failure)
        self.reader = LogReader(directory)
        self.signer = Signer(attester, settings.pool_id, settings.index, incarnation)
        self.history = CheckpointHistory(directory)
        retention_bytes = settings.audit_retention_mebibytes * 1024 * 1024
        self.removals = Removals(self.log, self.history, retention_bytes)
        self.witness = Witness(directory, settings.pool_id, owner_root, self.signer)
        self.origin = origin(settings.pool_id, settings.index, self.log.log_id)
        self._lacks_records = self._is_behind_its_checkpoint()
        signers = Signers(settings.pool_id, owner_root)
        self._scan = CheckpointScan(directory, self.origin, settings.index, signers)
        self._settings = settings
        self._root = owner_root
        self._cosign_peer = cosign_peer
        self._flush_lock = threading.Lock()
        self._pending: deque[bytes] = deque(maxlen=_PENDING_MAX)
        self._known_sizes: dict[int, int] = {}
        self._missing: set[int] = set()
        """Peers that did not cosign the newest checkpoint yet."""
        self._peer_errors: dict[int, str] = {}
        self._stopping = threading.Event()
        self._thread = threading.Thread(target=self._run, name="audit-checkpoint", daemon=True)

    def _is_behind_its_checkpoint(self) -> bool:
        """The peers cannot notice this until the log has grown past that checkpoint, if ever."""
        if self.history.newest is None:
            return False
        checkpoint = self.history.newest.checkpoint
        return self.log.log_id not in checkpoint.origin or checkpoint.size > self.log.size

    def start(self) -> None:
        # A log without a checkpoint looks tampered with, so the first one cannot wait for the thread.
        if self.history.newest is None:
            with contextlib.suppress(OSError):  # the thread retries, and logs the error
                self._checkpoint()
        self._thread.start()

    def close(self) -> None:
        """Create a final checkpoint and close the log."""
        self._stopping.set()
        if self._thread.is_alive():
            self._thread.join()
        self.step()
        self.log.close()
        self.history.close()

    def note(self, name: str, **properties: str | int) -> None:
        """Audit an action of the partition itself. If the log cannot be written, the record is queued."""
        self._pending.append(own_record(name, self.identity, self.partition, **properties))
        self._flush_pending()

    def _flush_pending(self) -> None:
        with self._flush_lock, contextlib.suppress(AuditUnavailable):
            while self._pending:
                self.log.append(self._pending[0])
                self._pending.popleft()

    def failure(self) -> str:
        """Return the reason that the log cannot be written, cosigned or verified, or "" if it is healthy."""
        if self.log.failure:
            return f"the audit log cannot be written: {self.log.failure}"
        errors = [f"partition {index}: {text}" for index, text in sorted(self._peer_errors.items())]
        if errors:
            return f"the audit log is not cosigned (mhsm help trouble): {'; '.join(errors)}"
        if self._lacks_records:
            return f"nodes/{self.partition}/audit lacks records that its newest checkpoint covers"
        if self._scan.damaged_file:
            return f"nodes/{self.partition}/audit/{self._scan.damaged_file} has a damaged checkpoint"
        return ""

    def newest_checkpoints(self) -> Sequence[str]:
        """Return the newest cosigned checkpoint of each partition's audit log, as known to this partition.

        This partition's own log is included. If it has no cosigned checkpoint yet, its newest checkpoint is
        used instead.
        """
        own = self.history.newest_cosigned or self.history.newest
        return sorted([*([own.text] if own else []), *self.witness.newest()])

    def checkpoint_to_commit(self, committed_size: int) -> Note | None:
        """Return the newest cosigned checkpoint if it should be committed to the shared store, or None.

        It should be committed if the log has gained records since the last committed checkpoint, which covers
        ``committed_size``. The records of such commits are not counted, because each would trigger another.
        """
        newest = self.history.newest_cosigned
        is_due = newest is not None and committed_size < min(self.log.noteworthy_size, newest.checkpoint.size)
        return newest if is_due else None

    # -- the thread ----------------------------------------------------------------------

    def _run(self) -> None:
        while not self._stopping.wait(_CHECKPOINT_SECONDS):
            self.step()

    def step(self) -> None:
        """Create a checkpoint if there are new audit records, and ask the other partitions to cosign it."""
        self.log.check_files(self.history.lost_file())
        if self.log.is_lost:
            return  # a checkpoint would vouch for records that no file has
        self._scan.step()
        self._flush_pending()
        try:
            self._checkpoint()
            newest = self.history.newest
            for index in sorted(self._missing):
                if newest and self._request_cosignature(newest, index):
                    self._missing.discard(index)
        except OSError as error:
            # The next step retries. Verification reports records that no checkpoint covers yet.
            _log.warning("no checkpoint could be written", reason=error.strerror)

    def _checkpoint(self) -> None:
        """Sign and store a checkpoint of the audit log, after waiting for its records to be flushed to disk.

        Do nothing if there are no new records, or if they are not flushed in time.
        """
        newest = self.history.newest
        size = self.log.size
        if newest and newest.checkpoint.size >= size:
            return
        if not self.log.wait_synced(size, _SYNC_SECONDS):
            return
        note = self.signer.sign(self.history.next(self.origin, size, self.log.root_of(size)))
        self.history.append(note, self.signer.public)
        self._missing = {peer.index for peer in self._settings.peers}

    def _request_cosignature(self, note: Note, index: int) -> bool:
        """Ask one peer to cosign a checkpoint. Return False if the request should be retried later."""
        try:
            for _ in range(2):
                response = self._cosign_peer(index, self._request(note, index))
                self._known_sizes[index] = response.known_size
                if response.cosignature:
                    break
            else:
                return False
            key = SignerKey.from_message(response.signer)
            if key.check(self._root, self._settings.pool_id) != index:
                raise CheckpointInvalid(
                    "the cosignature is from a different partition than the one that was asked"
                )
            key.verify_cosignature(note.checkpoint, response.cosignature)
        except MHSMError as error:
            if error.definite and error.reason == "CHECKPOINT_REFUSED":
                if index not in self._peer_errors:
                    _log.error("checkpoint refused", peer=index, reason=error.message)
                self._peer_errors[index] = error.message
                return True
            return False
        except Forgotten:
            # The peer soon learns the retention boundary from the store, so ask for its size again.
            self._known_sizes.pop(index, None)
            _log.warning(
                "no cosignature",
                peer=index,
                reason="the peer needs a proof over records that are no longer retained",
            )
            return True
        except files.Unreadable as error:
            # Continue without this cosignature, and report the reason in the partition's status.
            if index not in self._peer_errors:
                _log.error("no cosignature", peer=index, reason=str(error))
            self._peer_errors[index] = (
                f"the consistency proof that it needs depends on a damaged file: {error}"
            )
            return True
        except CheckpointInvalid as error:
            _log.warning("no cosignature", peer=index, reason=str(error))
            return True
        self._peer_errors.pop(index, None)
        self._known_sizes[index] = note.checkpoint.size
        self.history.append_cosignature(note, response.cosignature, key)
        return True

    def _request(self, note: Note, index: int) -> peer_pb2.CosignRequest:
        old_size = min(self._known_sizes.get(index, 0), note.checkpoint.size)
        proof = self.log.consistency_proof(old_size, note.checkpoint.size) if old_size else ()
        return peer_pb2.CosignRequest(
            checkpoint=note.text,
            signer=self.signer.public.message(),
            old_size=old_size,
            consistency_proof=proof,
        )
