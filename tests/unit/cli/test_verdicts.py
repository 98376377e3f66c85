"""Commands print no verdict for something that is invalid, unfinished or unreachable."""

from __future__ import annotations

import subprocess
from pathlib import Path

import pytest
from click.testing import CliRunner

from hsm_pool.cli.main import mhsm
from hsm_pool.cli.pool import pool_commands
from hsm_pool.client.pool import Pool
from hsm_pool.errors import Overloaded
from tests.support.in_process.pool import InProcessPool


@pytest.mark.parametrize(
    "text",
    [
        "vaults: {kv1: {secret: {db: one}}}",
        "vaults: {kv1: {secrets: {db: {file: absent.txt}}}}",
        "vaults: {kv1: {keys: {signer: {type: DSA}}}}",
    ],
)
def test_apply_check_fails_for_an_invalid_seed(tmp_path: Path, text: str) -> None:
    file = tmp_path / "seed.yaml"
    file.write_text(text)
    ended = CliRunner().invoke(mhsm, ["apply", "--check", str(file)])
    assert (ended.exit_code, ended.stdout) == (1, "")
    assert "vaults.kv1" in ended.stderr


def test_the_ceremony_status_fails_if_two_partitions_do_not_respond(
    api_pool: InProcessPool, monkeypatch: pytest.MonkeyPatch
) -> None:
    def get_ceremony(_: Pool, partition: int) -> None:
        if partition > 0:
            raise Overloaded("the partition is busy")

    monkeypatch.setattr(Pool, "get_ceremony", get_ceremony)
    ended = CliRunner().invoke(mhsm, ["security-domain", "status", "--data-dir", str(api_pool.directory)])
    assert (ended.exit_code, ended.stdout) == (
        5,
        "partition 1: the partition is busy\npartition 2: the partition is busy\n",
    )


def test_down_fails_if_the_supervisor_does_not_stop(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    with subprocess.Popen(["cat"], stdin=subprocess.PIPE) as supervisor:
        monkeypatch.setattr(pool_commands, "local_supervisor", lambda _: supervisor.pid)
        monkeypatch.setattr(pool_commands, "supervisor_process_id", lambda _: supervisor.pid)
        monkeypatch.setattr(pool_commands, "_DOWN_SECONDS", 0.0)
        ended = CliRunner().invoke(mhsm, ["down", "--data-dir", str(tmp_path)])
    assert (ended.exit_code, ended.stdout) == (1, "")
    assert "did not stop in time" in ended.stderr
