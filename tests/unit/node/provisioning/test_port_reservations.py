"""A new pool does not choose the ports of a stopped pool, or of one that is being created."""

from __future__ import annotations

import os
import random
import shutil
import threading
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import pytest

from hsm_pool.node.provisioning import port_reservations, ports
from hsm_pool.node.provisioning.layout import NewPool, provision

NEW = NewPool(attended=False, recoverable_days=7, etcd_binary="/etcd")


@pytest.fixture(autouse=True)
def record(tmp_path: Path, monkeypatch: pytest.MonkeyPatch, seed: int) -> Path:
    """A private record. Every search draws the same ports, so only a reservation keeps pools apart."""
    monkeypatch.setattr(port_reservations, "PARENT", tmp_path)
    monkeypatch.setattr(ports.random, "SystemRandom", lambda: random.Random(seed))
    return tmp_path / f"mhsm-ports-{os.geteuid()}"


def create(directory: Path) -> set[int | None]:
    provision(directory, NEW)
    return {*ports.own_ports(directory), ports.rest_port(directory)}


def reserved() -> set[int]:
    with port_reservations.locked() as reservations:
        return reservations.ports


def test_a_stopped_pool_keeps_its_ports_until_it_is_deleted(tmp_path: Path) -> None:
    first, second = create(tmp_path / "first"), create(tmp_path / "second")
    assert len(first | second) == 2 * 29
    shutil.rmtree(tmp_path / "first")
    assert reserved() == second


def test_pools_created_at_the_same_time_get_different_ports(tmp_path: Path) -> None:
    count = 8
    together = threading.Barrier(count, timeout=60)

    def choose(index: int) -> list[int]:
        building = tmp_path / f"building-{index}"
        building.mkdir()
        together.wait()
        return ports.reserve_new(tmp_path / f"pool-{index}", building, 28, None)

    with ThreadPoolExecutor(count) as threads:
        chosen = [port for row in threads.map(choose, range(count)) for port in row]
    assert len(set(chosen)) == count * 29


def test_a_start_reserves_the_ports_of_a_moved_pool(tmp_path: Path) -> None:
    first = create(tmp_path / "first")
    (tmp_path / "first").rename(tmp_path / "moved")
    ports.reserve_stored(tmp_path / "moved")
    assert not first & create(tmp_path / "second")


def test_a_start_releases_the_port_that_a_pool_no_longer_uses(tmp_path: Path) -> None:
    create(tmp_path / "pool")
    ports.set_rest_port(tmp_path / "pool", 8443)
    ports.reserve_stored(tmp_path / "pool")
    assert reserved() == {*ports.own_ports(tmp_path / "pool"), 8443}


def test_the_oldest_reservations_are_dropped_first(tmp_path: Path) -> None:
    with port_reservations.locked() as reservations:
        for port in range(port_reservations.RESERVATIONS_MAX + 1):
            reservations.reserve(tmp_path / str(port), [port], tmp_path)
    assert reserved() == set(range(1, port_reservations.RESERVATIONS_MAX + 1))


@pytest.mark.parametrize("content", ["", "{", "7", '[{"ports": 1}]', "[[]]"])
def test_a_damaged_record_is_replaced(tmp_path: Path, record: Path, content: str) -> None:
    record.mkdir(mode=0o700)
    (record / "reservations.json").write_text(content)
    assert create(tmp_path / "pool") == reserved()


@pytest.mark.parametrize("kind", ["symbolic link", "writable by others"])
def test_a_directory_that_is_not_private_is_not_used(tmp_path: Path, record: Path, kind: str) -> None:
    if kind == "symbolic link":
        (tmp_path / "elsewhere").mkdir(mode=0o700)
        record.symlink_to(tmp_path / "elsewhere")
    else:
        record.mkdir()
        record.chmod(0o777)
    assert len(create(tmp_path / "pool")) == 29
    assert not list(record.iterdir())
