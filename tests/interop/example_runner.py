"""Runs ``scripts/run-examples`` and parses its results."""

from __future__ import annotations

import re
import signal
import subprocess

from tests.support.running_pool import ROOT

SCRIPT = ROOT / "scripts" / "run-examples"
TIMEOUT_SECONDS = 1500


def run_examples(*arguments: str) -> tuple[int, str]:
    """Return the script's exit code and output."""
    command = [SCRIPT, "--no-setup", *arguments]
    with subprocess.Popen(command, stdout=subprocess.PIPE, stderr=subprocess.STDOUT, text=True) as script:
        try:
            output, _ = script.communicate(timeout=TIMEOUT_SECONDS)
        except subprocess.TimeoutExpired:
            script.send_signal(signal.SIGTERM)  # not SIGKILL: the script must stop its pool
            output, _ = script.communicate(timeout=120)
    return script.returncode, output


def results(output: str) -> list[tuple[str, str]]:
    return re.findall(r"^(passed|FAILED) (\S+) \(\d+ s\)$", output, re.MULTILINE)
