"""``mhsm policy report``, and the lists of facts that it reads."""

import json

import pytest

from hsm_pool import limits, seed
from hsm_pool.cloud.client import CloudClient
from hsm_pool.common.azure_policy.model import DEFINITIONS_PATH, FACTS_PATH
from hsm_pool.errors import DisallowedByPolicy
from tests.support.rest_client import RestClient
from tests.support.running_pool import mhsm
from tests.support.second_hsm import SECOND
from tests.support.vault_client import VaultClient

DAY_MS = 86_400_000
CRYPTO_USER = "21dbd100-6940-42c2-9190-5d6cb909625b"
SECRETS = {f"s{index:02}": "hunter2" for index in range(limits.PAGE_SIZE_MAX + 1)}
SEED = {
    "keys": {"signer": "EC"},
    "vaults": {
        "kv1": {
            "secrets": SECRETS,
            "keys": {
                "old": {"type": "P-384", "enabled": False},
                "rotating": {"type": "EC", "rotation": {"time_after_create": "P90D"}},
            },
            "certificates": {"web": {"subject": "CN=Shop", "key_type": "EC", "valid_months": 3}},
        },
    },
    "principals": ["app"],
    "role_assignments": [{"principal": "app", "role": "Secrets User", "scope": "/vaults/kv1"}],
}


def test_facts_need_list_rights_and_omit_values_and_backing_objects(api_pool):
    with api_pool.client("administrator") as administrator:
        seed.apply(administrator, SEED)

    def read(principal, collection):
        return VaultClient(RestClient(api_pool, name=principal), "kv1")("GET", f"{FACTS_PATH}/{collection}")

    assert [read("app", name).status for name in ("secrets", "keys", "certificates")] == [200, 403, 403]
    assert RestClient(api_pool, name="app").call("GET", f"{FACTS_PATH}/keys").status == 403
    assert "hunter2" not in json.dumps(read("app", "secrets").value)
    old, rotating = (item["facts"] for item in read("development", "keys").value["value"])
    assert (old["key_type"], old["curve"], old["scheduled_rotation_ms"]) == ("EC-HSM", "P-384", None)
    assert rotating["scheduled_rotation_ms"] == rotating["created_ms"] + 90 * DAY_MS
    (web,) = (item["facts"] for item in read("development", "certificates").value["value"])
    assert (web["issuer_name"], web["issuer_common_name"], web["validity_months"]) == ("Self", "Shop", 3)


class Governance:
    """Assigns policies in a seeded pool, and reads their report."""

    def __init__(self, pool):
        seed.apply(pool.directory, SEED)
        self.cloud = CloudClient.of_principal(pool.connection, "development")
        self.directory = f"--data-dir={pool.directory}"

    def assign(self, definition, excluded=(), **values):
        properties = {
            "policyDefinitionId": f"{DEFINITIONS_PATH}/{definition}",
            "parameters": {name: {"value": value} for name, value in values.items()},
            "notScopes": [f"{self.cloud.subscription}/resourceGroups/{group}" for group in excluded],
        }
        path = f"{self.cloud.subscription}/providers/Microsoft.Authorization/policyAssignments/{definition}"
        self.cloud.call("PUT", f"{path}?api-version=2023-04-01", {"properties": properties})

    def report(self, *options):
        """Return the names that violate a rule, and those that were not checked."""
        ended = mhsm("policy", "report", "--json", self.directory, *options, check=False)
        assert ended.stdout, ended.stderr
        result = json.loads(ended.stdout)
        assert ended.returncode == bool(result["violations"] or result["not_checked"])
        return [entry["name"] for entry in result["violations"]], [
            gap.split(":")[0] for gap in result["not_checked"]
        ]


@pytest.mark.pool
@pytest.mark.slow
def test_the_report_follows_the_clock_rights_and_firewalls(testing_pool):
    governance = Governance(testing_pool)
    assign, report, directory = governance.assign, governance.report, governance.directory
    assign("e8d99835-8a06-45ae-a8e0-87a91941ccfe", maximumValidityInDays=10)  # the age of secrets
    assert report() == ([], [])
    mhsm("clock", "advance", "11d", directory)
    secrets = [f"vaults/kv1/secrets/{name}" for name in SECRETS]
    assert report() == (secrets, [])
    assert report("--deny-only") == ([], [])
    assert mhsm("policy", "report", "--as=app", directory, check=False).returncode == 1

    with testing_pool.client("administrator") as administrator:
        administrator.update_vault("kv1", allowed_networks=["192.0.2.0/24"])
    assert report() == ([], ["vaults/kv1/secrets"])
    assert report("--network=192.0.2.7") == (secrets, [])


@pytest.mark.pool
@pytest.mark.slow
def test_a_deny_assignment_rejects_new_keys_and_reports_existing_ones(testing_pool):
    governance = Governance(testing_pool)
    governance.assign("1d478a74-21ba-4b9f-9d8f-8e6fced0eec5", effect="Deny")  # HSM keys must expire
    with testing_pool.client() as user, pytest.raises(DisallowedByPolicy):
        user.create_key("lasting", key_type="EC", curve="P-256")
    assert governance.report("--deny-only") == (["managedHSMs/first/keys/signer"], [])


@pytest.mark.full
@pytest.mark.pool
@pytest.mark.slow
@pytest.mark.pool(count=2)
def test_the_report_follows_scopes_and_covers_a_second_hsm(testing_pool, second_hsm, officers):
    governance, second = Governance(testing_pool), second_hsm
    assign, report, directory = governance.assign, governance.report, governance.directory
    second.put(initialAdminObjectIds=[second.alice.client_id])
    assign("1d478a74-21ba-4b9f-9d8f-8e6fced0eec5")  # HSM keys must expire
    assign("c39ba22d-4428-4149-b981-70acb31fc383", ["mhsm"], effect="Deny")  # purge protection
    assert report("-g", "mhsm") == (["managedHSMs/first/keys/signer"], [])
    assert report("-g", "bank") == (["managedHSMs/SecondHSM"], [])
    second.activate(officers)
    assert report("-g", "bank") == (["managedHSMs/SecondHSM"], ["managedHSMs/SecondHSM/keys"])
    grant = {"principalId": second.owner.client_id, "roleDefinitionId": CRYPTO_USER}
    url = f"{SECOND}/keys/providers/Microsoft.Authorization/roleAssignments/{CRYPTO_USER}"
    assert second.alice.call("PUT", url, {"properties": grant}).status == 201
    assert second.owner.call("POST", f"{SECOND}/keys/k/create", {"kty": "EC-HSM"}).status == 200
    assert report("-g", "bank") == (["managedHSMs/SecondHSM", "managedHSMs/SecondHSM/keys/k"], [])
    assert report("-g", "bank", "--objects-only") == (["managedHSMs/SecondHSM/keys/k"], [])
    text = mhsm("policy", "report", "--deny-only", directory, check=False).stdout
    assert "Deny   properties.enablePurgeProtection must be true, but is false" in text
