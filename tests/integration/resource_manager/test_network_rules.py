"""A Managed HSM's firewall, and the connections that vaults and Managed HSMs approve, reject and delete."""

from __future__ import annotations

import json
import uuid

import pytest

from hsm_pool.cloud.messages import Response
from hsm_pool.cloud.resource_manager import state
from hsm_pool.cloud.resource_manager.providers import private_endpoints
from hsm_pool.common.azure import firewall
from hsm_pool.errors import InvalidField
from hsm_pool.node.cloud.firewall_files import FirewallFiles
from tests.support.endpoint_site import (
    BLOCKED,
    CONTRIBUTOR,
    PRIVATE,
    Site,
    cached_token,
    status_of,
)
from tests.support.rest_client import RestClient
from tests.support.running_pool import until
from tests.unit.cloud.resource_manager import GROUP, HSMS, S

pytestmark = pytest.mark.slow

MANUAL = "manualPrivateLinkServiceConnections"
FIRST = f"{S}/resourceGroups/mhsm/providers/Microsoft.KeyVault/managedHSMs/first"
OFFICE = {"mhsm_public_address": "203.0.113.7"}
TRUSTED = {"mhsm_trusted_service": True}


class HsmSite(Site):
    """The same for the pool's own Managed HSM. The test plays the supervisor."""

    def __init__(self, pool, directory):
        super().__init__(pool, directory)
        self.vault = FIRST
        files = FirewallFiles()
        self.cloud.write_firewall = lambda settings: files.update(pool.directory, settings)
        self.update(publicNetworkAccess="Disabled")

    def update(self, **properties):
        return self.cloud.call("PATCH", FIRST, {"properties": properties}).result()

    def body(self, target="", kind="privateLinkServiceConnections", groups=("managedhsm",)):
        return super().body(target, kind, groups)

    def request(self, claims, host="first.managedhsm.azure.net"):
        issued = Response(200, cached_token(self.pool, "development"))
        token = self._sign_in.with_claims(issued, claims).value["access_token"]
        return self.link.client.at(1).call("GET", "/keys", Host=host, Authorization=f"Bearer {token}")

    def data(self, *, claims=PRIVATE):
        reply = self.request(claims)
        return reply.value["error"]["innererror"]["code"] if reply.status == 403 else reply.status


@pytest.fixture
def hsm(api_pool, tmp_path):
    yield HsmSite(api_pool, tmp_path)
    FirewallFiles().update(api_pool.directory, {})


@pytest.fixture(params=["vault", "hsm"])
def site(request, api_pool, tmp_path):
    return request.getfixturevalue("hsm") if request.param == "hsm" else Site(api_pool, tmp_path)


def decide(site, status, name="link", **options):
    properties = {"privateLinkServiceConnectionState": {"status": status, "description": "reviewed"}}
    path = f"{site.vault}/privateEndpointConnections/{name}"
    return site.cloud.call("PUT", path, {"properties": properties}, **options)


def states(site):
    listed = site.cloud.call("GET", f"{site.vault}/privateEndpointConnections").result()["value"]
    return {
        item["name"]: item["properties"]["privateLinkServiceConnectionState"]["status"] for item in listed
    }


def test_a_denial_names_its_cause_and_is_audited(hsm):
    def cause(claims):
        reply = hsm.request(claims)
        assert (reply.status, reply.code) == (403, "Forbidden")
        return reply.value["error"]["message"]

    assert "no public address" in cause({})
    assert "no approved private endpoint" in cause(PRIVATE)
    rules = {"defaultAction": "Deny", "bypass": "None", "ipRules": [{"value": "198.51.100.0/24"}]}
    hsm.update(publicNetworkAccess="Enabled", networkAcls=rules)
    assert "do not allow the client address 203.0.113.7" in cause(OFFICE)
    assert "bypass" in cause(TRUSTED)
    request_id = hsm.request({}).headers["x-ms-request-id"]

    def record():
        files = (hsm.pool.directory / "nodes/1").rglob("*.jsonl")
        lines = (line for file in files for line in file.read_text().splitlines() if request_id in line)
        return next(lines, None)

    assert "PERMISSION_DENIED" in until(record, 10, "the audit record")


