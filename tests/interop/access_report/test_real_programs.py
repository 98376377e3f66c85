"""Real programs run with only the suggested roles, and az, Bicep and seeds apply the suggestions."""

import json
import subprocess
import sys
from pathlib import Path

import pytest

from tests.support.running_pool import ROOT
from tests.support.unprivileged_machine import MHSM, TOKEN, Machine, unprivileged_machine

pytestmark = [pytest.mark.full, pytest.mark.pool, pytest.mark.slow, pytest.mark.timeout(900)]

SEED = """
keys: {sops: RSA, unseal: RSA}
vaults:
  contoso-vault: {keys: {sops: RSA, unseal: RSA}, secrets: {db: example}}
  legacy: {access_policies: {}}
"""
BROAD = """
principals: [app]
vaults: {legacy: {access_policies: {app: [keys/all, secrets/all]}}}
role_assignments:
  - {principal: app, role: Key Vault Administrator, scope: /}
  - {principal: app, role: Managed HSM Crypto User, scope: /}
"""
PROGRAM = f"""{TOKEN}
for url in contoso-vault.vault.azure.net/secrets/db legacy.vault.azure.net/keys \
    contoso.managedhsm.azure.net/keys/sops contoso-vault.vault.azure.net/$1; do
    host="${{url%%/*}}"
    bearer="Authorization: Bearer $(token "https://${{host#*.}}")"
    curl -s -o /dev/null -w '%{{http_code}} ' -H "$bearer" "https://$url?api-version=7.4"
done
"""


@pytest.fixture(scope="module")
def machine(tmp_path_factory):
    directory = tmp_path_factory.mktemp("access")
    (directory / "seed.yaml").write_text(SEED)
    (directory / "broad.yaml").write_text(BROAD)
    with unprivileged_machine() as enter:
        machine = Machine([*enter, f"--wd={directory}"], directory)
        paths = [ROOT / ".programs" / name / "bin" for name in ("az", "bicep", "sops", "cosign", "vault")]
        machine.variables |= {
            "PATH": ":".join(map(str, [*paths, machine.variables["PATH"]])),
            "PYTHONPATH": str(ROOT),
            "SOPS_DISABLE_VERSION_CHECK": "1",
        }
        try:
            machine.run(*MHSM, "up", "--activate", "--testing", "--name=contoso", "--seed-file=seed.yaml")
            yield machine
        finally:
            machine.run(*MHSM, "down")


@pytest.mark.sampled(count=2)
@pytest.mark.parametrize(
    ("example", "hsm_role", "vault_role"),
    [
        pytest.param("sops", "Crypto User", "Crypto User", marks=pytest.mark.needs("sops")),
        pytest.param("cosign", "Crypto User", "Crypto Officer", marks=pytest.mark.needs("cosign")),
        pytest.param("vault", *["Crypto Service Encryption User"] * 2, marks=pytest.mark.needs("vault")),
        pytest.param("python", "Crypto User", "Secrets Officer", marks=pytest.mark.needs("python-sdk")),
    ],
    ids=["sops", "cosign", "vault", "python"],
)
def test_the_suggestion_is_sufficient_and_each_action_is_needed(machine, example, hsm_role, vault_role):
    command = [*machine.enter, sys.executable, "-m", f"{__package__}.least_privilege", example]
    path = f"{Path(sys.executable).parent}:{machine.variables['PATH']}"  # az has its own python3
    principal = json.loads(
        subprocess.check_output(command, env=machine.variables | {"PATH": path}, timeout=800)
    )
    suggested = [role for resource in principal["resources"] for role in resource["built_in_roles"]]
    assert suggested == [f"Managed HSM {hsm_role}", f"Key Vault {vault_role}"]
    assert [grant["grant"] for grant in principal["unused_grants"]] == ["Managed HSM Crypto Officer"]


def run_program(machine, last_path, *options, code=0):
    return machine.run(*MHSM, "run", "--as=app", *options, "sh", "-c", PROGRAM, "-", last_path, code=code)


@pytest.fixture(scope="module")
def recorded(machine):
    """Runs the program with broad roles, and saves its report in each format."""
    machine.run(*MHSM, "reset", "--yes")
    machine.run(*MHSM, "apply", "--baseline=keep", "broad.yaml")
    ended = run_program(machine, "secrets/db", "--access-report", "--access-output=access.json")
    for file in ("roles.sh", "exact.sh", "roles.bicep", "exact.bicep", "roles.yaml"):
        exact = ["--exact"] * file.startswith("exact")
        machine.run(*MHSM, "access", "report", "--principal=app", f"--output={file}", *exact)
    return ended


@pytest.mark.needs("az", "bicep")
@pytest.mark.usefixtures("recorded")
@pytest.mark.parametrize(
    ("command", "statuses"),
    [
        ("run true", "403 403 403 403 "),
        ("apply --baseline=keep roles.yaml", "200 200 200 200 "),
        ("run sh roles.sh", "200 200 200 200 "),
        ("run sh exact.sh", "200 200 200 403 "),
        ("deploy --resource-group=vaults roles.bicep", "200 200 403 200 "),
        ("deploy --resource-group=vaults exact.bicep", "200 200 403 403 "),
    ],
)
def test_each_format_grants_the_suggestion(machine, command, statuses):
    """Bicep omits the Managed HSM, and only the built-in role also allows listing the secrets."""
    machine.run(*MHSM, "reset", "--yes")
    machine.run(*MHSM, *command.split())
    assert run_program(machine, "secrets").stdout == statuses


def test_run_reports_and_checks_only_its_own_period(machine, recorded):
    assert "built-in roles  Key Vault Secrets User" in recorded.stderr
    machine.run(*MHSM, "apply", "--baseline=keep", "broad.yaml")
    ended = run_program(machine, "keys", "--access-check=access.json", code=1)
    assert "app used Microsoft.KeyVault/vaults/keys/read on vault contoso-vault" in ended.stderr
    isolated = run_program(
        machine, "secrets/db", "--access-check=access.json", "--access-report", "--isolate"
    )
    assert "Warning" not in isolated.stderr
