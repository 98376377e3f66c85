"""Requests that the pool allows with other permissions than Azure requires."""

import pytest

pytest.importorskip("azure.keyvault.secrets", reason="Azure's SDK is not installed (scripts/setup azure)")

import requests

from hsm_pool.common import timestamps
from hsm_pool.tools.access_report import sources
from tests.integration.compat.programs import EC_POLICY, VALUE

pytestmark = [pytest.mark.slow, pytest.mark.usefixtures("no_hedging")]
DELETED_SECRET = [("PUT", "/secrets/old", {"value": VALUE}), ("DELETE", "/secrets/old")]
DELETED_KEY = [("POST", "/keys/old/create", {"kty": "EC"}), ("DELETE", "/keys/old")]
PENDING = [("POST", "/certificates/web/create", {"policy": {**EC_POLICY, "issuer": {"name": "Unknown"}}})]
CERTIFICATE = [("POST", "/certificates/web/create", {"policy": EC_POLICY}), ("DELETE", "/certificates/web")]
CONTACTS = [("PUT", "/certificates/contacts", {"contacts": [{"email": "team@example.com"}]})]


@pytest.mark.parametrize(
    ("preparation", "call", "accepted", "required"),
    [
        (CONTACTS, "GET /certificates/contacts", "certificates/get", "certificates/managecontacts"),
        (PENDING, "DELETE /certificates/web/pending", "certificates/delete", "certificates/update"),
        (DELETED_SECRET, "GET /deletedsecrets/old", "secrets/list", "secrets/get"),
        (DELETED_SECRET, "DELETE /deletedsecrets/old", "secrets/all", "secrets/purge"),
        (DELETED_KEY, "DELETE /deletedkeys/old", "keys/all", "keys/purge"),
        (CERTIFICATE, "DELETE /deletedcertificates/web", "certificates/all", "certificates/purge"),
    ],
)
def test_access_policies(azure, monkeypatch, preparation, call, accepted, required):
    monkeypatch.setattr("hsm_pool.limits.TRANSITION_SECONDS", 0)
    administrator, caller = azure.administrator, azure.pool.connection.rest.client_id

    def prepare(permission):
        azure.new_vault("premium")
        for request in preparation:
            azure.send(*request)
        administrator.update_vault(
            azure.vault, uses_access_policies=True, access_policies={caller: [permission]}
        )
        administrator.clear_compat_findings()

    def reported(since):
        (principal,) = sources.create(administrator, sources.Selection(since, principals=[caller]))[
            "principals"
        ]
        (resource,) = principal["resources"]
        return resource

    prepare(accepted)
    azure.enforce("data-action")
    since = timestamps.now()
    with pytest.raises(requests.HTTPError) as raised:
        azure.send(*call.split())
    error = raised.value.response.json()["error"]
    assert (raised.value.response.status_code, error["innererror"]["code"]) == (403, "ForbiddenByPolicy")
    assert required in error["message"]

    azure.enforce()
    administrator.clear_compat_findings()
    azure.send(*call.split())
    assert azure.findings() == {"data-action"}
    resource = reported(since)
    assert (resource["access_policy"], sum(resource["denied"].values())) == ([required], 1)

    prepare(required)
    azure.enforce("data-action")
    azure.send(*call.split())
    assert azure.findings() == set()


def test_the_administrator_of_a_new_vault_may_purge_in_strict_mode(azure):
    azure.enforce("data-action")
    azure.vault = "with-policies"
    caller = azure.pool.connection.rest.client_id
    azure.administrator.create_vault(azure.vault, administrators=[caller], uses_access_policies=True)
    for request in (*DELETED_SECRET, ("DELETE", "/deletedsecrets/old")):
        azure.send(*request)
    assert "data-action" not in azure.findings()
