"""A revocation by the real az or the Python SDK either denies the next data request, or fails."""

from __future__ import annotations

import json
import os
import subprocess
import sys
from pathlib import Path

import pytest

from tests.support.running_pool import ROOT

pytestmark = [pytest.mark.pool, pytest.mark.slow, pytest.mark.full, pytest.mark.needs("az")]

TIMEOUT_SECONDS = 600
DELETE = "az keyvault role assignment delete --hsm-name contoso"
REJECTED = {
    # The assignment is at another scope than the request.
    *(
        f"{scope}: delete_role_assignment({given})"
        for scope in ("/", "/keys")
        for given in ("/keys/signer", "/keys/other")
    ),
    *(
        f"{scope}: {request}"
        for scope in ("/keys/signer", "/keys/SIGNER")
        for request in (
            f"{DELETE} --name {{name}}",
            f"{DELETE} --ids {{id}}",
            "delete_role_assignment(/)",
            "delete_role_assignment(/keys)",
            "delete_role_assignment(/keys/other)",
        )
    ),
    "az role definition delete",  # the role is still assigned
    "remove read from get",  # there is no such permission
}


@pytest.mark.timeout(TIMEOUT_SECONDS + 60)
def test_every_revocation_denies_the_next_request_or_fails(tmp_path: Path) -> None:
    run = [sys.executable, "-m", "hsm_pool.cli", "run", "--temporary", "--name", "contoso", "--isolate"]
    program = [ROOT / ".programs/az/bin/python", Path(__file__).with_name("revocations.py")]
    result = subprocess.run(
        [*run, "--", *program],
        cwd=tmp_path,
        env=os.environ | {"HOME": str(tmp_path)},
        capture_output=True,
        text=True,
        timeout=TIMEOUT_SECONDS,
        check=False,
    )
    assert result.returncode == 0, result.stderr
    outcomes = dict(map(json.loads, result.stdout.splitlines()))
    not_revoked = {name: outcome for name, outcome in outcomes.items() if outcome != "revoked"}
    assert not_revoked == dict.fromkeys(REJECTED, "failed")
