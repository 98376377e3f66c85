"""mhsm status explains why the nodes run without Landlock on a Docker Desktop bind mount."""

from __future__ import annotations

from pathlib import Path
from types import SimpleNamespace

import pytest

from hsm_pool.cli.pool.hardening_status import why_no_landlock
from hsm_pool.partition.sandbox import landlock
from hsm_pool.status.rows import PartitionStatus


@pytest.mark.parametrize(
    ("file_system", "measures", "expected"),
    [
        (
            "fakeowner",
            ["no_core_files"],
            "/data is on a Docker Desktop bind mount (fakeowner); use a named volume",
        ),
        ("fakeowner", ["no_core_files", "landlock"], ""),
        ("ext4", ["no_core_files"], ""),
    ],
)
def test_status_names_the_file_system_that_prevents_landlock(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, file_system: str, measures: list[str], expected: str
) -> None:
    (tmp_path / "mounts").write_text(f"source /data {file_system} rw 0 0\n")
    monkeypatch.setattr(landlock, "_MOUNTS", tmp_path / "mounts")
    rows = [PartitionStatus(0, node_agent_hardening=measures), PartitionStatus(1)]
    assert why_no_landlock(SimpleNamespace(data_directory="/data"), rows) == expected
