"""A provisioned pool and untampered audit logs, created once for all tests in this directory."""

from __future__ import annotations

import shutil
from pathlib import Path

import pytest

from tests.unit.partition.audit.logs import Honest, ThreeLogs, provision_pool


@pytest.fixture
def prompt_syncs(monkeypatch: pytest.MonkeyPatch) -> None:
    """Shorten the log's delay before a sync, because every checkpoint waits for one."""
    monkeypatch.setattr("hsm_pool.partition.audit.log._SYNC_SECONDS", 0.002)


@pytest.fixture(scope="session")
def provisioned(tmp_path_factory: pytest.TempPathFactory) -> Path:
    return provision_pool(tmp_path_factory.mktemp("provisioned") / "pool")


@pytest.fixture(scope="session")
def honest(tmp_path_factory: pytest.TempPathFactory, provisioned: Path) -> Honest:
    logs = ThreeLogs(tmp_path_factory.mktemp("honest") / "pool", provisioned)
    for _ in range(4):
        for index in range(3):
            logs.read(index, 5)
        logs.mutate(count=2)
        logs.checkpoint()
    logs.restart(1)
    logs.read(1, 3)
    logs.mutate()
    logs.checkpoint()
    checkpoints = tuple(logs.trails[0].newest_checkpoints())
    logs.close()
    return Honest(logs.directory, logs.pool_id, checkpoints)


@pytest.fixture
def copied(honest: Honest, tmp_path: Path) -> Path:
    shutil.copytree(honest.directory, tmp_path / "pool")
    return tmp_path / "pool"
