"""G7: a partition reports a damaged checkpoint file after its next start, and never an intact one."""

from __future__ import annotations

import random

import pytest

from hsm_pool.partition.audit import checkpoint_scan, files, history
from tests.unit.partition.audit.logs import ThreeLogs, verify

pytestmark = pytest.mark.usefixtures("prompt_syncs")


@pytest.fixture
def logs(tmp_path, provisioned, monkeypatch):
    """Logs with several checkpoint files, whose signers have changed."""
    monkeypatch.setattr(history, "_FILE_BYTES", 8000)
    logs = ThreeLogs(tmp_path / "pool", provisioned)
    for index in (0, 1, 2, 0, 1, 2):
        logs.mutate()
        logs.checkpoint()
        logs.restart(index)
    yield logs
    logs.close()


def checkpoint_files(logs):
    found = files.list_files(logs.log_directory(1), files.CHECKPOINTS)
    assert len(found) > 1
    return found


def failure_after_restart(logs, steps=1):
    logs.restart(1)
    for _ in range(steps):
        logs.trails[1].step()
    return logs.trails[1].failure()


def test_a_changed_bit_is_reported_whenever_the_verification_fails(logs, seed):
    rng = random.Random(seed)
    assert failure_after_restart(logs) == ""
    for path in checkpoint_files(logs)[:-1] * 3:
        intact = path.read_bytes()
        damaged = bytearray(intact)
        damaged[rng.randrange(len(intact) - 1)] ^= 1 << rng.randrange(8)
        path.write_bytes(damaged)
        failure = failure_after_restart(logs)
        if not verify(logs.directory, logs.pool_id).ok:
            assert failure == f"nodes/1/audit/{path.name} has a damaged checkpoint"
        path.write_bytes(intact)
        assert failure_after_restart(logs) == ""


def test_the_scan_is_spread_over_several_steps(logs, monkeypatch):
    monkeypatch.setattr(checkpoint_scan, "LINES_PER_STEP", 2)
    with checkpoint_files(logs)[0].open("ab") as file:
        file.write(b"{}\n")
    assert failure_after_restart(logs) == ""
    assert "has a damaged checkpoint" in failure_after_restart(logs, steps=100)


def test_a_file_that_retention_removes_during_the_scan_is_no_damage(logs, monkeypatch):
    monkeypatch.setattr(checkpoint_scan, "LINES_PER_STEP", 1)
    assert failure_after_restart(logs) == ""
    checkpoint_files(logs)[0].unlink()
    for _ in range(100):
        logs.trails[1].step()
    assert logs.trails[1].failure() == ""
