"""Atomic writes and the platform seal under concurrency (G1)."""

from __future__ import annotations

import errno
import os
import threading
from concurrent.futures import ThreadPoolExecutor

import pytest

from hsm_pool.common.atomic_write import write_atomically
from hsm_pool.common.secret import SecretBytes
from hsm_pool.partition.store import state_file
from hsm_pool.partition.store.sealing import PoolKeys
from hsm_pool.partition.store.state_file import StateDirectory
from mhsm.record.v1 import record_pb2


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
    with pytest.raises(OSError, match="No space"):
        write_atomically(path, b"new")
    assert path.read_bytes() == b"old"
    assert list(tmp_path.iterdir()) == [path]


def test_a_restart_removes_an_interrupted_write_of_the_seal(tmp_path):
    leftover = tmp_path / "platform-seal.0123456789abcdef.new"
    leftover.write_bytes(b"sealed keys")
    StateDirectory(tmp_path).close()
    assert not leftover.exists()


@pytest.fixture(scope="module")
def sealed_partition(make_api_pool, officers):
    """A partition of an unattended pool in epoch 1."""
    pool = make_api_pool(attended=False)
    pool.activate(officers, 2)
    return pool.servers[0].partition


def keys_of(partition, *epochs):
    """Return a copy of a partition's keys that holds only epoch 1 and the given further epochs."""
    secret = record_pb2.PoolKeysSecret.FromString(partition.serving().keyring().export().reveal())
    for epoch in set(secret.key_encryption_keys) - {1}:
        del secret.key_encryption_keys[epoch]
    secret.key_encryption_keys.update(dict.fromkeys(epochs, bytes(32)))
    return PoolKeys(partition.settings.pool_id, SecretBytes(secret.SerializeToString()))


def sealed_epochs(partition):
    keys = partition.state_directory.read_seal(partition._sealing_key(), partition.settings.pool_id)
    return [epoch for epoch in (1, 2, 3) if keys.holds(epoch)]


def test_keys_that_arrive_late_do_not_replace_a_newer_seal(sealed_partition):
    """A peer's response may arrive after a quorum has unlocked the partition and the epoch has changed."""
    sealed_partition.keep(keys_of(sealed_partition, 2))
    sealed_partition.adopt(keys_of(sealed_partition), "peer")
    assert sealed_epochs(sealed_partition) == [1, 2]


def test_the_seal_is_written_under_its_lock(sealed_partition, monkeypatch):
    """Otherwise a slow writer could store its older key set over a newer one."""
    locked = []

    def write(*arguments):
        locked.append(sealed_partition._seal_lock.locked())
        write_atomically(*arguments)

    monkeypatch.setattr(state_file, "write_atomically", write)
    sealed_partition.keep(keys_of(sealed_partition, 2))
    assert locked == [True]
    assert sealed_epochs(sealed_partition) == [1, 2]
