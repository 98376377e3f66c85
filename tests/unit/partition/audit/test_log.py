"""G7: after a kill, each append is either complete on disk or was never acknowledged."""

from __future__ import annotations

import errno
import json
import os
import signal
import subprocess
import sys
from collections.abc import Iterator
from pathlib import Path

import pytest

from hsm_pool import limits
from hsm_pool.errors import AuditUnavailable, CommitUnknown
from hsm_pool.partition.audit import files, query
from hsm_pool.partition.audit.log import AuditLog
from hsm_pool.partition.audit.query import Filter
from hsm_pool.partition.audit.reader import LogReader
from hsm_pool.partition.audit.record import Operation
from hsm_pool.partition.audit.tree import Tree, leaf_hash, verify_consistency, verify_inclusion
from tests.support.core_commands import oid
from tests.support.running_pool import until

IDENTITY = "spiffe://pool/partition/0"


def _record(name: str = "KeyGet", sequence: int = 0, of: int = 0) -> bytes:
    return Operation(name, "spiffe://pool/client/one").record(sequence, of)


def _records(directory: Path) -> list[bytes]:
    return [record for _, record in query.records_from(directory, 0)]


def _root(records: list[bytes]) -> bytes:
    tree = Tree()
    for record in records:
        tree.append(leaf_hash(record))
    return tree.root()


def test_reopened_log_continues_where_it_stopped(tmp_path: Path) -> None:
    log = AuditLog(tmp_path, IDENTITY, 0)
    for _ in range(10):
        log.append(_record())
    log.close()
    again = AuditLog(tmp_path, IDENTITY, 0)
    again.append(_record())
    assert again.log_id == log.log_id
    assert again.size == 12
    assert again.root_of(12) == _root(_records(tmp_path))
    again.close()
    with pytest.raises(AuditUnavailable):
        again.append(_record())


def test_the_tree_covers_every_record_whenever_it_is_read(tmp_path: Path) -> None:
    """Records are hashed in groups, but neither the size nor a root may lag behind."""
    log = AuditLog(tmp_path, IDENTITY, 0)
    for count in (1, 300, 2):
        for _ in range(count):
            log.append(_record())
        assert len(log._unhashed) < 128
        records = _records(tmp_path)
        assert (log.size, log.root_of(log.size)) == (len(records), _root(records))
    log.close()


def test_files_rotate_and_old_proofs_are_read_from_them(tmp_path: Path) -> None:
    log = AuditLog(tmp_path, IDENTITY, 0, file_bytes=2_000)
    for _ in range(50):
        log.append(_record())
    records = _records(tmp_path)
    assert len(files.list_files(tmp_path, files.RECORDS)) > 5
    for index in (0, 1, 20, 50):
        proof = log.inclusion_proof(index, 51)
        verify_inclusion(leaf_hash(records[index]), index, 51, proof, log.root_of(51))
    for old_size in (1, 13, 32, 50):
        verify_consistency(
            old_size, _root(records[:old_size]), 51, log.root_of(51), log.consistency_proof(old_size, 51)
        )
    log.close()
    again = AuditLog(tmp_path, IDENTITY, 0, file_bytes=2_000)
    assert again.root_of(51) == _root(records)
    again.close()


