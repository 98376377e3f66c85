"""Helpers that run the documented Azure SDK programs in the environment that a reader would have."""

from __future__ import annotations

import json
import os
import re
import subprocess
import sys
from pathlib import Path

from tests.support.running_pool import ROOT, RunningPool, mhsm


def documented_program(page: str, heading: str) -> str:
    """Return the first program under a heading of a page in docs/, unchanged."""
    text = (ROOT / "docs" / page).read_text()
    _, found, below = f"\n{text}".partition(f"\n{heading}\n")
    assert found, f"{page} has no heading {heading}"
    block = re.search(r"^```(?:python|js)\n(.*?)^```", below, re.DOTALL | re.MULTILINE)
    assert block, f"{page} has no program below {heading}"
    return block[1]


def environment(pool: RunningPool) -> dict[str, str]:
    """Return only PATH and the variables that ``mhsm env`` exports."""
    exported = json.loads(mhsm("env", "--data-dir", str(pool.directory), "--json").stdout)
    return {"PATH": os.environ["PATH"], **exported}


def run(*command: str, program: str, variables: dict[str, str], directory: Path = ROOT) -> str:
    """Run a program that the command reads from its standard input; returns what it printed."""
    completed = subprocess.run(
        command,
        input=program,
        env=variables,
        cwd=directory,
        capture_output=True,
        text=True,
        timeout=120,
        check=False,
    )
    assert completed.returncode == 0, completed.stdout + completed.stderr
    return completed.stdout


def run_python(program: str, variables: dict[str, str]) -> str:
    """Run a program in this environment's Python; returns what it printed."""
    return run(sys.executable, "-", program=program, variables=variables)
