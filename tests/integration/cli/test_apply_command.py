"""The output of mhsm apply, and the seed warnings of the commands that start a pool."""

from __future__ import annotations

import json
import re
import subprocess
import sys
from collections.abc import Callable
from pathlib import Path

import pytest
from click.testing import CliRunner, Result

from hsm_pool import seed
from hsm_pool.cli.main import mhsm
from hsm_pool.cli.pool import apply_command
from tests.support import running_pool
from tests.support.in_process.pool import InProcessPool

pytestmark = pytest.mark.slow

SHORTENED = "vaults:\n  warned:\n    secrets:\n      a: hunter2 #rest\n"
WARNING = "line 4 (vaults.warned.secrets.a): the text from # on is read as a comment"


def apply(pool: InProcessPool, file: Path, text: str, *options: str) -> Result:
    file.write_text(text)
    done = CliRunner().invoke(mhsm, ["apply", str(file), "--data-dir", str(pool.directory), *options])
    assert done.exit_code == 0, done.output
    return done


@pytest.mark.parametrize("options", [(), ("--check",), ("--json",), ("--check", "--json"), ("--summary",)])
def test_a_warning_goes_to_standard_error(
    api_pool: InProcessPool, tmp_path: Path, options: tuple[str, ...]
) -> None:
    done = apply(api_pool, tmp_path / "seed.yaml", SHORTENED, *options)
    (line,) = done.stderr.splitlines()
    assert line.startswith(f"warning: {tmp_path / 'seed.yaml'}: {WARNING}")
    assert "warning:" not in done.stdout
    assert "hunter2" not in done.output


@pytest.mark.needs("test")
def test_the_container_class_issues_the_warnings_in_its_log(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str]
) -> None:
    library = pytest.importorskip("testcontainers.core.container", reason="needs scripts/setup azure")
    from hsm_pool.testing import container

    file = tmp_path / "seed.yaml"
    file.write_text(SHORTENED)
    apply_command.seed_for_start(file, tmp_path, activate=True)
    log = capsys.readouterr().err.replace(str(tmp_path), "").encode()
    monkeypatch.setattr(library, "DockerClient", lambda: None)
    monkeypatch.setattr(library.DockerContainer, "start", lambda _: None)
    pool = container.MhsmContainer(seed_file=file)
    monkeypatch.setattr(pool, "get_logs", lambda: (b"", log))
    monkeypatch.setattr(pool, "copy_from_container", lambda *_: None)
    monkeypatch.setattr(pool, "_is_ready", lambda: True)
    with pytest.warns(seed.SeedWarning, match=re.escape(WARNING)):
        pool.start()


def test_a_long_list_suggests_the_summary(
    api_pool: InProcessPool, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(apply_command, "_SCREEN_ROWS", 2)
    file, text = tmp_path / "seed.yaml", "vaults: {%s: {secrets: {a: x, b: x}}}"
    totals = f"applied {file}: 3 created, 0 updated, 0 unchanged"
    listed = apply(api_pool, file, text % "listed")
    assert (listed.stdout.splitlines()[0], len(listed.stdout.splitlines())) == (totals, 4)
    assert "--summary" in listed.stderr
    assert apply(api_pool, file, text % "counted", "--summary").output == f"{totals}\n"
    assert len(json.loads(apply(api_pool, file, text % "parsed", "--json").output)["changes"]) == 3


def test_the_clock_warning_appears_only_if_the_seed_can_save_the_offset(
    make_api_pool: Callable[..., InProcessPool], officers: list[running_pool.TestOfficer], tmp_path: Path
) -> None:
    pool, file = make_api_pool(testing=True), tmp_path / "seed.yaml"
    pool.activate(officers, 2)
    with pool.client("administrator") as administrator:
        administrator.advance_clock("1d")
        for text, saves_offset in (("keys: {a: EC}", True), ("{}", False), ("principals: [app]", False)):
            done = apply(pool, file, text, "--baseline", "replace")
            administrator.reset()
            assert bool(administrator.get_clock().offset_seconds) == saves_offset
            assert ("the clock is ahead" in done.stderr) == saves_offset
            administrator.advance_clock("1d")


@pytest.mark.pool
@pytest.mark.slow
@pytest.mark.full
def test_a_temporary_pool_shows_the_warnings_of_its_seed(tmp_path: Path) -> None:
    (tmp_path / "seed.yaml").write_text(SHORTENED)
    read = (sys.executable, "-m", "hsm_pool.cli", "secret", "get", "a", "--vault", "warned")
    done = running_pool.mhsm("run", "--temporary", "--seed-file", str(tmp_path / "seed.yaml"), "--", *read)
    assert done.stdout.strip() == "hunter2"
    assert done.stderr.count(WARNING) == 1
    assert "hunter2" not in done.stderr


@pytest.mark.full
@pytest.mark.parametrize("source", ["<(echo 'vault: {}')", "/dev/stdin <<< 'vault: {}'"])
def test_a_temporary_pool_reads_its_seed_from_a_pipe(source: str) -> None:
    script = f'"$0" -m hsm_pool.cli run --temporary --seed-file {source} -- true'
    done = subprocess.run(["bash", "-c", script, sys.executable], capture_output=True, text=True, check=False)
    assert "did you mean vaults?" in done.stderr


def test_timeout_limits_each_call(
    make_api_pool: Callable[..., InProcessPool], officers: list[running_pool.TestOfficer], tmp_path: Path
) -> None:
    pool = make_api_pool(testing=True)
    pool.activate(officers, 2)
    file = tmp_path / "seed.yaml"
    file.write_text("keys: {slow: EC}")
    with pool.client("administrator") as administrator:
        administrator.add_fault(latency="1s")
    arguments = ["apply", str(file), "--data-dir", str(pool.directory), "--timeout"]
    hurried = CliRunner().invoke(mhsm, [*arguments, "0.2"])
    assert hurried.exit_code != 0
    assert "applying the file again" in hurried.stderr
    assert CliRunner().invoke(mhsm, [*arguments, "60"]).exit_code == 0
