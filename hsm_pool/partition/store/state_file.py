"""A partition's local state on disk: its boot count, last applied transaction and encrypted pool keys.

The pool's transactions in etcd form a hash chain, in which each one has a sequence number and a digest. A
partition saves these two values for the last transaction that it applied, and syncs them to disk before it
tells the other partitions that the transaction was applied. At its next start, it checks that etcd still
contains that transaction. If not, etcd was rolled back (guarantee G6). The saved values are protected by a
MAC, made with the pool key that was active when they were written.

The pool keys are saved only if platform sealing is enabled. They are encrypted under the sealing key of the
simulated hardware platform.
"""

from __future__ import annotations

import fcntl
import os
import struct
from contextlib import suppress
from pathlib import Path

from cryptography.exceptions import InvalidTag
from cryptography.hazmat.primitives import hashes
from cryptography.hazmat.primitives.ciphers.aead import AESGCM
from cryptography.hazmat.primitives.kdf.hkdf import HKDF
from google.protobuf.message import DecodeError

from hsm_pool.common.files.atomic_write import remove_temporary_files, write_atomically
from hsm_pool.common.secret import SecretBytes
from hsm_pool.partition.store.sealing import PoolKeys, Tampered
from mhsm.record.v1 import record_pb2

_LABEL = b"mhsm/state-file/v1"
_SLOT_BYTES = 512
_PREFIX = ">HI"
"""Length of the body in bytes, and epoch of the MAC."""
_PREFIX_BYTES = struct.calcsize(_PREFIX)
_NONCE_BYTES = 12


_AGENT_READABLE_MODE = 0o640
"""File mode that lets the node agent, if it is another user, read these files through the group."""


