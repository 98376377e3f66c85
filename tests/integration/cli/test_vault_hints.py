"""What commands print on standard error about missing vaults, firewalls and vault URLs."""

from __future__ import annotations

import shlex
import sys
import time
from collections.abc import Callable

import pytest
from click.testing import CliRunner, Result

from hsm_pool import limits
from hsm_pool.cli.main import mhsm
from hsm_pool.cli.pool.programs import run_report
from hsm_pool.client.connection import load_connection
from hsm_pool.common.audit import run_tags
from hsm_pool.node.cloud.firewall_files import FirewallFiles
from tests.support.in_process.pool import InProcessPool
from tests.support.rest_client import RestClient
from tests.support.running_pool import TestOfficer
from tests.support.running_pool import mhsm as mhsm_process
from tests.support.vault_client import VaultClient

pytestmark = pytest.mark.slow


@pytest.fixture(scope="module")
def pool(make_api_pool: Callable[..., InProcessPool], officers: list[TestOfficer]) -> InProcessPool:
    made = make_api_pool(testing=True)
    made.activate(officers, 2)
    return made


def run(pool: InProcessPool, command: str) -> Result:
    arguments = [*shlex.split(command), "--data-dir", str(pool.directory)]
    return CliRunner().invoke(mhsm, arguments, prog_name="mhsm", catch_exceptions=False)


def explanation(
    pool: InProcessPool, vault: str, capsys: pytest.CaptureFixture[str], network: str = "public"
) -> list[str]:
    """Send a request that the vault denies, and return what mhsm run prints about that vault."""
    began_ms = time.time_ns() // 1_000_000
    assert VaultClient(RestClient(pool, name="program"), vault)("GET", "/secrets/one").status == 403
    capsys.readouterr()
    run_report.explain_denials(load_connection(pool.directory), began_ms, "", network, temporary=False)
    printed = capsys.readouterr()
    assert printed.out == ""
    return printed.err.splitlines()


@pytest.mark.parametrize("limit", ["AUDIT_SCAN_RECORDS_MAX", "AUDIT_PAGE_RECORDS_MAX"])
def test_a_denial_beyond_the_first_page_is_explained(
    pool: InProcessPool, capsys: pytest.CaptureFixture[str], monkeypatch: pytest.MonkeyPatch, limit: str
) -> None:
    monkeypatch.setattr(limits, limit, 2)
    began_ms, program = time.time_ns() // 1_000_000, RestClient(pool, name="program")
    for vault in ("early", "early", "early", "late"):
        assert VaultClient(program, vault)("GET", "/secrets/one").status == 403
    run_report.explain_denials(load_connection(pool.directory), began_ms, temporary=False)
    assert "a request to vault late was denied" in capsys.readouterr().err


def test_the_hint_of_a_denied_request_to_the_managed_hsm_leads_to_the_caller(pool: InProcessPool) -> None:
    denied = run(pool, "backup status --as application")
    assert "not authorized" in denied.stderr
    assert "next: mhsm access report --data-dir" in denied.stderr
    report = run(pool, "access report --principal client/application").stdout
    assert "denied restore/status/action" in " ".join(report.split())


def test_a_denial_is_explained_by_the_state_of_the_vault(
    pool: InProcessPool, capsys: pytest.CaptureFixture[str]
) -> None:
    assert explanation(pool, "kv1", capsys) == [
        "mhsm: a request to vault kv1 was denied: the vault does not exist",
        "next: mhsm vault create kv1",
    ]
    run(pool, "vault create kv1")
    cause, remedy, network = explanation(pool, "kv1", capsys)
    assert f"{RestClient(pool, name='program').principal} has no role" in cause
    assert remedy == "next: mhsm role assignment create --help"
    assert "--network private" in network
    with pool.client("administrator") as administrator:
        administrator.update_vault("kv1", uses_access_policies=True)
        assert explanation(pool, "kv1", capsys)[1] == "next: mhsm vault set-policy --help"
        administrator.delete_vault("kv1")
    assert explanation(pool, "kv1", capsys)[1:] == ["next: mhsm vault recover kv1"]


def test_the_command_that_an_hsm_denial_suggests_gives_access(pool, capsys) -> None:
    intern, began_ms = RestClient(pool, name="intern"), time.time_ns() // 1_000_000
    request = ("POST", "/keys/signer/create", {"kty": "EC-HSM"})
    assert intern.call(*request).status == intern.call(*request).status == 403
    capsys.readouterr()
    run_report.explain_denials(load_connection(pool.directory), began_ms, temporary=False)
    cause, remedy = capsys.readouterr().err.splitlines()
    assert cause.startswith(f"mhsm: a request to the Managed HSM was denied: object ID {intern.principal} ")
    assert run(pool, remedy.removeprefix("next: mhsm ")).exit_code == 0
    assert intern.call(*request).status == 200


