"""Sign-in, managed identity and Graph; and which of their tokens a partition accepts."""

from __future__ import annotations

import base64
import json
import tempfile
import time
import uuid
from pathlib import Path
from urllib.parse import urlencode

import pytest

from hsm_pool.cloud.documents import DocumentStore
from hsm_pool.cloud.messages import Request
from hsm_pool.cloud.sign_in.entra import Entra
from hsm_pool.cloud.sign_in.managed_identity import ManagedIdentities
from hsm_pool.cloud.tenant.directory import Directory
from hsm_pool.cloud.tenant.principals import Principals
from hsm_pool.common.azure.cloud_identity import CloudIdentity
from hsm_pool.common.settings import TokenSettings
from hsm_pool.data_directory.issuer_files import new_key
from hsm_pool.errors import Unauthenticated
from hsm_pool.partition.tokens.issuer_keys import IssuerKeys
from hsm_pool.partition.tokens.trusted_issuers import TwoIssuers
from hsm_pool.partition.tokens.verification import TokenVerifier, token_digest
from security_domain.encoding import decode

POOL_ID = uuid.uuid4().hex
KEY = new_key()
_FOLDER = tempfile.TemporaryDirectory()
DOCUMENTS = DocumentStore(Path(_FOLDER.name, "documents.db"), b"d" * 32)
EMPTY = Directory(DOCUMENTS)
PRINCIPALS = Principals(POOL_ID, KEY, b"k" * 32, "development-secret", directory=EMPTY)
ENTRA = Entra(PRINCIPALS)
ALICE, BOB = (PRINCIPALS.credentials(PRINCIPALS.named(name)) for name in ("alice", "bob"))
NAMED = PRINCIPALS.named("alice")
VAULT = "https://vault.azure.net"
JWT_BEARER = "urn:ietf:params:oauth:client-assertion-type:jwt-bearer"


def grant(path="/any-tenant/oauth2/v2.0/token", headers=(), **fields):
    form = {"grant_type": "client_credentials", "client_id": ALICE["client_id"], "scope": f"{VAULT}/.default"}
    return ENTRA.login(Request("POST", path, dict(headers), urlencode(form | fields).encode()))


def managed_identity(secret, path="/msi/token"):
    return ManagedIdentities(PRINCIPALS, DOCUMENTS).token(
        Request("GET", f"{path}?resource={VAULT}", {"x-identity-header": secret})
    )


def claims(response):
    assert response.status == 200, response.value
    return json.loads(decode(response.value["access_token"].split(".")[1]))


def test_every_sign_in_method_yields_the_same_principal():
    basic = base64.b64encode(f"{ALICE['client_id']}:{ALICE['client_secret']}".encode()).decode()
    for response in (
        grant(client_secret=ALICE["client_secret"]),
        grant(headers={"authorization": f"Basic {basic}"}),
        grant("/t/oauth2/token", client_secret=ALICE["client_secret"], resource=VAULT),
        grant(client_assertion_type=JWT_BEARER, client_assertion=ALICE["federated_token"]),
        managed_identity(ALICE["client_secret"]),
        managed_identity("", f"/msi/token/{ALICE['client_secret']}"),
    ):
        found = claims(response)
        assert (found["oid"], found["aud"], found["tid"]) == (
            ALICE["client_id"],
            VAULT,
            str(uuid.UUID(POOL_ID)),
        )


@pytest.mark.parametrize("endpoint", ["oauth2/v2.0/token", "oauth2/token"])
def test_a_token_names_the_tenant_id_of_the_sign_in_url(endpoint):
    tenant = str(uuid.uuid4())
    response = grant(f"/{tenant.upper()}/{endpoint}", client_secret=ALICE["client_secret"], resource=VAULT)
    assert claims(response)["tid"] == tenant
    assert PRINCIPALS.caller(response.value["access_token"]).name == "alice"


def test_the_audience_follows_the_scope():
    scope = "openid https://management.core.windows.net//.default offline_access"
    found = claims(grant(client_secret=ALICE["client_secret"], scope=scope))
    assert found["aud"] == "https://management.core.windows.net/"


FORGED = "bob~" + ALICE["client_secret"].partition("~")[2]


