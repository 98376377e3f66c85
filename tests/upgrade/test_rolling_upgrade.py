"""A running pool of a release is upgraded partition by partition, while it serves (upgrading.md)."""

from __future__ import annotations

import json
import threading
from collections.abc import Iterator
from pathlib import Path
from typing import Self

import pytest

from hsm_pool.errors import MHSMError
from tests.upgrade.released import LATEST, OLDEST_IMAGE, Program, Release
from tests.upgrade.stored_pool import ACTIVATION, StoredPool

pytestmark = [pytest.mark.pool, pytest.mark.slow, pytest.mark.full, pytest.mark.timeout(1200)]


class Load:
    """Background load: one client that signs and one that writes."""

    def __init__(self, pool: StoredPool) -> None:
        self._pool, self._stop = pool, threading.Event()
        self.done = {"sign": 0, "write": 0}
        self.failed: list[MHSMError] = []
        self._threads = [threading.Thread(target=self._repeat, args=(kind,)) for kind in self.done]

    def __enter__(self) -> Self:
        for thread in self._threads:
            thread.start()
        return self

    def __exit__(self, *_: object) -> None:
        self._stop.set()
        for thread in self._threads:
            thread.join()

    def _repeat(self, kind: str) -> None:
        with self._pool.client() as client:
            while not self._stop.wait(0.03):  # leaves the CPU to the restarting partitions
                try:
                    if kind == "write":
                        client.update_key("keys/signer", tags={"number": str(self.done[kind])})
                    else:
                        client.sign("keys/signer", "ES256", bytes(32))
                    self.done[kind] += 1
                except MHSMError as error:
                    self.failed.append(error)


@pytest.fixture(params=[OLDEST_IMAGE, LATEST], ids=lambda release: release.commit)
def release(request: pytest.FixtureRequest) -> Release:
    return request.param


@pytest.fixture
def pool(released: Program, tmp_path: Path) -> Iterator[StoredPool]:
    """An attended pool of the release that gets its firmware from a repository."""
    pool = StoredPool(tmp_path)
    try:
        released.commands(
            "mhsm firmware new-repository --output repository --keys-output keys",
            "mhsm up --attended --firmware-repository repository",
            "mhsm officers create --output-dir officers",
            *ACTIVATION,
            "mhsm key create signer --type EC --curve P-256",
            home=tmp_path,
        )
        yield pool
    finally:
        pool.end()


def test_partitions_are_patched_to_this_version_while_the_pool_serves(pool: StoredPool) -> None:
    """No operation fails and no officer is needed. The supervisor and agents upgrade at the next restart."""
    with Load(pool) as load:
        *_, shown = pool.commands(
            "mhsm firmware build --version 1 --output 1.zip",
            "mhsm firmware publish --repository repository --image 1.zip --keys keys",
            "mhsm-fabric patch 1",
            "mhsm-fabric status --json",
        )
    assert [entry["firmware_version"] for entry in json.loads(shown)["partitions"]] == [1, 1, 1]
    assert load.failed == []
    assert min(load.done.values()) > 20, load.done
    pool.down()
    pool.up()
    with pool.client() as client:
        client.sign("keys/signer", "ES256", bytes(32))
