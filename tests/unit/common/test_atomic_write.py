"""Atomic writes under concurrency and after a crash (G1)."""

from __future__ import annotations

import errno
import os
import threading
from concurrent.futures import ThreadPoolExecutor

import pytest

from hsm_pool.common.files.atomic_write import write_atomically
from hsm_pool.partition.store.state_file import StateDirectory


def test_concurrent_writers_both_succeed(tmp_path, monkeypatch):
    """Both writers have filled their temporary file before either renames it."""
    path, both_written, fsync = tmp_path / "file", threading.Barrier(2), os.fsync
    contents = [b"a" * 10, b"b" * 1000]

    def synchronized_fsync(descriptor):
        fsync(descriptor)
        if threading.current_thread().name.startswith("writer"):
            both_written.wait(30)

    monkeypatch.setattr(os, "fsync", synchronized_fsync)
    with ThreadPoolExecutor(2, thread_name_prefix="writer") as writers:
        list(writers.map(lambda content: write_atomically(path, content), contents))
    assert path.read_bytes() in contents
    assert list(tmp_path.iterdir()) == [path]


def test_a_failed_write_keeps_the_old_content_and_leaves_no_temporary_file(tmp_path, monkeypatch):
    path = tmp_path / "file"
    write_atomically(path, b"old")

    def disk_full(_descriptor):
        raise OSError(errno.ENOSPC, "No space left on device")

    monkeypatch.setattr(os, "fsync", disk_full)
    with pytest.raises(OSError, match=f"No space left on device: '{path}'"):
        write_atomically(path, b"new")
    assert path.read_bytes() == b"old"
    assert list(tmp_path.iterdir()) == [path]


def test_a_restart_removes_an_interrupted_write_of_the_seal(tmp_path):
    leftover = tmp_path / "platform-seal.0123456789abcdef.new"
    leftover.write_bytes(b"sealed keys")
    StateDirectory(tmp_path).close()
    assert not leftover.exists()
