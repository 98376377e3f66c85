"""G7: the code that reads, writes, exports and removes audit log files rejects invalid or incomplete data."""

from __future__ import annotations

import json
import os
from contextlib import closing, contextmanager
from dataclasses import replace
from types import SimpleNamespace

import pytest

from hsm_pool import limits
from hsm_pool.errors import AuditRecordNotFound, InvalidField
from hsm_pool.partition.audit import export, files, framing
from hsm_pool.partition.audit.checkpoint import Note, SignerKey
from hsm_pool.partition.audit.history import CheckpointHistory
from hsm_pool.partition.audit.log import AuditLog
from hsm_pool.partition.audit.mutations import Mutations
from hsm_pool.partition.audit.record import Operation
from hsm_pool.partition.audit.removal import Removals
from hsm_pool.partition.audit.witness import read_peers
from security_domain.encoding import canonical

OPERATION = Operation("KeyGet", "spiffe://pool/client/one")


@pytest.fixture
def log(tmp_path):
    """A log that rotates after each write. Its files start at records 0, 1, 3 and 5; the last is empty."""
    with closing(AuditLog(tmp_path, "spiffe://pool/partition/0", 0, file_bytes=1)) as log:
        for _ in range(2):
            log.append(OPERATION.record(), OPERATION.record())
        yield log


@pytest.fixture
def history(tmp_path):
    with closing(CheckpointHistory(tmp_path)) as history:
        yield history


def _append_checkpoint(history):
    history.append(Note(history.next("log", 1, bytes(32)), ("signature",)), SignerKey("signer", b"", b""))


def _records(log, first):
    return log.directory / files.records_name(first)


@pytest.mark.parametrize(
    ("field", "value"),
    [("first", 3), ("sequence", 1.5), ("sequence", -1), ("sequence", 2**63), ("format", "1")],
)
def test_an_invalid_header_field_is_rejected(field, value):
    header = files.Header("log", 1, (bytes(32),), 0)
    assert files.Header.parse(header.line(), "file") == header
    with pytest.raises(files.Unreadable):
        files.Header.parse(json.dumps(json.loads(header.line()) | {field: value}).encode(), "file")


@pytest.mark.parametrize("record", [b"[]", b"1", b"{"], ids=["array", "number", "truncated"])
def test_a_record_must_be_a_json_object(record):
    with pytest.raises(files.Unreadable):
        files.parse(record, "record 0")


@pytest.mark.parametrize(
    "change", [{"format": "1"}, {"logs": [{"checkpoint": 1}]}], ids=["format", "checkpoint"]
)
def test_an_invalid_field_in_the_peers_file_is_rejected(tmp_path, change):
    path = tmp_path / files.PEERS
    document = {"format": files.FORMAT, "logs": [{"checkpoint": "text"}]}
    path.write_bytes(canonical(document))
    assert read_peers(path) == document["logs"]
    path.write_bytes(canonical(document | change))
    with pytest.raises(files.Unreadable):
        read_peers(path)


@pytest.mark.parametrize("read", [files.read_lines, framing.read_records])
def test_an_overlong_line_is_not_mistaken_for_the_end_of_the_file(log, read, monkeypatch):
    monkeypatch.setattr(limits, "AUDIT_FILE_BYTES", limits.AUDIT_LINE_BYTES_MAX)
    path = _records(log, 1)
    assert list(read(path))
    path.write_bytes(path.read_bytes() + b"x" * limits.AUDIT_LINE_BYTES_MAX + b"\n")
    with pytest.raises(files.Unreadable):
        list(read(path))


def test_a_proof_over_a_missing_file_reports_damage(log):
    assert log.inclusion_proof(0, log.size)
    _records(log, 1).unlink()
    with pytest.raises(files.Unreadable):
        log.inclusion_proof(0, log.size)


def test_a_replayed_mutation_is_reported():
    findings = []
    mutations = Mutations(lambda _, description: findings.append(description)).for_log(0, before=0)
    first, second = (OPERATION.record(sequence, 1) for sequence in (1, 2))
    for size, record in enumerate([first, second, first], start=1):
        mutations.add_record(record, size)
    mutations.end(covered=3)
    assert findings == ["mutation 1 is out of order: it follows mutation 2"]


def test_export_rejects_a_malformed_page_token(log):
    with pytest.raises(InvalidField):
        export.log_page(log.directory, files.records_name(0))


def test_export_rejects_the_page_token_of_a_removed_file(log):
    token = export.log_page(log.directory, "").next_token
    (log.directory / export.log_page(log.directory, token).file_name).unlink()
    with pytest.raises(AuditRecordNotFound):
        export.log_page(log.directory, token)


def test_export_treats_an_offset_beyond_any_file_size_as_the_end_of_the_file(log):
    """On ext4, seeking to this offset fails with EINVAL."""
    page = export.log_page(log.directory, f"{files.records_name(0)}:{'9' * 18}")
    assert (page.content, page.next_token) == (b"", f"{files.records_name(1)}:0")


@contextmanager
def _short_writes(module, marker):
    """Truncate a module's writes that contain ``marker``, as a full disk would."""

    def write(descriptor, data):
        return os.write(descriptor, data[:10] if marker in data else data)

    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(f"hsm_pool.partition.audit.{module}.os", SimpleNamespace(**vars(os) | {"write": write}))
        yield


def test_a_partially_written_checkpoint_is_rolled_back(history, tmp_path):
    _append_checkpoint(history)
    path = tmp_path / files.checkpoints_name(1)
    before = (history.newest, path.read_bytes())
    with _short_writes("history", b'"checkpoint"'), pytest.raises(OSError) as raised:
        _append_checkpoint(history)
    assert (history.newest, path.read_bytes()) == before
    assert raised.value.strerror  # the partition logs it as the reason


def test_a_partially_written_header_cancels_the_rotation(log):
    before = set(log.directory.iterdir())
    with _short_writes("log", b'"frontier"'):
        log.append(OPERATION.record())
    log.append(OPERATION.record())
    assert set(log.directory.iterdir()) == before
    assert len(list(framing.read_records(log.file))) == 2


def _add_a_file_after_the_current_one(log):
    _records(log, 6).write_bytes(replace(files.read_header(log.file), first=6).line())
    log.file.write_bytes(log.file.read_bytes() + b"padding\n")


def _pad_a_file_and_adjust_the_next_header(log):
    _records(log, 3).write_bytes(_records(log, 3).read_bytes() + b"padding\n")
    log.file.write_bytes(replace(files.read_header(log.file), first=6).line())


def _rename_the_oldest_file(log):
    _records(log, 1).replace(_records(log, 0))


def _damage_the_first_checkpoint_of_a_file(log):
    path = log.directory / files.checkpoints_name(2)
    path.write_bytes(path.read_bytes().replace(b"number", b"nunber"))


@pytest.mark.parametrize(
    "alter",
    [
        _add_a_file_after_the_current_one,
        _pad_a_file_and_adjust_the_next_header,
        _rename_the_oldest_file,
        _damage_the_first_checkpoint_of_a_file,
    ],
)
def test_altered_files_suspend_retention(log, history, alter, monkeypatch):
    monkeypatch.setattr("hsm_pool.partition.audit.history._FILE_BYTES", 1)
    for _ in range(2):
        _append_checkpoint(history)
    removals = Removals(log, history, retention_bytes=1)
    assert removals.step(None, 0, 0).first_record == 3
    alter(log)
    assert removals.step(None, 0, 0) is None