def test_a_denial_by_the_hsms_firewall_is_not_blamed_on_roles(pool, capsys) -> None:
    began_ms = time.time_ns() // 1_000_000
    FirewallFiles().update(pool.directory, {"publicNetworkAccess": "Disabled"})
    try:
        assert RestClient(pool).call("GET", "/keys", Host="any.managedhsm.azure.net").status == 403
    finally:
        FirewallFiles().update(pool.directory, {})
    capsys.readouterr()
    run_report.explain_denials(load_connection(pool.directory), began_ms, temporary=False)
    cause, remedy = capsys.readouterr().err.splitlines()
    assert cause.endswith("its firewall does not admit the program")
    assert remedy.startswith("hint: pass --network private")


def test_a_run_does_not_report_the_requests_of_another(pool, capsys) -> None:
    own, other, nested = (run_tags.new_id() for _ in range(3))
    environments = {
        "own": run_tags.tagged({}, own),
        "other": run_tags.tagged({}, other),
        "nested": run_tags.tagged(run_tags.tagged({}, own), nested),
        "untagged": {},
    }
    began_ms, connection = time.time_ns() // 1_000_000, load_connection(pool.directory)
    for number, (name, variables) in enumerate(environments.items()):
        client = RestClient(pool, number % 3)
        agent = {"User-Agent": "sdk/1 " + variables.get("AZURE_HTTP_USER_AGENT", "")}
        assert client.call("GET", "/secrets", Host=f"{name}.vault.localhost", **agent).status == 403
        assert client.call("GET", "/settings", version="2024-01-01", **agent).status == 200
    capsys.readouterr()
    run_report.explain_denials(connection, began_ms, own, temporary=False)
    printed = capsys.readouterr().err
    assert [name for name in environments if f"vault {name} was" in printed] == ["own", "nested", "untagged"]
    for run_id, count in ((own, 3), (other, 2), ("", 4)):
        line = f"  {count}x Managed HSM: used api-version 2024-01-01"
        assert line in run_report.summarize_findings(connection, began_ms, run_id)


def test_the_command_that_a_firewall_denial_suggests_gives_access(
    pool: InProcessPool, capsys: pytest.CaptureFixture[str]
) -> None:
    run(pool, "vault create fenced")
    run(pool, "vault update fenced --allow-network 203.0.113.0/24")
    remedy = "vault update fenced --allow-network 127.0.0.1"
    assert explanation(pool, "fenced", capsys)[:2] == [
        "mhsm: a request to vault fenced was denied: its firewall does not allow 127.0.0.1",
        f"next: mhsm {remedy}",
    ]
    assert f"next: mhsm {remedy} --data-dir" in run(pool, "secret list --vault fenced").stderr
    run(pool, remedy)
    assert run(pool, "secret list --vault fenced").exit_code == 0


@pytest.mark.parametrize(("vault", "network"), [("linked", "private"), ("office", "203.0.113.7")])
def test_a_run_that_can_pass_the_firewall_is_told_to_assign_a_role(pool, capsys, vault, network):
    run(pool, f"vault create {vault}")
    run(pool, f"vault update {vault} --allow-network 203.0.113.0/24")
    cause, *advice = explanation(pool, vault, capsys, network)
    assert "has no role" in cause
    assert ("private endpoint" in cause) == (network == "private")
    assert advice == ["next: mhsm role assignment create --help"]


def test_a_fault_for_a_missing_vault_is_added_with_a_warning(pool: InProcessPool) -> None:
    add = "fault add --status 429 --vault later"
    warned = run(pool, add)
    assert (warned.exit_code, warned.stdout) == (0, "added fault 1: status 429\n")
    assert "warning: vault later does not exist" in warned.stderr
    run(pool, "vault create later")
    assert "warning" not in run(pool, add).stderr


_PROGRAM = """
from azure.identity import EnvironmentCredential
from azure.keyvault.secrets import SecretClient

SecretClient("https://kv1.vault.azure.net", EnvironmentCredential()).get_secret("one")
"""


@pytest.mark.pool
@pytest.mark.slow
@pytest.mark.full
def test_mhsm_run_explains_the_denial_after_the_traceback_of_the_program() -> None:
    ended = mhsm_process("run", "--temporary", "--", sys.executable, "-c", _PROGRAM, check=False)
    traceback, _, explained = ended.stderr.partition("mhsm: a request to vault kv1 was denied: ")
    assert (ended.returncode, ended.stdout) == (1, "")
    assert "Caller is not authorized" in traceback
    assert "--seed-file" in explained
