"""On a simulated macOS or Windows, commands that need Linux say so in one line, and the rest works."""

from __future__ import annotations

import json
import subprocess
import sys
from pathlib import Path

import pytest

from hsm_pool.cli.main import mhsm
from tests.support.running_pool import ROOT

pytestmark = pytest.mark.slow

_PROGRAM = """
import json, sys
import click
from click.testing import CliRunner
import hsm_pool.testing, hsm_pool.testing.managed_hsm, hsm_pool.client.aio
from fabric_controller.cli import cli
from hsm_pool.cli.main import mhsm

results = {}
for line in json.loads(sys.argv[1]):
    program, *arguments = line.split()
    group = {"mhsm": mhsm, "mhsm-fabric": cli}[program]
    result = CliRunner().invoke(group, arguments, catch_exceptions=False)
    results[line] = [result.exit_code, result.output]
print(json.dumps(results))
"""
_NEED_LINUX = [
    *(f"mhsm {name}" for name in ("setup", "up --activate", "down", "pools", "kill 1", "demo", "rehearse")),
    *(f"mhsm {name}" for name in ("chaos", "machines create", "pkcs11 serve", "ceremony run activation")),
    "mhsm vault run -- program --help",
    *(f"mhsm-fabric {name}" for name in ("serve", "status", "drain 1", "restart --all")),
]


@pytest.mark.parametrize("system", ["Darwin", "Windows"])
def test_commands(system: str, tmp_path: Path) -> None:
    helps = ["mhsm --help", "mhsm-fabric --help", "mhsm-fabric status --help", "mhsm key create --help"]
    helps += [f"mhsm {name} --help" for name in mhsm.deferred]
    officers = f"mhsm officers create --count 1 --output-dir {tmp_path}/officers"
    no_pool = [f"mhsm {name} --data-dir {tmp_path}" for name in ("key list", "status")]
    lines = [*_NEED_LINUX, *helps, officers, *no_pool]
    ended = subprocess.run(
        [sys.executable, "-m", "tests.support.other_platform", system, _PROGRAM, json.dumps(lines)],
        cwd=ROOT,
        capture_output=True,
        text=True,
        timeout=120,
        check=False,
    )
    assert ended.returncode == 0, ended.stderr
    results = json.loads(ended.stdout)
    for line in _NEED_LINUX:
        code, output = results[line]
        assert (code, len(output.splitlines()), "needs Linux" in output) == (1, 1, True), (line, output)
    assert not {line: results[line] for line in (*helps, officers) if results[line][0]}
    assert sorted(file.suffix for file in (tmp_path / "officers").glob("*officer*")) == [".crt", ".key"]
    assert [results[line][0] for line in no_pool] == [5, 5]
