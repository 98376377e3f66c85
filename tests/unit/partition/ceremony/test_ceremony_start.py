"""G4, G8: the caller learns why a ceremony cannot start; a partition without keys restarts to fix it."""

from __future__ import annotations

import os
import signal
import sys
from pathlib import Path
from types import SimpleNamespace
from typing import Any

import pytest

from hsm_pool.errors import CeremonyState, PartitionStarting
from hsm_pool.partition.ceremony.ceremonies import Ceremonies
from hsm_pool.partition.ceremony.ceremony_start import start_child
from hsm_pool.partition.runtime.status import PartitionState, Status
from hsm_pool.partition.sandbox import confinement
from hsm_pool.partition.sandbox.confinement import HeldFiles
from mhsm.ceremony.v1 import ceremony_pb2
from tests.support.provisioned_partition import with_status


@pytest.fixture
def signals(monkeypatch: pytest.MonkeyPatch) -> list[tuple[int, int]]:
    """Return the signals that this process would have sent to itself."""
    sent: list[tuple[int, int]] = []
    kill = os.kill

    def note(process_id: int, number: int) -> None:
        if process_id == os.getpid():
            sent.append((process_id, number))
        else:
            kill(process_id, number)

    monkeypatch.setattr(os, "kill", note)
    return sent


@pytest.fixture
def program(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Path:
    """Return a file that this process's sandbox rules refer to, as if it were confined."""
    file = tmp_path / "program"
    file.touch()
    monkeypatch.setattr(confinement, "_held", HeldFiles([file]))
    return file


def start(*, keys: bool) -> None:
    """Start a child with a request that it always rejects: a domain without a pool ID."""
    partition: Any = SimpleNamespace(
        holding_keys=lambda: object() if keys else None, settings=SimpleNamespace(index=2)
    )
    request = ceremony_pb2.CeremonyRequest(create=ceremony_pb2.CreateCommand(attempt_id=bytes(16)))
    child, _ = start_child(partition, request)
    child.close()


@pytest.mark.parametrize("missing", ["/nowhere/python", "/bin/false"])
def test_reinstalled_partition_restarts_or_asks_for_a_restart(
    program: Path, signals: list[tuple[int, int]], monkeypatch: pytest.MonkeyPatch, missing: str
) -> None:
    """A partition that holds keys never restarts itself here, because it may be the last holder."""
    monkeypatch.setattr(sys, "executable", missing)
    with pytest.raises((CeremonyState, FileNotFoundError)) as own_reasons:
        start(keys=False)
    assert "was reinstalled" not in str(own_reasons.value)
    program.unlink()
    with pytest.raises(CeremonyState, match="mhsm-fabric restart 2"):
        start(keys=True)
    assert signals == []
    with pytest.raises(PartitionStarting, match="was reinstalled"):
        start(keys=False)
    assert signals == [(os.getpid(), signal.SIGTERM)]


def test_rejected_request_does_not_restart_the_partition(
    program: Path, signals: list[tuple[int, int]]
) -> None:
    """The child did start, so the replaced files do not matter."""
    program.unlink()
    with pytest.raises(CeremonyState, match="the pool id must be"):
        start(keys=False)
    assert signals == []


def test_starting_partition_does_not_report_the_pool_as_active() -> None:
    """It does not know the pool's state yet, so the caller must retry."""
    held = Ceremonies(with_status(Status(PartitionState.STARTING)))
    try:
        with pytest.raises(PartitionStarting):
            held.download([], 2, "r" * 36)
    finally:
        held.close()
