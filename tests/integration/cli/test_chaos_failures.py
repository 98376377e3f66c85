"""Failures of mhsm chaos itself are quick, clear, and never look like the verdict "invalid" (G8)."""

from __future__ import annotations

import importlib
import os
import resource
import subprocess
import sys
from pathlib import Path

import pytest
from click.testing import CliRunner

from hsm_pool.cli.tools.chaos_command import chaos
from hsm_pool.data_directory.pool_files import DirectoryRefused
from hsm_pool.errors import PermissionDenied
from tests.support.running_pool import mhsm

_GIBIBYTE = 1024**3


@pytest.mark.slow
def test_judging_a_huge_file_does_not_read_it(tmp_path: Path) -> None:
    file = tmp_path / "history.jsonl"
    file.touch()
    os.truncate(file, 8 * _GIBIBYTE)  # sparse
    done = subprocess.run(
        [sys.executable, "-m", "hsm_pool.cli", "chaos", "--judge", str(file)],
        preexec_fn=lambda: resource.setrlimit(resource.RLIMIT_DATA, (_GIBIBYTE, _GIBIBYTE)),
        capture_output=True,
        text=True,
        timeout=300,
        check=False,
    )
    assert done.returncode == 2, done.stderr
    assert "is not a history" in done.stderr
    assert "line 1 has more than" in done.stderr


def test_judging_a_deeply_nested_file_is_a_usage_error(tmp_path: Path) -> None:
    file = tmp_path / "history.jsonl"
    file.write_text("[" * 500_000)
    result = CliRunner().invoke(chaos, ["--judge", str(file)])
    assert (result.exit_code, "line 1 is nested too deeply" in result.stderr) == (2, True), result.output


@pytest.mark.parametrize(
    ("error", "message"),
    [
        (KeyError("bug"), "internal error (KeyError)"),
        (RuntimeError("the pool did not start"), "the pool did not start"),
        (OSError("the disk is full"), "the disk is full"),
        (DirectoryRefused("not a data directory"), "not a data directory"),
        (PermissionDenied("not authorized"), "not authorized"),
    ],
)
def test_a_failure_of_the_command_has_its_own_exit_code(
    error: Exception, message: str, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    def fail(*_: object) -> None:
        raise error

    monkeypatch.setattr(importlib.import_module("hsm_pool.tools.chaos.run"), "run", fail)
    monkeypatch.setenv("GRPC_VERBOSITY", "NONE")  # the command sets it; this restores it afterwards
    result = CliRunner().invoke(chaos, ["--output", str(tmp_path / "report")])
    assert (result.exit_code, message in result.stderr) == (8, True), result.output


def test_an_operators_directory_is_rejected_with_the_reason(tmp_path: Path) -> None:
    addresses = [f"--address=127.0.0.{number}" for number in (1, 2, 3)]
    mhsm("machines", "create", *addresses, "--output-dir", str(tmp_path / "hsm"))
    result = CliRunner().invoke(chaos, [f"--data-dir={tmp_path}/hsm/operator", f"--output={tmp_path}/report"])
    assert (result.exit_code, "runs on three machines" in result.stderr) == (2, True), result.output
