"""Builds AuditService calls, and exports the audit logs of all partitions."""

from __future__ import annotations

import contextlib
import json
import os
import secrets
import shutil
from collections.abc import Callable, Collection, Iterator
from pathlib import Path
from typing import Any

from hsm_pool.client import real_clock, stubs
from hsm_pool.client.calls import Call
from hsm_pool.client.connection import Connection
from hsm_pool.client.pool import Pool
from hsm_pool.client.transport.outages import Outages
from hsm_pool.common.audit.audit_export import PEERS_AFTER
from hsm_pool.common.files.atomic_write import publish, write_atomically
from hsm_pool.errors import MHSMError
from mhsm.audit.v1 import audit_pb2

Progress = Callable[[int, int], None]
"""Called with the number of bytes read and the number remaining on the current partition."""

EXPORT_FILE = "export.json"
ROOT_FILE = "owner-root.crt"
VIEW_START_FILE = "audit-view-start"
_CHECKPOINT_SECONDS = 3.0


def _audit(method: str, request: Any) -> Call[Any]:
    return Call(stubs.audit_service, method, request, "slow_read", lambda response: response)


def query_records(request: audit_pb2.QueryRecordsRequest) -> Call[audit_pb2.QueryRecordsResponse]:
    return _audit("QueryRecords", request)


def get_checkpoint() -> Call[audit_pb2.GetCheckpointResponse]:
    return _audit("GetCheckpoint", audit_pb2.GetCheckpointRequest())


def get_inclusion_proof(index: int, size: int = 0) -> Call[audit_pb2.GetInclusionProofResponse]:
    return _audit("GetInclusionProof", audit_pb2.GetInclusionProofRequest(index=index, size=size))


def get_consistency_proof(old_size: int, size: int = 0) -> Call[audit_pb2.GetConsistencyProofResponse]:
    request = audit_pb2.GetConsistencyProofRequest(old_size=old_size, size=size)
    return _audit("GetConsistencyProof", request)


def export_records(
    content: audit_pb2.ExportContent.ValueType, page_token: str
) -> Call[audit_pb2.ExportRecordsResponse]:
    return _audit("ExportRecords", audit_pb2.ExportRecordsRequest(content=content, page_token=page_token))


def start_views_now(directory: Path) -> None:
    """Hide the records of a reused pool's earlier runs from queries that have no start time."""
    write_atomically(directory / VIEW_START_FILE, real_clock.timestamp().encode("ascii"))


def view_start(connection: Connection) -> str:
    """Return the time of the last :func:`start_views_now`, or "" if there was none."""
    try:
        return Path(connection.data_directory, VIEW_START_FILE).read_text(encoding="ascii")
    except OSError:
        return ""


def newest_checkpoints(connection: Connection) -> list[str]:
    """Return the newest signed audit log checkpoint of each partition that responds.

    If the checkpoints are saved, a later verification can compare the logs with them and detect that a log
    was truncated or rewritten (guarantee G7).
    """
    checkpoints = []
    with Pool(connection, "administrator", timeout_seconds=_CHECKPOINT_SECONDS) as pool:
        for entry in connection.partitions:
            with contextlib.suppress(MHSMError):
                checkpoints.append(pool.call(get_checkpoint(), entry.index).checkpoint)
    return [text for text in checkpoints if text]


def _recorded_checkpoints(pool: Pool, outages: Outages) -> list[str]:
    """Return the audit log checkpoints that the pool has recorded in its replicated store.

    This queries every available partition, and merges their responses without duplicates.
    """
    notes: dict[str, None] = {}
    for partition in outages.available:
        with outages.tolerate(partition):
            notes.update(dict.fromkeys(pool.call(get_checkpoint(), partition).noted_checkpoints))
    return list(notes)


def partition_directory(export: Path, partition: int) -> Path:
    return export / f"partition-{partition}"


def export_pool(
    pool: Pool,
    output: Path,
    root_file: Path | None,
    progress: Progress,
    wanted: Collection[int] | None = None,
) -> list[int]:
    """Export the logs of the ``wanted`` partitions, or of all, to a new directory. Return their indexes.

    A partition that is out of service at the start is omitted, and the export records that.

    Each partition signs checkpoints (summaries) of the other partitions' logs, and keeps a list of the
    checkpoints that it has signed. Verification compares these lists with the logs, so the lists are exported
    too.

    Both the logs and the lists keep growing during the export. Each list is therefore exported twice: once
    before the logs and once after them. Verification can then expect that every checkpoint in the first copy
    is covered by the exported logs, and that every such signature in the logs appears in the second copy.

    ``output`` is created atomically, and must not exist. ``root_file`` is the pool owner's root certificate.

    Raises:
        MHSMError: A partition failed to return its records.
        OSError: The directory cannot be written.
    """
    with building_export(output, root_file) as building:
        indexes = [entry.index for entry in pool.connection.partitions]
        outages = Outages(indexes if wanted is None else wanted)
        recorded = _recorded_checkpoints(pool, outages)
        partitions = outages.available
        for content, renamed in (
            (audit_pb2.EXPORT_CONTENT_PEERS, ""),
            (audit_pb2.EXPORT_CONTENT_LOG, ""),
            (audit_pb2.EXPORT_CONTENT_PEERS, PEERS_AFTER),
        ):
            for partition in partitions:
                directory = partition_directory(building, partition)
                _export(pool, partition, content, directory, renamed, progress)
        missing = [index for index in indexes if index not in partitions]
        describe_export(building, pool.connection.pool_id, recorded, missing)
    return partitions


@contextlib.contextmanager
def building_export(output: Path, root_file: Path | None) -> Iterator[Path]:
    """Yield a temporary directory, which becomes ``output`` if the block succeeds."""
    building = output.with_name(f".{output.name}.new-{secrets.token_hex(4)}")
    building.mkdir(mode=0o700)
    try:
        yield building
        if root_file and root_file.is_file():
            shutil.copyfile(root_file, building / ROOT_FILE)
        publish(building, output)
    except BaseException:
        shutil.rmtree(building, ignore_errors=True)
        raise


def describe_export(directory: Path, pool_id: str, checkpoints: list[str], missing: list[int]) -> None:
    document = {
        "format": 1,
        "pool_id": pool_id,
        "audit_checkpoints": checkpoints,
        "missing_partitions": missing,
    }
    (directory / EXPORT_FILE).write_text(json.dumps(document) + "\n", encoding="utf-8")


def _export(
    pool: Pool,
    partition: int,
    content: audit_pb2.ExportContent.ValueType,
    directory: Path,
    renamed: str,
    progress: Progress,
) -> None:
    directory.mkdir(mode=0o700, exist_ok=True)
    token, done = "", 0
    while True:
        page = pool.call(export_records(content, token), partition)
        if page.file_name:
            # The name comes from the pool: only its last part is used.
            name = renamed or Path(page.file_name).name
            descriptor = os.open(directory / name, os.O_WRONLY | os.O_CREAT | os.O_APPEND, 0o600)
            with os.fdopen(descriptor, "wb") as stream:
                stream.write(page.content)
        done += len(page.content)
        progress(done, page.bytes_left)
        token = page.next_page_token
        if not token:
            return
