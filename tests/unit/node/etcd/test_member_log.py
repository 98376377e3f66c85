"""G1: a log that lacks a marked record is detected, and what a power cut can leave is accepted."""

from __future__ import annotations

import io
import os

import pytest

from hsm_pool.node.etcd import member_log, wal_frames
from hsm_pool.node.etcd.member_log import MemberLog
from tests.support import member_logs
from tests.support.member_logs import append, record_offsets, segment_of

RECORDS = [bytes([size]) * size for size in (4, 8, 13, 16, 23)]


@pytest.mark.parametrize("is_preallocated", [False, True])
def test_every_cut_is_detected_except_in_the_last_record(tmp_path, is_preallocated):
    mark = None
    for record in RECORDS:
        append(tmp_path, record)
        mark = member_log.advance(tmp_path, mark)
    assert member_log.advance(tmp_path, mark) is None
    content = segment_of(tmp_path).read_bytes()
    last = record_offsets(content)[-2]
    for size in range(len(content) + 1):
        segment_of(tmp_path).write_bytes(content[:size].ljust(512 * is_preallocated, b"\0"))
        assert member_log.includes(tmp_path, mark) == (size >= last), size


def test_a_changed_record_is_detected(tmp_path):
    """A zeroed sector looks like a torn write to etcd, which removes all records after it."""
    append(tmp_path, *RECORDS)
    mark = member_log.advance(tmp_path, None)
    segment = segment_of(tmp_path)
    segment.write_bytes(segment.read_bytes().replace(RECORDS[2], bytes(len(RECORDS[2]))))
    assert not member_log.includes(tmp_path, mark)


def test_the_mark_moves_to_a_new_segment_and_never_back(tmp_path):
    append(tmp_path, *RECORDS)
    first = member_log.advance(tmp_path, None)
    append(tmp_path, *RECORDS, segment=1)
    second = member_log.advance(tmp_path, first)
    assert member_log.includes(tmp_path, first)
    assert member_log.includes(tmp_path, second)
    segment_of(tmp_path, 1).unlink()
    append(tmp_path, *RECORDS)
    assert member_log.advance(tmp_path, second) is None
    assert not member_log.includes(tmp_path, second)


@pytest.mark.parametrize("name", ["0.tmp", f"{0:016x}-{0:016x}.wal.broken"])
def test_only_a_segment_with_a_record_is_a_log(tmp_path, name):
    assert not member_log.exists(tmp_path)
    member_logs.create(tmp_path)
    assert member_log.exists(tmp_path)
    segment = segment_of(tmp_path)
    segment.rename(segment.with_name(name))
    assert not member_log.exists(tmp_path)
    os.mkfifo(segment)
    assert not member_log.exists(tmp_path)
    segment.unlink()
    segment.write_bytes(bytes(512))
    assert not member_log.exists(tmp_path)


def test_records_behind_a_torn_one_are_never_marked(tmp_path):
    append(tmp_path, *RECORDS)
    segment = segment_of(tmp_path)
    repaired_bytes = segment.stat().st_size
    append(tmp_path, bytes(1024), *RECORDS)
    os.utime(segment, (0, 0))
    log = MemberLog(tmp_path)
    assert log.advance(None) is None
    assert log.check(None)
    assert log.advance(None) is None
    os.truncate(segment, repaired_bytes)
    assert log.advance(None).size_bytes == record_offsets(segment.read_bytes())[-2]


def test_a_partial_header_is_not_a_log(tmp_path):
    member_logs.create(tmp_path)
    os.truncate(segment_of(tmp_path), 7)
    assert not member_log.exists(tmp_path)


def test_a_pipe_with_an_idle_writer_is_not_a_log(tmp_path):
    segment = segment_of(tmp_path)
    segment.parent.mkdir(parents=True)
    os.mkfifo(segment)
    with segment.open("r+b", buffering=0):
        assert not member_log.exists(tmp_path)


def test_a_log_that_is_truncated_during_the_read_is_not_marked(tmp_path, monkeypatch):
    class ShrinkingFile(io.FileIO):
        reads_at_end = 0

        def read(self, size):
            if data := super().read(size):
                return data
            self.reads_at_end += 1
            assert self.reads_at_end < 10, "the reader must stop at the end of the file"
            os.truncate(self.name, 16)
            return b""

    append(tmp_path, *RECORDS)
    assert member_log.advance(tmp_path, None)
    monkeypatch.setattr(member_log, "_open", ShrinkingFile)
    assert member_log.advance(tmp_path, None) is None


@pytest.mark.parametrize("offset", [0, 8, 64 * 1024 - 8, 64 * 1024])
def test_a_frame_is_found_only_at_a_multiple_of_eight(offset):
    frame = (8).to_bytes(8, "little") + b"\x08\x02\x10"
    for shift in range(8):
        file = io.BytesIO(b"x" * (offset + shift) + frame)
        assert wal_frames.find_frame(file, 0, 100_000) == (None if shift else offset)