def test_each_rule_admits_only_its_callers(hsm):
    def admitted():
        callers = {"local": {}, "office": OFFICE, "private": PRIVATE, "trusted": TRUSTED}
        return {name for name, claims in callers.items() if hsm.data(claims=claims) == 200}

    assert admitted() == {"trusted"}
    hsm.update(networkAcls={"bypass": "None", "defaultAction": "Deny", "ipRules": [{"value": "203.0.113.7"}]})
    assert admitted() == set()
    hsm.update(publicNetworkAccess="Enabled")
    assert admitted() == {"office"}
    hsm.connect().result()
    assert admitted() == {"office", "private"}
    hsm.update(networkAcls={"defaultAction": "Allow"})
    assert admitted() == {"local", "office", "private", "trusted"}
    shown = hsm.cloud.call("GET", FIRST).result()["properties"]
    assert shown["networkAcls"]["ipRules"] == [{"value": "203.0.113.7"}]


def test_the_pools_own_host_name_and_its_vaults_are_not_restricted(hsm):
    assert hsm.data(claims={}) == BLOCKED
    assert hsm.request({}, "FIRST.managedhsm.azure.net.:443").status == 403
    assert hsm.request({}, "localhost").status == 200
    vault = f"{hsm.group}/providers/Microsoft.KeyVault/vaults/{hsm.name}"
    hsm.cloud.call("PATCH", vault, {"properties": {"publicNetworkAccess": "Enabled"}}).result()
    assert Site.data(hsm, claims={}) == 200


def test_the_rules_still_apply_after_their_file_is_deleted(hsm):
    (hsm.pool.directory / "policy" / firewall.FILE).unlink()
    assert (hsm.data(claims={}), hsm.data(claims=TRUSTED)) == (BLOCKED, 200)
    hsm.update(publicNetworkAccess="Enabled")
    assert hsm.data(claims={}) == 200


def test_damaged_rules_admit_nobody(hsm):
    (hsm.pool.directory / "policy" / firewall.FILE).write_text('{"networks": nul')
    assert hsm.data(claims=TRUSTED) == BLOCKED


def test_the_rules_that_release_1_1_stored_still_apply(hsm, tmp_path):
    hsm.cloud.call("PUT", GROUP, {"location": "westeurope"}).result()
    hsm.cloud.create("second", publicNetworkAccess="Disabled").result()
    stored = json.loads((tmp_path / state.FILE).read_text())
    del stored["first_pool_network"]
    stored["managed_hsms"][0]["public"] = False
    (tmp_path / state.FILE).write_text(json.dumps(stored))
    assert state.firewall_of(state.read(tmp_path / state.FILE).hsms["second"].written).networks == ()


def test_a_manual_connection_admits_callers_only_while_it_is_approved(site):
    def endpoint_status():
        return status_of(site.cloud.call("GET", site.endpoint), MANUAL)

    assert status_of(site.cloud.call("PUT", site.endpoint, site.body(kind=MANUAL)), MANUAL) == "Pending"
    assert (states(site), site.data()) == ({"link": "Pending"}, BLOCKED)
    approved = decide(site, "approved", "LINK").result()["properties"]["privateLinkServiceConnectionState"]
    assert (approved["status"], approved["description"]) == ("Approved", "reviewed")
    assert (endpoint_status(), site.data()) == ("Approved", 200)
    decide(site, "Rejected").result()
    assert (states(site), endpoint_status(), site.data()) == ({"link": "Rejected"}, "Rejected", BLOCKED)
    decide(site, "Approved").result()
    path = f"{site.vault}/privateEndpointConnections/link"
    assert [site.cloud.call("DELETE", path).status for _ in range(2)] == [200, 204]
    assert (states(site), endpoint_status(), site.data()) == ({}, "Disconnected", BLOCKED)
    assert decide(site, "Approved").status == 404