@pytest.mark.parametrize(
    ("fields", "status", "error"),
    [
        ({}, 401, "invalid_client"),
        ({"client_secret": "é"}, 401, "invalid_client"),
        ({"client_secret": BOB["client_secret"]}, 401, "invalid_client"),
        ({"client_secret": "development-secret"}, 401, "invalid_client"),
        ({"client_secret": FORGED, "client_id": BOB["client_id"]}, 401, "invalid_client"),
        ({"client_assertion_type": JWT_BEARER, "client_assertion": "x"}, 401, "invalid_client"),
        (
            {"client_assertion_type": JWT_BEARER, "client_assertion": BOB["federated_token"]},
            401,
            "invalid_client",
        ),
        ({"client_secret": ALICE["client_secret"], "scope": VAULT}, 400, "invalid_scope"),
        ({"client_secret": ALICE["client_secret"], "grant_type": "password"}, 400, "unsupported_grant_type"),
    ],
    ids=range(9),
)
def test_a_wrong_request_gets_no_token(fields, status, error):
    response = grant(**fields)
    assert (response.status, response.value["error"]) == (status, error)


@pytest.mark.parametrize("secret", ["", "alice", "alice~", FORGED], ids=range(4))
def test_managed_identity_needs_the_secret(secret):
    assert managed_identity(secret).status == 401


def test_tokens_expire_and_are_not_interchangeable():
    access = PRINCIPALS.access_token(NAMED, VAULT).value
    assert PRINCIPALS.caller(access).name == "alice"
    assert PRINCIPALS.by_federated_token(access) is None
    assert PRINCIPALS.caller(ALICE["federated_token"]) is None
    later = Principals(POOL_ID, KEY, b"k" * 32, "", now=lambda: time.time() + 3601, directory=EMPTY)
    assert later.caller(access) is None


@pytest.mark.parametrize("kind", ["federated_token", "selecting_token"])
def test_a_new_client_secret_revokes_the_development_clients_token_file(kind):
    token = PRINCIPALS.credentials(PRINCIPALS.named("development"))[kind]
    restarted, replaced = (
        Principals(POOL_ID, KEY, b"k" * 32, secret, directory=EMPTY)
        for secret in ("development-secret", "another-secret")
    )
    assert restarted.by_federated_token(token).display_name == "development"
    assert replaced.by_federated_token(token) is None
    assert replaced.by_federated_token(ALICE[kind]) == NAMED


def test_a_partition_accepts_its_tenants_access_tokens_only(tmp_path):
    file = tmp_path / "cloud.json"
    file.write_text(json.dumps(PRINCIPALS.key_set()))
    configured = TokenVerifier(
        TokenSettings("", "https://own", VAULT, str(file), ""), IssuerKeys(str(file), "")
    )
    clock = [time.time()]
    verifier = TwoIssuers(
        configured, CloudIdentity(PRINCIPALS.tenant_id, "hsm", str(file), ""), lambda: clock[0]
    )
    token = PRINCIPALS.access_token(NAMED, VAULT).value
    assert verifier.known(token_digest(token)) is None
    verifier.verify(token)  # fetches the keys; a result is cached only if they did not change meanwhile
    assert (
        verifier.verify(token).principals
        == verifier.known(token_digest(token)).principals
        == (ALICE["client_id"],)
    )
    assert verifier.verify(PRINCIPALS.access_token(NAMED, "https://another.example").value).principals
    other_key = Principals(POOL_ID, new_key(), b"", "", directory=EMPTY).access_token(NAMED, VAULT).value
    other_tenant = (
        Principals(uuid.uuid4().hex, KEY, b"", "", directory=EMPTY).access_token(NAMED, VAULT).value
    )
    for rejected in (ALICE["federated_token"], other_key, other_tenant, "a.b.c"):
        with pytest.raises(Unauthenticated):
            verifier.verify(rejected)
    clock[0] += 3700
    assert verifier.known(token_digest(token)) is None
    with pytest.raises(Unauthenticated):
        verifier.verify(token)


def test_a_device_flow_starts_and_then_explains_that_az_is_signed_in():
    metadata = ENTRA.login(Request("GET", "/organizations/v2.0/.well-known/openid-configuration", {})).value
    flow = grant(metadata["device_authorization_endpoint"].partition(".com")[2]).result()
    assert {"user_code", "message"} <= flow.keys()
    poll = grant(grant_type="urn:ietf:params:oauth:grant-type:device_code", device_code=flow["device_code"])
    assert poll.status == 400 and "already signed az in" in poll.value["error_description"]
