"""``mhsm run --network private`` with a real pool, on a machine that has only loopback."""

from __future__ import annotations

import json

import pytest

from tests.selection import full_only
from tests.support.running_pool import ROOT
from tests.support.unprivileged_machine import MHSM, TOKEN, Machine, unprivileged_machine

pytestmark = [pytest.mark.pool, pytest.mark.slow]

PRIVATE = ("--network", "private")
SECRET = "https://closed.vault.azure.net/secrets/one?api-version=7.5"
CREATE = """
set -e
bearer=$(token https://management.azure.com)
put() {
    curl -sS --fail-with-body -X "${3:-PUT}" -H "Authorization: Bearer $bearer" -d "$2" \
        "https://management.azure.com$1?api-version=2023-07-01" >&2
}
providers=/subscriptions/$AZURE_SUBSCRIPTION_ID/resourceGroups/vaults/providers
vault=$providers/Microsoft.KeyVault/vaults/closed
put $vault '{"properties": {"publicNetworkAccess": "Disabled"}}' PATCH
put $providers/Microsoft.Network/privateEndpoints/one '{"location": "local", "properties": {
    "subnet": {"id": "'$providers'/Microsoft.Network/virtualNetworks/net/subnets/one"},
    "privateLinkServiceConnections": [
        {"name": "one", "properties": {"privateLinkServiceId": "'$vault'", "groupIds": ["vault"]}}]}}'
"""
WITH_IDENTITY = TOKEN + 'curl -sS -H "Authorization: Bearer $(token https://vault.azure.net)" "$0"'
WITH_SECRET = """
bearer=$(curl -sSf "$@" -d grant_type=client_credentials -d scope=https://vault.azure.net/.default \
    -d client_id="$AZURE_CLIENT_ID" --data-urlencode client_secret="$AZURE_CLIENT_SECRET" \
    https://login.microsoftonline.com/common/oauth2/v2.0/token \
    | sed -E 's/.*"access_token": ?"([^"]*)".*/\\1/')
curl -sS "$@" -H "Authorization: Bearer $bearer" "$0"
"""


@pytest.fixture(scope="module")
def machine(tmp_path_factory):
    with unprivileged_machine() as enter:
        machine = Machine(enter, tmp_path_factory.mktemp("private"))
        seed = machine.temporary.parent / "seed.yaml"
        seed.write_text("vaults: {closed: {secrets: {one: plaintext}}, office: {secrets: {one: plaintext}}}")
        try:
            machine.run(*MHSM, "up", "--activate", "--seed-file", seed)
            machine.run(*MHSM, "run", "sh", "-c", TOKEN + CREATE)
            machine.run(*MHSM, "vault", "update", "office", "--allow-network", "203.0.113.7")
            yield machine
        finally:
            machine.run(*MHSM, "down")


@pytest.mark.parametrize(
    ("options", "script", "curl", "expected"),
    [
        (PRIVATE, WITH_IDENTITY, (), "plaintext"),
        full_only(PRIVATE, WITH_SECRET, (), "plaintext"),
        full_only((*PRIVATE, "--isolate"), WITH_IDENTITY, (), "plaintext"),
        ((*PRIVATE, "--isolate"), WITH_SECRET, ("--noproxy", "*"), "plaintext"),
        ((*PRIVATE, "--as", "stranger"), WITH_SECRET, (), "ForbiddenByRbac"),
        ((), WITH_IDENTITY, (), "ForbiddenByFirewall"),
        full_only(("--allow-host", "localhost:1"), WITH_SECRET, (), "ForbiddenByFirewall"),
        full_only(("--isolate",), WITH_SECRET, ("--noproxy", "*"), "ForbiddenByFirewall"),
    ],
    ids=["identity", "secret", "isolated", "no-proxy", "no-role", "public", "own-gateway", "public-isolated"],
)
def test_only_a_private_run_with_a_role_reads_the_secret(machine, options, script, curl, expected):
    response = json.loads(machine.run(*MHSM, "run", *options, "sh", "-c", script, SECRET, *curl).stdout)
    assert (response.get("value") or response["error"]["innererror"]["code"]) == expected


@pytest.mark.full
def test_a_denied_run_names_the_address_that_the_firewall_admits(machine):
    url = SECRET.replace("closed", "office")
    read = ("sh", "-c", WITH_SECRET, url, "--fail")
    assert "--network 203.0.113.7" in machine.run(*MHSM, "run", *read, code=22).stderr
    allowed = (*MHSM, "run", "--network", "203.0.113.7")
    assert "plaintext" in machine.run(*allowed, "sh", "-c", WITH_IDENTITY, url).stdout
    assert "plaintext" in machine.run(*allowed, "--isolate", *read, "--noproxy", "*").stdout


@pytest.mark.needs("az")
@pytest.mark.full
def test_az_does_not_reuse_a_token_from_the_other_network(machine):
    show = (ROOT / ".programs/az/bin/az", "keyvault", "secret", "show", "--id", SECRET.partition("?")[0])
    assert json.loads(machine.run(*MHSM, "run", *PRIVATE, *show).stdout)["value"] == "plaintext"
    assert "ForbiddenByFirewall" in machine.run(*MHSM, "run", *show, code=1).stderr
