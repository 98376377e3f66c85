"""The ciphertext of a lost pool's disk, and the file in which it waits for a quorum. See FORMAT.md.

Nothing here needs a key, so nothing here is authenticated. The checks find damage before the officers meet.
"""

from __future__ import annotations

from collections.abc import Iterable, Mapping
from contextlib import suppress
from dataclasses import dataclass
from typing import Final

from google.protobuf.message import DecodeError

from hsm_pool import limits
from hsm_pool.partition.store import chain, loading, state_file
from hsm_pool.partition.store.sealing import Tampered
from mhsm.record.v1 import record_pb2
from security_domain import container
from security_domain.errors import InvalidFile

FORMAT: Final = 1
HEAD_KEY: Final = chain.HEAD_KEY
HEADER_KEY: Final = chain.HEADER_KEY
FRESH_PREFIX: Final = chain.FRESH_PREFIX


class Damaged(Exception):
    pass


@dataclass(frozen=True, slots=True)
class DiskCopy:
    pool_id: str
    values: Mapping[str, bytes]
    """The header, the head, the records and the newest log entries, by their keys in the store."""
    missing_sequence: int = 0
    """The newest transaction that a partition had applied and that the disk lacks, or 0 if none is known."""

    @property
    def head(self) -> record_pb2.Head:
        return record_pb2.Head.FromString(self.values[chain.HEAD_KEY])

    @property
    def header(self) -> record_pb2.PoolHeader:
        return record_pb2.PoolHeader.FromString(self.values[chain.HEADER_KEY])

    def serialize(self) -> bytes:
        return record_pb2.DiskCopy(
            format=FORMAT, pool_id=self.pool_id, values=self.values, missing_sequence=self.missing_sequence
        ).SerializeToString(deterministic=True)


def parse(content: bytes) -> DiskCopy:
    """Reverse :meth:`DiskCopy.serialize`, or raise Damaged."""
    try:
        message = record_pb2.DiskCopy.FromString(content)
    except DecodeError:
        raise Damaged("it is truncated or malformed") from None
    if message.format != FORMAT:
        raise Damaged(f"its format must be {FORMAT}, got {message.format}")
    return DiskCopy(
        message.pool_id, extract(message.pool_id, message.values).values, message.missing_sequence
    )


def was_activated(values: Mapping[str, bytes]) -> bool:
    """A renewal proves it even if the header is lost. Records do not: an interrupted recovery leaves some."""
    return any(key == chain.HEADER_KEY or key.startswith(chain.FRESH_PREFIX) for key in values)


def extract(pool_id: str, values: Mapping[str, bytes], seen_heads: Iterable[bytes] = ()) -> DiskCopy:
    """Return what a recovery needs of a pool's etcd keys. Raise Damaged unless their digests agree.

    ``seen_heads`` are values that the head is known to have had.
    """
    try:
        return _extract(pool_id, values, seen_heads)
    except (DecodeError, InvalidFile, Tampered):
        raise Damaged("the pool's header, hash chain or record IDs are malformed") from None


def _extract(pool_id: str, values: Mapping[str, bytes], seen_heads: Iterable[bytes]) -> DiskCopy:
    if not all(key in values for key in (chain.HEADER_KEY, chain.HEAD_KEY)):
        raise Damaged("it lacks the pool's header or the head of its hash chain")
    needed = {key: values[key] for key in (chain.HEADER_KEY, chain.HEAD_KEY)}
    container.parse(record_pb2.PoolHeader.FromString(needed[chain.HEADER_KEY]).security_domain_file)
    head = record_pb2.Head.FromString(needed[chain.HEAD_KEY])
    if any(record_pb2.Head.FromString(seen).sequence > head.sequence for seen in seen_heads):
        raise Damaged(f"its log does not continue its database after transaction {head.sequence}")
    expected = head.digest
    for sequence in range(head.sequence, 0, -1)[: loading.RECENT_TRANSACTIONS]:
        key = chain.log_key(sequence)
        needed[key] = values.get(key, b"")
        if chain.value_digest(needed[key]) != expected:
            raise Damaged(f"transaction {sequence} does not match the hash chain")
        expected = record_pb2.LogEntry.FromString(needed[key]).previous_digest
    records = {key: value for key, value in values.items() if key.startswith(chain.RECORD_PREFIX)}
    table = chain.TableDigest()
    table.update((loading.opaque_id_of(key), chain.value_digest(value)) for key, value in records.items())
    last = record_pb2.LogEntry.FromString(needed.get(chain.log_key(head.sequence), b""))
    if table.root() != last.table_digest:
        raise Damaged(f"its records do not match the hash chain at transaction {head.sequence}")
    return DiskCopy(pool_id, needed | records)


def log_digests(values: Mapping[str, bytes], newest: int) -> dict[int, bytes]:
    sequences = range(newest, 0, -1)[: limits.LOG_RING_ENTRIES]
    return {number: chain.value_digest(values.get(chain.log_key(number), b"")) for number in sequences}


def last_active_ms(values: Mapping[str, bytes]) -> int:
    """Return the time of the newest lease renewal, or 0. A transaction's own time is encrypted."""
    newest = 0
    for key, value in values.items():
        if key.startswith(chain.FRESH_PREFIX):
            with suppress(DecodeError):
                newest = max(newest, record_pb2.Renewal.FromString(value).wall_time_ms)
    return newest


def saved_heads(head_file: bytes, pool_id: str) -> list[tuple[int, bytes]]:
    """Return the sequence numbers and digests in a partition's ``head`` file, if it is of that pool."""
    heads = state_file.unverified_heads(head_file)
    return [(head.sequence, head.head_digest) for head in heads if head.pool_id == pool_id]
