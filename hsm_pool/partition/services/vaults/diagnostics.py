"""Reads the audit records of one vault or of the Managed HSM. See ``common.azure.diagnostic_feed``."""

from __future__ import annotations

from collections.abc import Iterator
from pathlib import Path
from typing import Any, Final

import orjson

from hsm_pool import limits
from hsm_pool.common.audit.audit_record import AuditRecord
from hsm_pool.common.azure import cloud_identity, diagnostic_feed
from hsm_pool.errors import InvalidField, PermissionDenied
from hsm_pool.partition.audit import files, framing, query
from hsm_pool.partition.audit.log import AuditLog
from hsm_pool.partition.audit.reader import LogReader
from hsm_pool.partition.core.access.resource_scopes import DEFAULT_GROUP
from hsm_pool.partition.core.model import VaultRecord, vault_name
from hsm_pool.partition.core.state import View
from hsm_pool.partition.core.testing import faults
from hsm_pool.partition.runtime.partition import Partition
from hsm_pool.partition.services.pipeline.call import Call
from hsm_pool.partition.services.vaults.vaults import checked_name

_INDEX_DIGITS_MAX: Final = 19


class DiagnosticFeed:
    """Serves the feed from local state only, so that polling does not keep the pool awake. Thread-safe."""

    def __init__(self, partition: Partition) -> None:
        self._partition = partition
        self._reader = cloud_identity.principal_id(partition.settings, diagnostic_feed.READER)
        self._reset = ("", "")
        """The id and time of the latest reset."""

    def read(self, call: Call, vault: str, since: str, cursor: str) -> dict[str, Any]:
        if call.identity.principals[0] != self._reader:
            raise PermissionDenied("only the delivery of diagnostic logs may read this feed")
        vault = checked_name(vault) if vault else ""
        try:
            since = query.normalize_time(since)
        except ValueError:
            raise InvalidField("since must be ISO 8601 in UTC", field="since") from None
        serving = self._partition.holding_keys()
        if serving is None:
            raise self._partition.refusal()
        state, log = serving.replica.snapshot.state, self._partition.audit.log
        reset, reset_id = self._reset, faults.stored(state).reset_id
        if reset[0] != reset_id:
            reset = self._reset = reset_id, _latest_reset_time(log.directory)
        page = read_page(log, vault, max(since, reset[1]), cursor, self._partition.audit.reader)
        return page | {"vault": _describe(state, vault)}


def read_page(log: AuditLog, vault: str, since: str, cursor: str, reader: LogReader) -> dict[str, Any]:
    log_id, _, digits = cursor.partition("-")
    if cursor and not (digits.isdecimal() and len(digits) <= _INDEX_DIGITS_MAX):
        raise InvalidField("cursor must come from an earlier response", field="cursor")
    # After a power failure, other records would reuse the indexes of those that were not synced.
    end, lost, records = log.synced_size, 0, []
    position = int(digits) if log_id == log.log_id else _start_index(reader, since, end)
    damaged = []
    more = False
    for examined, (index, line) in enumerate(reader.records(position, end)):
        if examined == limits.DIAGNOSTIC_SCAN_RECORDS_MAX:
            more = True
            break
        lost, position = lost + index - position, index + 1
        record = AuditRecord.parse_or_none(line)
        if record is None:
            damaged.append(index)
        elif record.time >= since and diagnostic_feed.source_of(record) == vault:
            records.append(record.document)
    return {
        "records": records,
        "cursor": f"{log.log_id}-{position}",
        "more": more,
        "lost": lost + len(damaged),
        "damaged": damaged,
        "replaced": bool(cursor) and log_id != log.log_id,
    }


def _start_index(reader: LogReader, since: str, end: int) -> int:
    """Return an index before which all records are older than ``since``. It may no longer be retained."""
    start, _ = next(query.matching(reader, query.Filter(since), end=end), (end, b""))
    return start if start > query.first_index(reader.directory) else 0


def _latest_reset_time(directory: Path) -> str:
    for path in reversed(files.list_files(directory, files.RECORDS)):
        resets = _readable_records(path, containing=b'"operationName":"Reset"')
        if times := [reset.time for reset in resets if reset.is_replicated]:
            return times[-1]
    return ""


def _readable_records(path: Path, containing: bytes = b"") -> Iterator[AuditRecord]:
    for _, line in framing.read_records(path):
        if containing in line and (record := AuditRecord.parse_or_none(line)):
            yield record


def _describe(state: View, vault: str) -> dict[str, Any] | None:
    record = state.get(vault_name(vault)) if vault else None
    if not isinstance(record, VaultRecord):
        return None
    return {
        "group": orjson.loads(record.resource or "{}").get("group", DEFAULT_GROUP),
        "rbac": record.role_based,
    }
