"""Each API records what it checked, and ``mhsm access report`` counts it once."""

import json
import time

import pytest

from hsm_pool import seed
from hsm_pool.client.calls import sign_batch
from hsm_pool.client.pool import Pool
from hsm_pool.common.azure.azure_policy.model import FACTS_PATH
from hsm_pool.errors import PartitionStarting, PermissionDenied
from hsm_pool.testing.calls import Calls
from hsm_pool.tools.access_report import formats, sources
from mhsm.crypto.v1 import crypto_pb2
from tests.support.rest_client import RestClient, token_of
from tests.support.running_pool import mhsm
from tests.support.vault_client import VaultClient

pytestmark = [pytest.mark.slow, pytest.mark.usefixtures("no_hedging")]
SEED = {
    "keys": {"signer": "EC"},
    "vaults": {
        "kv1": {"keys": {"signer": "EC"}, "secrets": {"db": "hunter2"}},
        "legacy": {"access_policies": {"app": ["keys/get", "keys/list"]}},
    },
    "principals": ["app"],
    "role_assignments": [
        {"principal": "app", "role": "Secrets User", "scope": "/vaults/kv1"},
        {"principal": "app", "role": "Secrets Officer", "scope": "/vaults/kv1/secrets/other"},
    ],
}


@pytest.fixture(scope="module")
def pool(make_api_pool, officers):
    pool = make_api_pool(testing=True)
    pool.activate(officers, 2)
    with pool.client("administrator") as administrator:
        seed.apply(administrator, SEED)
    return pool


@pytest.fixture(autouse=True)
def administrator(pool):
    with pool.client("administrator") as administrator:
        administrator.reset()
        yield administrator


def counts(report, outcome="used"):
    return {
        (resource["name"], formats.short_action(action)): calls
        for principal in report["principals"]
        for resource in principal["resources"]
        for action, calls in resource[outcome].items()
    }


def test_rest_requests_are_recorded_and_reported(pool, administrator):
    calls, app = Calls(administrator), RestClient(pool, name="app")
    vault = VaultClient(app, "kv1")
    for path in ("/secrets/db?sig=hunter2", "/secrets/db", "/secrets/missing", "/secrets"):
        vault("GET", path)
    assert vault("PUT", "/secrets/db", {"value": "hunter2"}).status == 403
    assert app.call("DELETE", "/keys/signer", **{"User-Agent": "shop/1"}).status == 403
    VaultClient(app, "legacy")("GET", "/keys")

    records = [call.record["properties"] for call in calls.find()]
    first, cached, _, _, listed, _, deleted, _ = records  # the list has two pages
    assert first == cached
    assert first["checkedScopes"] == ["/vaults/kv1/secrets/db"]
    assert first["requestUri"] == f"https://kv1.vault.localhost:{app.port}/secrets/db?api-version=2026-04-01"
    assert (listed["vault"], deleted["clientInfo"]) == ("kv1", "shop/1")
    assert "hunter2" not in json.dumps(records)

    report = sources.create(administrator, sources.Selection())
    assert report["incomplete"] == report["warnings"] == []
    assert counts(report) == {
        ("kv1", "secrets/getSecret/action"): 3,
        ("kv1", "secrets/readMetadata/action"): 2,
        ("legacy", "keys/read"): 1,
    }
    hsm = report["managed_hsm"]
    assert counts(report, "denied") == {("kv1", "secrets/setSecret/action"): 1, (hsm, "keys/delete"): 1}
    (principal,) = report["principals"]
    suggested = [[*entry["built_in_roles"], *entry["access_policy"]] for entry in principal["resources"]]
    assert (principal["name"], suggested) == ("app", [[], ["Key Vault Secrets User"], ["keys/list"]])
    unused = [grant["grant"] for grant in principal["unused_grants"]]
    assert unused == ["Key Vault Secrets Officer", "access policy keys/get"]


def test_grpc_batches_streams_and_cached_decisions_are_counted(pool, administrator):
    with pool.client(partition=1) as client:
        for _ in range(2):
            client.sign_batch("vaults/kv1/keys/signer", "ES256", [bytes(32)] * 5)
            list(client.list_role_definitions())
            client.set_secret("vaults/kv1/secrets/new", "value")
        batch = sign_batch("keys/signer", "ES256", [bytes(32)] * 5).request
        list(client.stream([crypto_pb2.StreamOperationsRequest(sign=batch)] * 2))
        for _ in range(40):
            client.sign("keys/signer", "ES256", bytes(32))
    with pool.client(token=token_of(pool, "app")["access_token"]) as app, pytest.raises(PermissionDenied):
        app.get_deleted_secret("vaults/legacy/secrets/db")
    report = sources.create(administrator, sources.Selection())
    assert counts(report) == {
        ("kv1", "keys/sign/action"): 10,
        ("kv1", "secrets/setSecret/action"): 2,
        (report["managed_hsm"], "keys/sign/action"): 50,
        (report["managed_hsm"], "roleDefinitions/read/action"): 2,
    }
    assert counts(report, "denied") == {("legacy", "secrets/readMetadata/action"): 1}
    assert report["principals"][1]["resources"][1]["rates"][0]["peak_units"] == 20  # HSM keys count twice


def test_each_write_of_a_batch_is_counted_from_a_time_before_a_reset(administrator):
    selection = sources.starting_at(time.time_ns() // 1_000_000)
    seed.apply(administrator, {"vaults": {"kv1": {"secrets": dict.fromkeys("abc", "1")}}}, baseline="keep")
    administrator.reset()
    assert counts(sources.create(administrator, selection))["kv1", "secrets/setSecret/action"] == 3
    assert counts(sources.create(administrator, sources.Selection())) == {}


def test_a_missing_partition_is_reported_and_its_writes_still_count(pool):
    class WithoutPartition(Pool):
        def call(self, call, partition=None):
            if partition == 0:
                raise PartitionStarting("starting")
            return super().call(call, partition)

    with pool.client(partition=0) as client:
        client.set_secret("vaults/kv1/secrets/new", "value")
    with WithoutPartition(pool.connection, "administrator") as administrator:
        report = sources.create(administrator, sources.Selection())
    assert "the log of partition 0 could not be read" in report["incomplete"][0]
    assert counts(report) == {("kv1", "secrets/setSecret/action"): 1}


def test_calls_rejects_a_name_that_no_record_can_have(administrator):
    for name in ("GetSecret", "SecretGett"):
        with pytest.raises(ValueError, match="SecretGet"):
            Calls(administrator).find(name)


def test_the_command_checks_a_saved_report(pool, tmp_path):
    def command(*options):
        return mhsm("access", "report", f"--data-dir={pool.directory}", *options, check=False, cwd=tmp_path)

    vault = VaultClient(RestClient(pool, name="app"), "kv1")
    vault("GET", "/secrets/db")
    assert command("--output=access.json").returncode == 0
    repeated = command("--check=access.json", "--json")
    assert (repeated.returncode, repeated.stdout) == (0, (tmp_path / "access.json").read_text())
    assert vault("GET", f"{FACTS_PATH}/secrets").status == 200  # as mhsm policy report sends it
    assert command("--check=access.json").returncode == 0
    vault("GET", "/secrets")
    failed = command("--check=access.json")
    assert failed.returncode == 1
    assert "app used Microsoft.KeyVault/vaults/secrets/readMetadata/action on vault kv1" in failed.stderr
    assert "delete access.json and save it again with --output" in failed.stderr
    assert "no principal is named ap:" in command("--principal=ap").stderr
    assert "securitydomain/upload/read" in command("--as=application").stderr