def test_updating_an_endpoint_or_its_target_does_not_undo_a_rejection(site):
    site.connect().result()
    decide(site, "Rejected").result()
    assert status_of(site.connect()) == "Rejected"
    site.cloud.call("PUT", site.vault, site.cloud.call("GET", site.vault).result()).result()
    assert (states(site), site.data()) == ({"link": "Rejected"}, BLOCKED)
    site.cloud.call("DELETE", site.endpoint).result()
    assert states(site) == {}


def test_endpoints_that_choose_the_same_name_get_separate_connections(site):
    for suffix in ("", "2"):
        site.cloud.call("PUT", site.endpoint + suffix, site.body()).result()
    first, second = states(site)
    decide(site, "Rejected", first).result()
    assert (states(site), site.data()) == ({first: "Rejected", second: "Approved"}, 200)
    decide(site, "Rejected", second).result()
    assert site.data() == BLOCKED


def test_the_owner_of_an_endpoint_cannot_approve_it(site):
    operator = site.assign("operator", CONTRIBUTOR, site.network)
    administrator = site.link.client
    site.link.client = RestClient(site.pool, name="operator")
    site.cloud.call("PUT", site.endpoint, site.body(kind=MANUAL), caller=operator).result()
    assert decide(site, "Approved", caller=operator).status == 403
    site.link.client = administrator
    assert (states(site), site.data()) == ({"link": "Pending"}, BLOCKED)


@pytest.mark.parametrize("status", ["Pending", "", None])
def test_a_decision_must_approve_or_reject(hsm, status):
    hsm.connect().result()
    with pytest.raises(InvalidField, match="status"):
        decide(hsm, status)


def test_a_recovered_hsm_keeps_its_rules_but_not_its_connections(hsm):
    hsm.cloud.call("PUT", GROUP, {"location": "westeurope"}).result()
    hsm.cloud.create("second", publicNetworkAccess="Disabled").result()
    hsm.vault = f"{HSMS}/second"
    hsm.connect().result()
    assert hsm.cloud.routes.hsms["second"].firewall.private_network
    hsm.cloud.call("DELETE", hsm.vault).result()
    hsm.cloud.create("second", createMode="recover").result()
    hsm.cloud.reconcile()
    assert (states(hsm), hsm.cloud.routes.hsms["second"].firewall) == ({}, firewall.Firewall(networks=()))


@pytest.mark.parametrize("mistake", ["group", "missing", "permission"])
def test_an_endpoint_that_azure_rejects_connects_nothing(hsm, mistake):
    body = hsm.body(groups=["vault"] if mistake == "group" else ["managedHSM"])
    caller = "development"
    if mistake == "missing":
        body = hsm.body(f"{FIRST}x")
    if mistake == "permission":
        caller = hsm.assign("operator", CONTRIBUTOR, hsm.network)
        hsm.link.client = RestClient(hsm.pool, name="operator")
    assert status_of(hsm.cloud.call("PUT", hsm.endpoint, body, caller=caller)) == "Pending"
    assert (hsm.cloud.findings.rules(), states(hsm), hsm.data()) == (["hsm-resource"], {}, BLOCKED)
    hsm.cloud.enforce("hsm-resource")
    rejected = hsm.cloud.call("PUT", f"{hsm.endpoint}2", body, caller=caller)
    assert rejected.status == (403 if mistake == "permission" else 400)
    assert hsm.cloud.code("GET", f"{hsm.endpoint}2") == "ResourceNotFound"


def ip_rules(*values):
    return {"properties": {"networkAcls": {"ipRules": [{"value": value} for value in values]}}}


