"""Starts commands that a test can interrupt, even if the test run ignores signals (nohup)."""

from __future__ import annotations

import subprocess
import sys


def start_module(*arguments: str) -> subprocess.Popen[str]:
    """Start a module of the product with its arguments."""
    return subprocess.Popen(
        ["env", "--default-signal=INT,HUP", sys.executable, "-m", *arguments],
        stdout=subprocess.PIPE,
        stderr=subprocess.PIPE,
        text=True,
    )
