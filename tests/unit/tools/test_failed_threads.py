"""A failed thread is found in any of a partition's logs, and is reported once."""

from __future__ import annotations

import json

from hsm_pool.tools.harness.failed_threads import FailedThreads


def failure(thread: str) -> str:
    return (
        json.dumps({"thread": thread, "kind": "KeyError", "place": "a.py:1", "event": "a thread failed"})
        + "\n"
    )


def test_rotated_logs_are_read_and_a_copied_line_is_not_reported_again(tmp_path):
    reader = FailedThreads()
    (tmp_path / "partition.3.log").write_text('{"event": "started"}\n' + failure("follower"))
    assert reader.read_directory(tmp_path) == ["thread follower failed with KeyError at a.py:1"]
    (tmp_path / "partition.4.log").write_text(failure("follower"))
    assert reader.read_directory(tmp_path) == []


def test_a_line_is_reported_when_it_is_complete_even_after_other_output(tmp_path):
    reader = FailedThreads()
    line = b"\xff from a library" + failure("renewer").encode()
    (tmp_path / "partition.log").write_bytes(line[:-2])
    assert reader.read_directory(tmp_path) == []
    (tmp_path / "partition.log").write_bytes(line)
    assert reader.read_directory(tmp_path) == ["thread renewer failed with KeyError at a.py:1"]
