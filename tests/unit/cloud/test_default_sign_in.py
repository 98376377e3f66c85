"""Tests the selection of a managed identity when the variables of every sign-in method are set."""

from urllib.parse import urlencode

import pytest

from hsm_pool.cloud.graph.api import Graph
from hsm_pool.cloud.messages import Request
from hsm_pool.cloud.sign_in.default_sign_in import DefaultSignIn
from hsm_pool.cloud.sign_in.entra import Entra
from hsm_pool.cloud.tenant.principals import Caller
from tests.unit.cloud.managed_identities import ONE, TWO, Tenant
from tests.unit.cloud.tenant import claims

PRODUCTION = "0d6a2a3e-55c1-4f0b-9a57-3c1f4e8b7d20"
RUN, OTHER_RUN = "a" * 12, "b" * 12


class SignIn(Tenant):
    def __init__(self, directory):
        super().__init__(directory)
        self.hooks = DefaultSignIn(self.principals, self.endpoint)
        self.development = self.principals.object_id("development")

    def exchange(self, client_id, name="development", field="selecting_token", user_agent="azsdk-java"):
        """Return the object id in the access token, or None if the sign-in fails."""
        form = {
            "grant_type": "client_credentials",
            "scope": "api://x/.default",
            "client_id": client_id,
            "client_assertion_type": "urn:ietf:params:oauth:client-assertion-type:jwt-bearer",
            "client_assertion": self.principals.credentials(self.principals.named(name))[field],
        }
        request = Request(
            "POST", "/t/oauth2/v2.0/token", {"user-agent": user_agent}, urlencode(form).encode()
        )
        response = Entra(self.principals, self.hooks).login(request)
        return claims(response)["oid"] if response.status == 200 else None


@pytest.fixture
def cloud(tmp_path):
    return SignIn(tmp_path)


def test_any_id_selects_an_identity_until_it_is_deleted(cloud):
    ids = cloud.one["clientId"].upper(), cloud.one["principalId"], ONE
    assert set(map(cloud.exchange, ids)) == {cloud.one["principalId"]}
    cloud.call("DELETE", ONE)
    assert set(map(cloud.exchange, ids)) == {None}


def test_a_production_id_gets_the_runs_principal(cloud):
    assert [cloud.exchange(text) for text in (PRODUCTION, "", "one")] == [cloud.development, None, None]


def test_other_tokens_cannot_select_an_identity(cloud):
    for client_id in (cloud.one["clientId"], PRODUCTION):
        assert cloud.exchange(client_id, "alice") == cloud.principals.object_id("alice")
        assert cloud.exchange(client_id, field="federated_token") is None


def test_another_principal_never_gets_the_development_clients_access(cloud):
    def create(collection, body):
        request = Request("POST", f"/v1.0/{collection}", {}, body.encode())
        return Graph(cloud.principals).handle(request, Caller(cloud.development, is_owner=True)).result()

    app_id = create("applications", '{"displayName": "shop"}')["appId"]
    create("servicePrincipals", f'{{"appId": "{app_id}"}}')
    for client_id in (app_id, cloud.principals.object_id("alice")):
        assert cloud.exchange(client_id) is None
        assert cloud.token_for("development-secret", client_id=client_id) == 400
    both = {"client_id": cloud.development, "mi_res_id": ONE}
    assert cloud.token_for("development-secret", **both) == cloud.one["principalId"]


def test_the_hint_needs_an_sdks_sign_in_during_the_run_and_an_identity(cloud):
    possible = cloud.hooks.may_have_dropped_selector
    cloud.exchange(cloud.one["clientId"])
    cloud.exchange(cloud.development, user_agent="Terraform")
    assert not possible(0, RUN, "")
    assert possible(0, RUN, cloud.one["clientId"])
    cloud.exchange(cloud.development, user_agent=f"azsdk-python-identity mhsm-run/{RUN}")
    assert [possible(0, RUN, ""), possible(0, OTHER_RUN, ""), possible(2**60, RUN, "")] == [
        True,
        False,
        False,
    ]
    for identity in (ONE, TWO):
        cloud.call("DELETE", identity)
    assert not possible(0, RUN, "")
