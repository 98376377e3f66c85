"""Under ``mhsm run --isolate``, a program that reads only the system's trust store accepts the pool."""

from __future__ import annotations

from pathlib import Path

import pytest

from tests.support.kernel import needs_mounts
from tests.support.running_pool import mhsm
from tests.support.unprivileged_machine import MHSM, Machine, unprivileged_machine

pytestmark = pytest.mark.pool

SYSTEM_STORE = Path("/etc/ssl/certs/ca-certificates.crt")
CERTIFICATE_ERROR = 60
CURL = (
    *("env", "-u", "SSL_CERT_FILE", "-u", "CURL_CA_BUNDLE"),
    *("curl", "-s", "-o", "/dev/null", "-w", "%{http_code}", "https://graph.microsoft.com/v1.0/groups"),
)


@needs_mounts
@pytest.mark.shared_pool("testing", with_full=False)
def test_as_root(testing_pool):
    before = SYSTEM_STORE.read_text()
    run = ("run", "--data-dir", str(testing_pool.directory))
    assert mhsm(*run, "--isolate", "--", *CURL).stdout == "401"
    assert mhsm(*run, "--isolate", "cat", str(SYSTEM_STORE)).stdout.startswith(before)
    assert mhsm(*run, "--", *CURL, check=False).returncode == CERTIFICATE_ERROR
    assert SYSTEM_STORE.read_text() == before


@pytest.mark.full
def test_without_root(tmp_path):
    with unprivileged_machine() as enter:
        machine = Machine(enter, tmp_path)
        try:
            machine.run(*MHSM, "up", "--activate")
            assert machine.isolated("--", *CURL).stdout == "401"
            machine.run(*MHSM, "run", "--", *CURL, code=CERTIFICATE_ERROR)
        finally:
            machine.run(*MHSM, "down")
