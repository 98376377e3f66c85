"""Runs the commands of held faults."""

from __future__ import annotations

import json

from tests.support.running_pool import mhsm


def run(directory, line, code=0):
    """Return the command's JSON, which is on standard error after a failure."""
    done = mhsm(*line.split(), "--json", "--data-dir", str(directory), check=False)
    assert done.returncode == code, done.stdout + done.stderr
    return json.loads(done.stdout or done.stderr.splitlines()[-1])