@pytest.mark.parametrize(
    "body",
    [
        {"sku": {"family": "B", "name": "Standard_B99"}},
        ip_rules(*(f"198.51.100.{number}" for number in range(11))),
        ip_rules("10.1.0.0/16"),
        ip_rules("2001:db8::/32"),
        {"properties": {"networkAcls": {"bypass": "Logging"}}},
        {"properties": {"networkAcls": {"virtualNetworkRules": [{"id": f"{S}/subnets/{uuid.UUID(int=1)}"}]}}},
    ],
)
def test_settings_that_azure_rejects_are_findings(hsm, body):
    valid = {"sku": {"name": "standard_b5v2"}, **ip_rules(*(f"198.51.100.{number}" for number in range(10)))}
    hsm.cloud.enforce("hsm-resource")
    before = hsm.cloud.call("PATCH", FIRST, valid).result()
    assert hsm.cloud.code("PATCH", FIRST, body) == "BadRequest"
    assert hsm.cloud.call("GET", FIRST).result()["properties"] == before["properties"]
    hsm.cloud.enforce()
    hsm.cloud.findings.clear()
    assert hsm.cloud.code("PATCH", FIRST, body) == 200
    assert hsm.cloud.findings.rules() == ["hsm-resource"]


def follow(site, url):
    return site.cloud.call("GET", url.removeprefix("https://management.azure.com"))


def test_a_decision_is_a_long_running_operation(site):
    site.connect().result()
    path = f"{site.vault}/privateEndpointConnections/link"
    before = site.cloud.call("GET", path).result()
    response = decide(site, "Rejected")
    assert response.result()["properties"]["provisioningState"] == "Updating"
    assert follow(site, response.headers["Azure-AsyncOperation"]).result() == {"status": "Succeeded"}
    after = site.cloud.call("GET", path).result()
    assert after["properties"]["provisioningState"] == "Succeeded"
    assert after["location"] == site.cloud.call("GET", site.vault).result()["location"]
    assert after["etag"] != before["etag"]


def test_a_decision_applies_at_once_but_stays_in_progress_in_strict_mode(site, monkeypatch):
    def progress():
        connection = site.cloud.call("GET", f"{site.vault}/privateEndpointConnections/link").result()
        return connection["properties"]["provisioningState"], follow(site, url).result()["status"]

    site.connect().result()
    site.cloud.enforce("hsm-polling")
    url = decide(site, "Rejected").headers["Azure-AsyncOperation"]
    assert (progress(), site.data()) == (("Updating", "InProgress"), BLOCKED)
    monkeypatch.setattr(private_endpoints, "_UPDATING_SECONDS", 0)
    assert progress() == ("Succeeded", "Succeeded")


def test_deleting_an_hsms_connection_is_a_long_running_operation_in_strict_mode(hsm):
    hsm.connect().result()
    hsm.cloud.enforce("hsm-polling")
    path = f"{FIRST}/privateEndpointConnections/link"
    response = hsm.cloud.call("DELETE", path)
    assert (response.status, response.value, hsm.data()) == (202, None, BLOCKED)
    assert follow(hsm, response.headers["Location"]).status == 204
    assert hsm.cloud.call("GET", path).status == 404


def test_a_vaults_system_data_names_its_creator_and_its_last_writer(api_pool, tmp_path):
    site = Site(api_pool, tmp_path)
    created = site.cloud.call("GET", site.vault).result()["systemData"]
    operator = site.assign("operator", CONTRIBUTOR, site.vault)
    site.link.client = RestClient(site.pool, name="operator")
    changed = site.cloud.call("PATCH", site.vault, {"tags": {}}, caller=operator).result()["systemData"]
    assert changed["createdBy"] == created["lastModifiedBy"] != operator.object_id
    assert changed["lastModifiedBy"] == operator.object_id
    assert changed["createdByType"] == changed["lastModifiedByType"] == "Application"
    assert changed["lastModifiedAt"] > created["lastModifiedAt"]