class StateDirectory:
    """A partition's data directory. The process holds a file lock on it until it exits.

    A new process can increase the boot count only after it has taken the lock. A higher boot count therefore
    proves that the previous process has exited. A process that is merely suspended still holds the lock.
    """

    def __init__(self, directory: Path) -> None:
        directory.mkdir(mode=0o700, parents=True, exist_ok=True)
        self._directory = directory
        self._lock = os.open(directory / "lock", os.O_RDWR | os.O_CREAT, _AGENT_READABLE_MODE)
        try:
            fcntl.flock(self._lock, fcntl.LOCK_EX | fcntl.LOCK_NB)
        except OSError as error:
            os.close(self._lock)
            raise RuntimeError(
                "cannot lock the data directory: another process of this partition is still running"
            ) from error
        remove_temporary_files(directory)  # an interrupted write of the seal holds encrypted pool keys
        self.incarnation = self._next_incarnation()
        self._slots = os.open(directory / "head", os.O_RDWR | os.O_CREAT, 0o600)
        self._turn = 0
        """The slot that is written next. The other holds the latest state, and survives a torn write."""

    def close(self) -> None:
        """Release the lock."""
        os.close(self._slots)
        os.close(self._lock)

    def _next_incarnation(self) -> int:
        path = self._directory / "incarnation"
        previous = int(path.read_text()) if path.exists() else 0
        write_atomically(path, str(previous + 1).encode(), _AGENT_READABLE_MODE)
        return previous + 1

    def write_head(self, keys: PoolKeys, sequence: int, digest: bytes) -> None:
        """Save the sequence number and digest of the last applied transaction, and sync them to disk.

        The file has room for two copies, which are overwritten alternately. If a write is interrupted, the
        other copy stays intact.
        """
        body = record_pb2.PartitionStateSecret(
            pool_id=keys.pool_id, sequence=sequence, head_digest=digest
        ).SerializeToString(deterministic=True)
        epoch = keys.epoch
        content = struct.pack(_PREFIX, len(body), epoch) + body
        slot = content + keys.mac(epoch, _LABEL, content)
        os.pwrite(self._slots, slot.ljust(_SLOT_BYTES, b"\x00"), self._turn * _SLOT_BYTES)
        os.fdatasync(self._slots)
        self._turn = 1 - self._turn

    def read_head(self, keys: PoolKeys) -> tuple[int, bytes] | None:
        """Return (sequence number, digest) from the newest intact copy, or None if none was saved.

        Raises:
            Tampered: The file is not empty, but neither copy has a valid MAC.
        """
        best: tuple[int, bytes] | None = None
        written = False
        for turn in (0, 1):
            slot = os.pread(self._slots, _SLOT_BYTES, turn * _SLOT_BYTES)
            if not slot.strip(b"\x00"):
                continue
            written = True
            try:
                length, epoch = struct.unpack_from(_PREFIX, slot)
                end = _PREFIX_BYTES + length
                content = slot[:end]
                mac = slot[end : end + 32]
                keys.check_mac(epoch, _LABEL, content, mac, "the state file")
                state = record_pb2.PartitionStateSecret.FromString(content[_PREFIX_BYTES:])
            except (Tampered, struct.error):
                continue
            if best is None or state.sequence > best[0]:
                best = (state.sequence, state.head_digest)
                self._turn = 1 - turn
        if written and best is None:
            raise Tampered(
                "the partition's state file does not have a valid MAC: it is corrupt or belongs to another "
                "pool"
            )
        return best

    def unverified_sequence(self) -> int:
        """Return the saved sequence number, or 0. It needs no keys, so use it only to inform an operator."""
        heads = unverified_heads(os.pread(self._slots, 2 * _SLOT_BYTES, 0))
        return max((head.sequence for head in heads), default=0)

    def has_head(self) -> bool:
        """Return whether this partition has ever saved a position in the pool's hash chain.

        A saved position proves that the pool once had data. If etcd is empty nevertheless, that data was
        deleted (guarantee G6, tamper detection).
        """
        return bool(os.pread(self._slots, 2 * _SLOT_BYTES, 0).strip(b"\x00"))

    def is_deleted(self) -> bool:
        """Return whether the open state file was deleted, so that the next process will not find it."""
        return os.fstat(self._slots).st_nlink == 0

    def write_seal(self, sealing_key: SecretBytes, keys: PoolKeys) -> None:
        """Write the pool keys to disk, encrypted under the platform's sealing key."""
        nonce = os.urandom(_NONCE_BYTES)
        aead = AESGCM(_seal_key(sealing_key, keys.pool_id))
        sealed = aead.encrypt(nonce, keys.export().reveal(), keys.pool_id.encode())
        write_atomically(self._directory / "platform-seal", nonce + sealed)

    def read_seal(self, sealing_key: SecretBytes, pool_id: str) -> PoolKeys | None:
        """Decrypt and return the pool keys that :meth:`write_seal` saved on disk.

        Return None if the file is missing or cannot be decrypted with ``sealing_key``, for example because
        another machine wrote it.
        """
        path = self._directory / "platform-seal"
        if not path.exists():
            return None
        content = path.read_bytes()
        try:
            aead = AESGCM(_seal_key(sealing_key, pool_id))
            opened = aead.decrypt(content[:_NONCE_BYTES], content[_NONCE_BYTES:], pool_id.encode())
        except (InvalidTag, ValueError):
            return None
        return PoolKeys(pool_id, SecretBytes(opened))


def unverified_heads(content: bytes) -> list[record_pb2.PartitionStateSecret]:
    """Return the readable copies in the content of a ``head`` file, without checking their MACs."""
    heads = []
    for start in (0, _SLOT_BYTES):
        slot = content[start : start + _SLOT_BYTES]
        with suppress(struct.error, DecodeError):
            length, _ = struct.unpack_from(_PREFIX, slot)
            heads.append(record_pb2.PartitionStateSecret.FromString(slot[_PREFIX_BYTES:][:length]))
    return heads


def _seal_key(sealing_key: SecretBytes, pool_id: str) -> bytes:
    return HKDF(hashes.SHA256(), 32, salt=pool_id.encode(), info=b"mhsm/platform-seal/v1").derive(
        sealing_key.reveal()
    )
