"""A query for a period returns what a full scan does, whatever the clock did, and reads little else."""

from __future__ import annotations

import dataclasses
import json
import random
from contextlib import closing

import pytest

from hsm_pool import limits
from hsm_pool.partition.audit import files, framing, query, reader
from hsm_pool.partition.audit.log import AuditLog
from hsm_pool.partition.audit.query import Filter
from hsm_pool.partition.audit.reader import LogReader
from hsm_pool.partition.audit.record import Operation, timestamp
from tests.unit.partition.audit.logs import ThreeLogs, verify

START_MS = 4_000_000_000_000
"""Later than the record with which a log begins."""
BLOCK = 4
FILE_BYTES = 8_000


@pytest.fixture(autouse=True)
def small_blocks(monkeypatch, prompt_syncs):
    monkeypatch.setattr(reader, "BLOCK_RECORDS", BLOCK)
    monkeypatch.setattr(limits, "AUDIT_SCAN_RECORDS_MAX", 11)


def record(time_ms, operation="KeyGet"):
    return Operation(operation, "spiffe://pool/client/one", time_ms=time_ms).record()


def append(directory, records):
    with closing(AuditLog(directory, "spiffe://pool/partition/0", 0, file_bytes=FILE_BYTES)) as log:
        for each in records:
            log.append(each)
    return log.size


def rewrite_header(path, **changes):
    header = dataclasses.replace(files.read_header(path), **changes)
    path.write_bytes(header.line() + path.read_bytes().partition(b"\n")[2])


def all_pages(log, wanted, start, end, size=5):
    found = []
    while True:
        page = query.page(log, start, end, size, wanted)
        found += page.records
        if not page.more:
            return found
        assert page.next_index > start
        start = page.next_index


def full_scan(directory, wanted, start, end):
    return [
        (index, line)
        for path in files.list_files(directory, files.RECORDS)
        for index, line in enumerate(files.read_lines(path, skip_header=True), files.first_in_name(path))
        if start <= index < end and wanted.matches(line)
    ]


def unsteady_records(rng, count):
    now_ms = START_MS
    for _ in range(count):
        now_ms += rng.randrange(1000)
        if rng.random() < 0.04:
            now_ms += rng.choice((-1, 1)) * 10 ** rng.randrange(11)
        began_ms = now_ms - (rng.randrange(600_000) if rng.random() < 0.03 else 0)
        yield record(began_ms, "Reset" if rng.random() < 0.02 else "KeyGet")


@pytest.mark.parametrize("case", range(12))
def test_a_query_returns_what_a_full_scan_does(tmp_path, seed, case):
    rng = random.Random(f"{seed}/{case}")
    long_lived, times = LogReader(tmp_path), []
    for _ in range(3):  # the partition restarts, perhaps on another firmware image
        records = list(unsteady_records(rng, rng.randrange(1, 120)))
        times += [json.loads(each)["time"] for each in records]
        earlier = set(files.list_files(tmp_path, files.RECORDS))
        size = append(tmp_path, records)
        paths = files.list_files(tmp_path, files.RECORDS)
        if rng.random() < 0.4:
            for path in set(paths) - earlier:
                rewrite_header(path, previous=None)
        if len(paths) > 2 and rng.random() < 0.3:
            rng.choice(paths[:-1]).unlink()
        for _ in range(12):
            since, until = (rng.choice(times) if rng.random() < share else "" for share in (0.8, 0.3))
            wanted = Filter(since, until, rng.choice(("", "", "", "Reset")))
            start, end = rng.choice((0, rng.randrange(size))), rng.choice((size, rng.randrange(size)))
            expected = full_scan(tmp_path, wanted, start, end)
            assert all_pages(long_lived, wanted, start, end, rng.randrange(1, 40)) == expected
            assert list(query.matching(LogReader(tmp_path), wanted, start, end)) == expected


