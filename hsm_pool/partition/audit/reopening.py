"""Finds where a log continues after a restart. A damaged record must not remove or suppress other records."""

from __future__ import annotations

import os
from collections.abc import Iterable, Sequence
from pathlib import Path

from hsm_pool.common.audit.audit_record import AuditRecord
from hsm_pool.partition.audit import files, framing

_GAPS = (b'"operationName":"AuditChainGap"', b'"operationName":"AuditLogResume"')
"""The records after which transactions can be missing."""


def remove_unfinished_write(path: Path) -> list[bytes]:
    """Truncate the newest record file after its last complete write, and return the records that remain.

    A partial record was never acknowledged. A partially logged transaction was not applied, so the partition
    reads it from etcd again and then writes all of its records.
    """
    entries = list(framing.read_records(path))
    records = [record for _, record in entries]
    del records[len(records) - _count_unfinished(records) :]
    with path.open("r+b") as stream:
        end = len(stream.readline()) - 1
        if records:
            offset, last = entries[len(records) - 1]
            end = offset + len(last)
        if os.pread(stream.fileno(), 1, end) != b"\n":
            os.pwrite(stream.fileno(), b"\n", end)
        stream.truncate(end + 1)
    return records


def _count_unfinished(records: Sequence[bytes]) -> int:
    """Return how many records at the end belong to a transaction whose write was interrupted."""
    if not records:
        return 0
    sequence, expected = files.sequence_of(records[-1])
    count = 0
    for record in reversed(records):
        if count == expected or AuditRecord.parse_or_none(record) is None:
            return 0
        if files.sequence_of(record)[0] != sequence:
            break
        count += 1
    return count if count < expected else 0


def last_sequence(before: int, records: Iterable[bytes]) -> int:
    """Return the sequence number of the last logged transaction. ``before`` precedes these records.

    A number that does not fit its predecessors is ignored. If a damaged digit raised the result, the log
    would omit all transactions up to that number.
    """
    last = before
    previous = before
    follows_gap = False
    for record in records:
        sequence, _ = files.sequence_of(record)
        if sequence:
            if follows_gap or sequence - 1 in {last, previous}:
                last = max(last, sequence)
            previous = sequence
            follows_gap = False
        elif any(gap in record for gap in _GAPS):
            follows_gap = True
    return last
