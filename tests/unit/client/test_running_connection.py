"""A stale, copied or saved connection file: a client finds out immediately whether it is usable."""

from __future__ import annotations

import fcntl
import json
import os
import shutil
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

import pytest

from hsm_pool.client.connection import NoConnection, PoolStarting, load_connection, load_running
from hsm_pool.client.pool import Pool
from tests.support.file_damage import UNREADABLE_WAYS, damage
from tests.unit.tools.ceremony_runner.helpers import make_administrator


@pytest.fixture
def directory(tmp_path: Path) -> Path:
    """A data directory with the connection file of a pool."""
    directory = make_administrator(tmp_path / "pool").directory
    (directory / "pool.json").write_text("{}")
    return directory


@contextmanager
def supervised(directory: Path) -> Iterator[None]:
    """Hold the lock that a supervisor holds."""
    lock = os.open(directory / "supervisor.lock", os.O_RDWR | os.O_CREAT, 0o600)
    try:
        fcntl.flock(lock, fcntl.LOCK_EX)
        yield
    finally:
        os.close(lock)


def test_a_pool_whose_supervisor_was_killed_is_not_waited_for(directory: Path) -> None:
    with supervised(directory):
        assert load_running(directory).data_directory == str(directory)
    for path in (directory, directory / "connection.json"):
        with pytest.raises(NoConnection, match="its supervisor has exited"):
            Pool.connect(path)


def test_a_starting_pool_is_distinguished_from_a_stopped_one(directory: Path) -> None:
    (directory / "connection.json").unlink()
    with supervised(directory), pytest.raises(PoolStarting, match="the pool is starting"):
        load_running(directory)
    with pytest.raises(NoConnection, match="the pool is not running") as ended:
        load_running(directory)
    assert not isinstance(ended.value, PoolStarting)


def test_a_copied_directory_never_leads_to_the_pool_that_it_was_copied_from(directory: Path) -> None:
    """Otherwise keys could be deleted in the original."""
    copy = directory.with_name("copy")
    shutil.copytree(directory, copy)
    with supervised(directory), pytest.raises(NoConnection, match="it is a copy of"):
        load_running(copy)


def test_a_connection_file_saved_elsewhere_is_trusted(directory: Path, tmp_path: Path) -> None:
    """For a pool without a supervisor (deploy/README.md), or on another machine."""
    with supervised(directory):
        pass
    saved = Path(shutil.copy(directory / "connection.json", tmp_path / "saved.json"))
    assert load_running(saved).data_directory == str(directory)


def test_concurrent_lock_checks_are_not_mistaken_for_a_supervisor(directory: Path) -> None:
    with supervised(directory):
        pass
    with (directory / "supervisor.lock").open() as asking:
        fcntl.flock(asking, fcntl.LOCK_SH)
        with pytest.raises(NoConnection, match="its supervisor has exited"):
            load_running(directory)


def test_an_unreadable_connection_file_is_not_reported_as_missing(tmp_path: Path) -> None:
    file = tmp_path / "link"
    file.symlink_to(file)  # permissions would not stop root
    with pytest.raises(NoConnection, match=r"cannot read .*: Too many levels of symbolic links"):
        load_connection(file)


@pytest.mark.parametrize("indexes", [[], [0], [0, 1, 1], [2, 1, 0]])
def test_a_connection_file_must_list_every_partition(directory: Path, indexes: list[int]) -> None:
    file = directory / "connection.json"
    stored = json.loads(file.read_text())
    file.write_text(json.dumps(stored | {"partitions": [stored["partitions"][index] for index in indexes]}))
    with pytest.raises(NoConnection, match=r'connection\.json .*"partitions" field must list'):
        load_connection(directory)


@pytest.mark.parametrize("way", UNREADABLE_WAYS)
def test_a_connection_file_that_would_block_or_exhaust_a_client_is_named(directory: Path, way: str) -> None:
    damage(directory / "connection.json", way)
    with pytest.raises(NoConnection, match=r"connection\.json is not a connection file: \w"):
        load_connection(directory)
