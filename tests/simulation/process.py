"""Runs a simulation in its own process, because it replaces the product's threads and clocks."""

from __future__ import annotations

import os
import subprocess
import sys

from tests.support.running_pool import ROOT


def simulate(*arguments: str, module: str = "tests.simulation") -> subprocess.CompletedProcess[str]:
    return subprocess.run(
        [sys.executable, "-m", module, *arguments],
        cwd=ROOT,
        env={**os.environ, "PYTHONHASHSEED": "0"},
        capture_output=True,
        text=True,
        check=False,
    )
