"""Paginated export of an audit log's files, exactly as they are stored on disk."""

from __future__ import annotations

import re
from dataclasses import dataclass
from pathlib import Path

from hsm_pool import limits
from hsm_pool.errors import AuditRecordNotFound, InvalidField
from hsm_pool.partition.audit import files

_TOKEN = re.compile(r"(checkpoints-\d{16}\.jsonl|records-\d{16}\.jsonl|peers\.json):(\d{1,18})", re.ASCII)


@dataclass(frozen=True, slots=True)
class ExportPage:
    file_name: str
    content: bytes
    next_token: str
    bytes_left: int


def peers_page(directory: Path, token: str) -> ExportPage:
    """Return a page of an export of ``peers.json``, which has the other partitions' newest checkpoints."""
    path = directory / files.PEERS
    return _page([path] if path.exists() else [], token)


def log_page(directory: Path, token: str) -> ExportPage:
    """Return a page of an export of the audit log's files.

    The checkpoint files are exported before the record files. Because the log keeps growing during the
    export, this order ensures that the export contains every record that its checkpoints cover.
    """
    # List the checkpoints last, so that they cover the removal of any record file missing from the list.
    records = files.list_files(directory, files.RECORDS)
    return _page([*files.list_files(directory, files.CHECKPOINTS), *records], token)


def _page(paths: list[Path], token: str) -> ExportPage:
    if not paths:
        return ExportPage("", b"", "", 0)
    name, offset = _parse(token) if token else (paths[0].name, 0)
    names = [path.name for path in paths]
    if name not in names:
        raise AuditRecordNotFound("the page token refers to an audit log file that is no longer retained")
    position = names.index(name)
    path = paths[position]
    with path.open("rb") as stream:
        stream.seek(min(offset, path.stat().st_size))  # some file systems reject a very large offset
        content = stream.read(limits.AUDIT_PAGE_BYTES)
    if path.name != files.PEERS:
        # A line that is being written is not part of the log yet.
        content = content[: content.rfind(b"\n") + 1]
    ended = len(content) == 0 or offset + len(content) >= path.stat().st_size
    following = paths[position + 1 :]
    left = max(0, path.stat().st_size - offset - len(content)) if not ended else 0
    left += sum(other.stat().st_size for other in following)
    if not ended:
        next_token = f"{name}:{offset + len(content)}"
    else:
        next_token = f"{following[0].name}:0" if following else ""
    return ExportPage(name, content, next_token, left)


def _parse(token: str) -> tuple[str, int]:
    match = _TOKEN.fullmatch(token)
    if match is None:
        raise InvalidField("the page token is not valid", field="page_token")
    return match[1], int(match[2])