@pytest.fixture
def records_read(monkeypatch):
    """Collects each record that is read from a file."""
    found, read = [], framing.read_records

    def counting(*arguments):
        for entry in read(*arguments):
            found.append(entry)
            yield entry

    monkeypatch.setattr(framing, "read_records", counting)
    return found


@pytest.mark.parametrize("is_old_log", [False, True])
@pytest.mark.parametrize(("operation", "matches"), [("", 3), ("Reset", 0)])
def test_a_query_skips_the_files_and_blocks_without_a_match(
    tmp_path, records_read, is_old_log, operation, matches
):
    size = append(tmp_path, (record(START_MS + step) for step in range(500)))
    paths = files.list_files(tmp_path, files.RECORDS)
    wanted = Filter(operation_name=operation) if operation else Filter(timestamp(START_MS + 497))
    log = LogReader(tmp_path)
    if is_old_log:
        for path in paths:
            rewrite_header(path, previous=None)
        all_pages(log, wanted, 0, size)
    for records_max in (2 * files.first_in_name(paths[1]), 3 * BLOCK):
        records_read.clear()
        assert len(list(query.matching(log, wanted, 0, size))) == matches
        assert len(records_read) <= records_max


def test_one_record_from_the_future_does_not_make_later_files_match(tmp_path, records_read):
    size = append(tmp_path, [record(2 * START_MS), *(record(START_MS + step) for step in range(500))])
    assert len(all_pages(LogReader(tmp_path), Filter(timestamp(START_MS + 499)), 0, size)) == 2
    assert len(records_read) < 120


def test_a_record_whose_time_is_damaged_is_not_skipped(tmp_path):
    damaged = record(START_MS).replace(b'Z"}', b'x"}')
    size = append(tmp_path, [damaged, *(record(START_MS + step) for step in range(100))])
    assert all_pages(LogReader(tmp_path), Filter(timestamp(START_MS + 100)), 0, size) == [(1, damaged)]


@pytest.mark.parametrize("change", [{}, {"earliest": "9"}, {"latest": "0"}, {"has_reset": False}])
def test_verification_reports_a_summary_that_would_hide_records(tmp_path, provisioned, change):
    logs = ThreeLogs(tmp_path / "pool", provisioned)
    log = logs.trails[0].log
    log._file_bytes = FILE_BYTES
    for step in range(40):
        log.append(record(START_MS - step, "Reset"))
    logs.close()
    path = files.list_files(log.directory, files.RECORDS)[1]
    previous = files.read_header(path).previous
    rewrite_header(path, previous=previous._replace(summary=previous.summary._replace(**change)))
    findings = [finding.description for finding in verify(logs.directory, logs.pool_id).findings]
    assert findings == [f"{path.name}: its header does not match the preceding records"] * len(change)


@pytest.mark.parametrize("field", ["first", "earliest", "latest", "reset"])
def test_a_malformed_summary_is_rejected_and_hides_no_record(tmp_path, field):
    size = append(tmp_path, (record(START_MS + step) for step in range(50)))
    path = files.list_files(tmp_path, files.RECORDS)[1]
    header, _, records = path.read_bytes().partition(b"\n")
    document = json.loads(header)
    document["previous"][field] = None
    path.write_bytes(json.dumps(document).encode() + b"\n" + records)
    with pytest.raises(files.Unreadable):
        files.read_header(path)
    assert len(all_pages(LogReader(tmp_path), Filter(timestamp(START_MS)), 0, size)) == 50


def test_an_unreadable_file_is_an_error_unless_the_caller_takes_a_report(tmp_path):
    append(tmp_path, [record(START_MS + step) for step in range(100)])
    first = files.list_files(tmp_path, files.RECORDS)[0]
    first.unlink()
    first.mkdir()
    with pytest.raises(OSError, match=first.name):
        list(LogReader(tmp_path).records())
    errors = []
    assert list(LogReader(tmp_path, errors.append).records())
    assert len(errors) == 1
