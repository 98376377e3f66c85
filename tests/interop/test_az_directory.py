"""The real az creates service principals and groups, and signs in as them, without any other network."""

from __future__ import annotations

import os
import subprocess
import sys
from pathlib import Path

import pytest

from tests.support.running_pool import ROOT

pytestmark = [pytest.mark.pool, pytest.mark.slow, pytest.mark.full, pytest.mark.needs("az")]

TIMEOUT_SECONDS = 400


@pytest.mark.timeout(TIMEOUT_SECONDS + 60)
def test_az_manages_the_directory_and_signs_in(tmp_path: Path) -> None:
    program = [ROOT / ".programs/az/bin/python", Path(__file__).with_name("az_directory.py")]
    result = subprocess.run(
        [sys.executable, "-m", "hsm_pool.cli", "run", "--temporary", "--isolate", "--", *program],
        cwd=tmp_path,
        env=os.environ | {"HOME": str(tmp_path)},  # where az writes the certificates that it creates
        capture_output=True,
        text=True,
        timeout=TIMEOUT_SECONDS,
        check=False,
    )
    assert (result.returncode, result.stdout.split()[-1:]) == (0, ["finished"]), result.stderr
