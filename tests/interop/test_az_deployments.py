"""The real az and Bicep deploy templates, without any other network."""

from __future__ import annotations

import os
import subprocess
import sys
from pathlib import Path

import pytest

from tests.support.running_pool import ROOT

pytestmark = [
    *(pytest.mark.pool, pytest.mark.slow, pytest.mark.full),
    *(pytest.mark.needs("az"), pytest.mark.needs("bicep")),
]

TIMEOUT_SECONDS = 400


@pytest.mark.timeout(TIMEOUT_SECONDS + 60)
def test_az_creates_previews_lists_and_deletes_deployments(tmp_path: Path) -> None:
    program = ["sh", Path(__file__).with_name("az_deployments.sh")]
    path = f"{ROOT}/.programs/az/bin:{ROOT}/.programs/bicep/bin:{os.environ['PATH']}"
    result = subprocess.run(
        [sys.executable, "-m", "hsm_pool.cli", "run", "--temporary", "--isolate", "--", *program],
        cwd=tmp_path,
        env=os.environ | {"HOME": str(tmp_path), "PATH": path},
        capture_output=True,
        text=True,
        timeout=TIMEOUT_SECONDS,
        check=False,
    )
    assert (result.returncode, result.stdout.split()[-1:]) == (0, ["finished"]), result.stderr
