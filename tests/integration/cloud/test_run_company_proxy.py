"""The commands that set a program's variables, behind a real proxy and with a private CA."""

import shlex
import subprocess
import sys

import pytest

from tests.selection import full_only
from tests.support.company_proxy import INTERNAL_HOST, OUTSIDE_HOST, company_network
from tests.support.kernel import needs_mounts

pytestmark = [pytest.mark.pool, pytest.mark.slow]

MHSM = shlex.join([sys.executable, "-m", "hsm_pool.cli"])
PROGRAM = """
import os, sys, requests
from azure.identity import EnvironmentCredential
from azure.keyvault.keys import KeyClient

url = os.environ["AZURE_MANAGEDHSM_URL"]
if ".azure.net" in url:
    assert not requests.utils.should_bypass_proxies(url, None)
assert len(KeyClient(url, EnvironmentCredential(), retry_total=0).get_random_bytes(8)) == 8
responses = [requests.get(url, timeout=60).text for url in sys.argv[1:]]
assert responses == ["proxied", "proxied", "direct", "direct"], responses
"""


@pytest.fixture(scope="module")
def shell(tmp_path_factory):
    """Return a function that runs a script, in which PROGRAM calls the pool and the company's services."""
    directory = tmp_path_factory.mktemp("company")
    (directory / "program.py").write_text(PROGRAM)
    with company_network(directory) as company:
        urls = (
            company.outside_url,
            company.outside_http_url,
            company.internal_url,
            company.internal_http_url,
        )
        program = shlex.join([sys.executable, str(directory / "program.py"), *urls])
        variables = company.environment() | {
            "MHSM_DATA_DIR": str(directory / "pool"),
            "no_proxy": f"{INTERNAL_HOST},.azure.net",
        }

        def shell(script):
            command = ["sh", "-ec", script.replace("mhsm ", f"{MHSM} ").replace("PROGRAM", program)]
            ended = subprocess.run(
                command, env=variables, capture_output=True, text=True, timeout=200, check=False
            )
            assert ended.returncode == 0, ended.stdout + ended.stderr
            assert company.password not in ended.stdout + ended.stderr
            assert company.requested_hosts() <= {OUTSIDE_HOST}
            return ended.stdout

        try:
            shell(f"mhsm up --activate --testing --allow-host {OUTSIDE_HOST}")
            yield shell
        finally:
            shell("mhsm down")
        assert "Traceback" not in (directory / "pool/token-issuer/token-issuer.log").read_text()
        search = ["grep", "-rlF", "--exclude-dir=store", company.password, directory / "pool"]
        assert subprocess.run(search, check=False).returncode == 1


@pytest.mark.parametrize(
    "script",
    [
        full_only('eval "$(mhsm env)"; PROGRAM'),
        'eval "$(mhsm env --proxy)"; PROGRAM; mhsm run --no-isolate --allow-host a.test PROGRAM',
        f"mhsm run --allow-host {INTERNAL_HOST} PROGRAM",
        full_only(f"mhsm run --allow-host {INTERNAL_HOST} mhsm run --allow-host {INTERNAL_HOST} PROGRAM"),
        pytest.param(f"mhsm run --isolate --allow-host {INTERNAL_HOST} PROGRAM", marks=needs_mounts),
        pytest.param(
            f"mhsm run --isolate --allow-host {INTERNAL_HOST} mhsm run --allow-host {INTERNAL_HOST} PROGRAM",
            marks=[needs_mounts, pytest.mark.full],
        ),
    ],
    ids=["env", "env --proxy", "guarded", "nested", "isolated", "nested in isolation"],
)
def test_a_program_reaches_the_pool_and_its_other_services(shell, script):
    assert shell(f"{script}; echo passed") == "passed\n"


@pytest.mark.parametrize("form", ["", "--json", "--dotenv"])
def test_env_does_not_print_the_credentials_of_the_proxy(shell, form):
    assert "developer:" not in shell(f"mhsm env --proxy {form}")


@pytest.mark.full
def test_the_program_of_a_chaos_run_retains_its_settings(shell, tmp_path):
    program = tmp_path / "program.sh"
    program.write_text('case "$no_proxy" in *azure*) exit 1; esac; exec "$@"')
    options = f'--data-dir "$MHSM_DATA_DIR" --faults none --time 5 --output {tmp_path}/report --json'
    assert '"valid"' in shell(
        f'mhsm chaos --allow-host {INTERNAL_HOST} {options} --program "sh {program} PROGRAM"'
    )