def test_previous_file_is_synced_before_a_new_one_starts(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """The header describes the preceding records, so a power failure must not lose them."""
    synced: dict[int, int] = {}
    begin_file, fdatasync = AuditLog._begin_file, os.fdatasync

    def sync(descriptor: int) -> None:
        status = os.fstat(descriptor)
        fdatasync(descriptor)
        synced[status.st_ino] = status.st_size

    def begin(log: AuditLog) -> None:
        if log.size:
            status = log.file.stat()
            assert synced.get(status.st_ino) == status.st_size
        begin_file(log)

    monkeypatch.setattr(os, "fdatasync", sync)
    monkeypatch.setattr(AuditLog, "_begin_file", begin)
    log = AuditLog(tmp_path, IDENTITY, 0, file_bytes=2_000)
    for _ in range(30):
        log.append(_record())
    log.close()
    assert len(files.list_files(tmp_path, files.RECORDS)) > 3


def test_partially_created_file_is_discarded(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    """The log continues in the previous file. The next start used to mistake this for truncation."""
    log = AuditLog(tmp_path, IDENTITY, 0, file_bytes=2_000)

    def busy(_: Path) -> None:
        raise OSError(errno.EMFILE, "too many open files")

    monkeypatch.setattr("hsm_pool.partition.audit.log.fsync_path", busy)
    for _ in range(20):
        log.append(_record())
    log.close()
    again = AuditLog(tmp_path, IDENTITY, 0)
    assert again.size == log.size == 21
    again.close()


def test_mutations_are_appended_once_and_gaps_are_recorded(tmp_path: Path) -> None:
    log = AuditLog(tmp_path, IDENTITY, 0)
    log.append_mutations(1, [_record("KeyCreate", 1, 1)])
    log.append_mutations(1, [_record("KeyCreate", 1, 1)])
    log.append_mutations(2, [_record("KeyCreate", 2, 1)])
    log.close()
    log = AuditLog(tmp_path, IDENTITY, 0)
    assert log.sequence == 2
    log.append_mutations(2, [_record("KeyCreate", 2, 1)])
    log.append_mutations(7, [_record("KeyDelete", 7, 1)])
    log.close()
    names = [json.loads(record)["operationName"] for record in _records(tmp_path)]
    assert names == ["AuditLogCreate", "KeyCreate", "KeyCreate", "AuditChainGap", "KeyDelete"]


def test_a_file_names_the_newest_mutation_before_it(tmp_path: Path) -> None:
    """Including the one that filled the previous file; otherwise it is duplicated or reported missing."""
    log = AuditLog(tmp_path, IDENTITY, 0, file_bytes=1_000)
    for sequence in range(1, 12):
        log.append_mutations(sequence, [_record("KeyCreate", sequence, 1)])
    log.close()
    newest = 0
    for path in files.list_files(tmp_path, files.RECORDS):
        assert files.read_header(path).sequence == newest
        found = [files.sequence_of(record)[0] for record in files.read_lines(path, skip_header=True)]
        newest = max([newest, *found])
    assert newest == 11


@pytest.mark.parametrize("cut", [1, 40, 300, 700])
def test_partial_write_is_removed_entirely(tmp_path: Path, cut: int) -> None:
    """A partially written record was never acknowledged, and a transaction is stored atomically."""
    log = AuditLog(tmp_path, IDENTITY, 0)
    log.append_mutations(1, [_record("KeyCreate", 1, 1)])
    log.append_mutations(2, [_record("KeyUpdate", 2, 3) for _ in range(3)])
    log.close()
    (path,) = files.list_files(tmp_path, files.RECORDS)
    path.write_bytes(path.read_bytes()[:-cut])
    again = AuditLog(tmp_path, IDENTITY, 0)
    assert again.sequence == 1
    assert again.size == 2
    again.append_mutations(2, [_record("KeyUpdate", 2, 3) for _ in range(3)])
    assert again.root_of(5) == _root(_records(tmp_path))
    again.close()


_WRITER = """
import sys
from pathlib import Path
from hsm_pool.partition.audit.log import AuditLog
from hsm_pool.partition.audit.reader import LogReader
from hsm_pool.partition.audit.record import Operation

log = AuditLog(Path(sys.argv[1]), "spiffe://pool/partition/0", 0)
number = 0
while True:
    number += 1
    operation = Operation("KeySign", "spiffe://pool/client/one", items=number)
    log.append(operation.record())
    sys.stdout.write(f"{number}\\n")
    sys.stdout.flush()
"""


@pytest.mark.slow
def test_kill_9_loses_no_record_that_was_appended(tmp_path: Path, seed: int) -> None:
    """The writer is killed repeatedly at arbitrary points while it appends to the same log."""
    for round_number in range(5):
        writer = subprocess.Popen([sys.executable, "-c", _WRITER, str(tmp_path)], stdout=subprocess.PIPE)
        assert writer.stdout
        lines = [writer.stdout.readline() for _ in range(20 + (seed + round_number * 37) % 200)]
        writer.send_signal(signal.SIGKILL)
        lines += writer.stdout.readlines()
        writer.wait()
        acknowledged = max(int(line) for line in lines if line.endswith(b"\n"))
        log = AuditLog(tmp_path, IDENTITY, 0)
        records = [json.loads(record) for record in _records(tmp_path)]
        log.close()
        newest = [r["properties"]["items"] for r in records if r["operationName"] == "KeySign"][-1]
        assert newest >= acknowledged


def _fill(log: AuditLog) -> int:
    """Append until an append fails and return the number that succeeded."""
    for count in range(100_000):
        try:
            log.append(_record())
        except AuditUnavailable:
            return count
    raise AssertionError("the file system never became full")


@pytest.fixture
def small_disk(tmp_path: Path) -> Iterator[Path]:
    """A real file system of 256 KiB."""
    mounted = tmp_path / "small"
    mounted.mkdir()
    command = ["mount", "-t", "tmpfs", "-o", "size=256k", "none", str(mounted)]
    if os.geteuid() != 0 or subprocess.run(command, capture_output=True, check=False).returncode:
        pytest.skip("no file system can be mounted here; the limit on a file's size is tested instead")
    yield mounted
    subprocess.run(["umount", str(mounted)], check=True)


def test_a_full_disk_stops_operations_and_no_record_is_half_written(
    small_disk: Path, request: pytest.FixtureRequest
) -> None:
    log = AuditLog(small_disk / "audit", IDENTITY, 0)
    request.addfinalizer(log.close)
    ballast = small_disk / "ballast"
    ballast.write_bytes(bytes(100_000))
    taken = _fill(log)
    assert taken > 10
    assert "No space left" in log.failure
    with pytest.raises(AuditUnavailable, match="No space left"):
        log.check()
    with pytest.raises(AuditUnavailable):
        log.append_mutations(1, [_record("KeyCreate", 1, 1)])
    assert log.sequence == 0
    assert log.size == taken + 1 == len(_records(small_disk / "audit"))
    ballast.unlink()
    until(lambda: not log.failure, 20, "the log is written again")
    log.check()
    log.append_mutations(1, [_record("KeyCreate", 1, 1)])
    names = [json.loads(record)["operationName"] for record in _records(small_disk / "audit")]
    assert names[-2:] == ["AuditLogResume", "KeyCreate"]
    assert log.root_of(log.size) == _root(_records(small_disk / "audit"))


def test_continue_mode_counts_records_lost_to_a_full_disk(small_disk: Path) -> None:
    log = AuditLog(small_disk / "audit", IDENTITY, 0, on_failure="continue")
    for _ in range(2_000):
        log.append(_record())
        log.check()
    assert log.lost > 100
    assert log.failure
    assert log.size + log.lost == 2_001
    log.close()


_LIMITED = """
import resource, signal, sys
from pathlib import Path
from hsm_pool.partition.audit.log import AuditLog
from hsm_pool.partition.audit.reader import LogReader
from hsm_pool.partition.audit.record import Operation
from hsm_pool import limits
from hsm_pool.errors import AuditUnavailable

signal.signal(signal.SIGXFSZ, signal.SIG_IGN)
resource.setrlimit(resource.RLIMIT_FSIZE, (20_000, 20_000))
log = AuditLog(Path(sys.argv[1]), "spiffe://pool/partition/0", 0)
taken = 0
try:
    while True:
        log.append(Operation("KeySign", "spiffe://pool/client/one").record())
        taken += 1
except AuditUnavailable as error:
    print(taken, error.message)
"""


@pytest.mark.slow
def test_log_is_synced_when_it_becomes_writable_again(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Regression: the sync waited for the next record, so in an idle pool the last had no checkpoint."""
    monkeypatch.setattr("hsm_pool.partition.audit.log._SYNC_SECONDS", 1.0)
    log = AuditLog(tmp_path, IDENTITY, 0)
    write = log._write

    def full(data: bytes) -> None:
        monkeypatch.setattr(log, "_write", write)
        raise OSError(errno.ENOSPC, "full")

    monkeypatch.setattr(log, "_write", full)
    with pytest.raises(AuditUnavailable):
        log.append(_record())
    until(lambda: not log.failure, 60, "a log that is written again")
    assert log.wait_synced(2, 20)
    log.close()


def test_a_file_that_cannot_grow_stops_operations(tmp_path: Path) -> None:
    """Needs no privileges: the kernel first shortens, then rejects a write beyond RLIMIT_FSIZE."""
    completed = subprocess.run(
        [sys.executable, "-c", _LIMITED, str(tmp_path)],
        capture_output=True,
        text=True,
        check=True,
        timeout=60,
    )
    taken, _, message = completed.stdout.splitlines()[-1].partition(" ")
    assert "the audit log cannot be written" in message
    log = AuditLog(tmp_path, IDENTITY, 0)
    assert log.size == int(taken) + 1
    log.close()


def test_a_query_filters_and_pages(tmp_path: Path) -> None:
    log = AuditLog(tmp_path, IDENTITY, 0)
    for number in range(30):
        operation = Operation("KeySign" if number % 3 else "KeyGet", f"spiffe://pool/client/{number % 2}")
        if number % 5 == 0:
            operation.refused("NOT_FOUND", "KEY_NOT_FOUND")
        log.append(operation.record())
    wanted = Filter(operation_name="KeySign", identity="spiffe://pool/client/1", result_type="Success")
    found, start = [], 0
    while True:
        page = query.page(LogReader(tmp_path), start, log.size, 3, wanted)
        found += page.records
        start = page.next_index
        if not page.more:
            break
    log.close()
    expected = [n for n in range(30) if n % 3 and n % 2 and n % 5]
    assert [index - 1 for index, _ in found] == expected
    assert all(json.loads(record)["resultType"] == "Success" for _, record in found)
    assert (
        query.page(
            LogReader(tmp_path), 0, 31, 9, Filter(until_time=query.normalize_time("2020-01-01"))
        ).records
        == []
    )


def test_key_filter_matches_the_whole_name() -> None:
    """The match is case-insensitive. Records without a key match no name."""
    admitted = []
    for name in ("signer", "Signer", "signer2", None):
        operation = Operation("KeySign", "spiffe://pool/client/one")
        operation.object_id = oid(name) if name else None
        admitted.append(Filter(key_name="signer").matches(operation.record()))
    assert admitted == [True, True, False, False]


@pytest.mark.parametrize(
    "text", ["05", "05Z", "05:00Z", "05:00:00", "05:00:00.0Z", "05:00:00.000123+00:00", "06:30:00+01:30"]
)
def test_time_filter_treats_all_formats_alike(text: str) -> None:
    """The start is inclusive and the end exclusive, to the millisecond."""
    time = query.normalize_time(f"2026-11-26T{text}")
    for shown, after in (("04:59:59.999", False), ("05:00:00.000", True), ("05:00:00.500", True)):
        record = json.dumps(json.loads(_record()) | {"time": f"2026-11-26T{shown}Z"}).encode()
        assert Filter(from_time=time).matches(record) == after
        assert Filter(until_time=time).matches(record) != after


@pytest.mark.parametrize(
    "text",
    ["", "2026", "2026-13-01", "0001-01-01T00+01", "2026-11-26T05:60", "2026-11-2\u0666", "2026-11-26T"],
)
def test_invalid_time_is_rejected(text: str) -> None:
    with pytest.raises(ValueError):
        query.normalize_time(text)


def test_committed_operation_is_recorded_as_a_success() -> None:
    """Even if the caller timed out just before and was told that the outcome is unknown."""
    operation = Operation("KeyDelete", "spiffe://pool/client/one")
    operation.refused(CommitUnknown.code, CommitUnknown.reason)
    (on_chain, here) = (json.loads(operation.record(*place)) for place in ((7, 1), (0, 0)))
    assert (on_chain["resultType"], on_chain["httpStatusCode"]) == ("Success", 200)
    assert "resultDescription" not in on_chain
    assert (here["resultType"], here["resultDescription"]) == ("Failed", CommitUnknown.reason)


def test_a_record_holds_the_allowed_fields_and_nothing_else() -> None:
    operation = Operation("KeySign", "spiffe://pool/client/one", "127.0.0.1", 2)
    operation.object_id, operation.key_version = oid("k"), "0" * 32
    operation.algorithm, operation.items = "ES256", 256
    operation.refused("UNAVAILABLE", "NOT_FRESH")
    fields = json.loads(operation.record())
    assert set(fields) == {
        "callerIpAddress",
        "category",
        "correlationId",
        "durationMs",
        "httpStatusCode",
        "identity",
        "operationName",
        "properties",
        "resultDescription",
        "resultSignature",
        "resultType",
        "time",
    }
    properties = {
        "algorithm": "ES256",
        "items": 256,
        "keyName": "k",
        "keyVersion": "0" * 32,
        "partition": 2,
    }
    assert fields["properties"] == properties
    on_chain = json.loads(operation.record(7, 1))["properties"]
    assert on_chain == {**properties, "sequence": 7, "transactionRecords": 1}
    assert (fields["httpStatusCode"], fields["resultType"]) == (503, "Failed")


def test_query_advances_past_many_removed_records(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    """G7 regression: the query returned the same page forever at the gap."""
    monkeypatch.setattr(limits, "AUDIT_SCAN_RECORDS_MAX", 2)
    header = files.Header("log", 8, (b"h" * 32,), 0).line()
    (tmp_path / files.records_name(8)).write_bytes(header + b"{}\n" * 5)
    found, start, more = [], 0, True
    while more:
        page = query.page(LogReader(tmp_path), start, 13, 9, Filter())
        assert page.next_index > start
        found += [index for index, _ in page.records]
        start, more = page.next_index, page.more
    assert found == [*range(8, 13)]


@pytest.mark.parametrize("lose", [Path.unlink, lambda file: os.truncate(file, 10)])
@pytest.mark.parametrize("on_failure", ["stop", "continue"])
def test_a_deleted_or_truncated_log_counts_as_unwritable(tmp_path: Path, lose, on_failure) -> None:
    log = AuditLog(tmp_path, IDENTITY, 0, on_failure)
    try:
        log.check_files()
        assert not log.failure
        lose(log.file)
        log.check_files()
        assert log.file.name in log.failure
        assert (log.is_lost, log.refuses) == (True, on_failure == "stop")
    finally:
        log.close()
