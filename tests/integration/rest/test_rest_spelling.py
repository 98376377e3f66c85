"""The REST API accepts the spellings that Azure accepts, and the quirks of real programs."""

from __future__ import annotations

import base64
import contextlib
import hashlib
import uuid
from collections.abc import Iterator
from typing import Any
from unittest.mock import MagicMock

import pytest
from joserfc.jwk import ECKey

from hsm_pool.common.azure.backup_job import BackupJob
from hsm_pool.common.network.router import Router
from hsm_pool.partition.api.rest.resource_routes import ResourceRoutes
from hsm_pool.partition.api.rest.server import all_routes, all_vault_routes
from hsm_pool.partition.core.access.vault_access import SECRETS_USER
from security_domain.encoding import encode
from tests.integration.rest.rejected_requests import cases
from tests.integration.rest.rejected_requests.cases import paths, route_id, send
from tests.support.in_process.pool import InProcessPool
from tests.support.rest_client import DOWNLOAD, Reply, RestClient, allow_ekm, download_body
from tests.support.rest_session import RestSession
from tests.support.running_pool import until
from tests.support.vault_client import VaultClient, body_of, whole_vault

pytestmark = pytest.mark.slow

TENANT = str(uuid.UUID(int=1))
VAULTS = f"/subscriptions/{TENANT}/resourceGroups/group/providers/Microsoft.KeyVault/vaults"
VAULT = f"{VAULTS}/{cases.VAULT}"
ROLES = "/providers/Microsoft.Authorization"
CRYPTO_USER = "21dbd100-6940-42c2-9190-5d6cb909625b"
DATA = encode(bytes(32))


@pytest.fixture(scope="module")
def pool(make_api_pool, officers) -> InProcessPool:
    created = make_api_pool(external_key_manager=cases.EKM_HOST)
    created.activate(officers, 2)
    allow_ekm(created)
    return created


@pytest.fixture(scope="module")
def session(pool: InProcessPool, vault: VaultClient) -> Iterator[RestSession]:
    del vault
    with contextlib.closing(RestSession(pool, "development")) as opened:
        yield opened


@pytest.fixture(scope="module")
def hsm(pool: InProcessPool) -> RestClient:
    return RestClient(pool, name="development")


@pytest.fixture(scope="module")
def vault(hsm: RestClient) -> VaultClient:
    body_of(arm(hsm, "PUT", VAULT, whole_vault(enableRbacAuthorization=True)))
    return VaultClient(hsm, cases.VAULT)


def arm(client: RestClient, method: str, path: str, body: Any = None) -> Reply:
    """Send a request that the OpenAPI document does not describe."""
    return client.call(method, path, body, Host=f"localhost:{client.port}")


# -- real programs ---------------------------------------------------------------------------


def test_cosign_creates_an_ec_key_with_the_rsa_default_size(hsm: RestClient) -> None:
    key = body_of(hsm.call("POST", "/keys/cosign/create", {"kty": "EC", "key_size": 2048}))["key"]
    assert key["crv"] == "P-256"
    assert hsm.call("POST", "/keys/cosign/create", {"kty": "EC", "key_size": 384}).status == 400
    assert body_of(hsm.call("GET", "/keys/cosign/"))["key"] == key
    assert (
        body_of(hsm.call("POST", "/keys/cosign//sign", {"alg": "ES256", "value": DATA}))["kid"] == key["kid"]
    )


@pytest.mark.usefixtures("vault")
@pytest.mark.parametrize(
    ("method", "path", "code"),
    [
        ("GET", f"{ROLES}/roleDefinitions/contoso", "RoleDefinitionNotFound"),
        ("DELETE", f"{ROLES}/roleDefinitions/contoso", "RoleDefinitionNotFound"),
        ("GET", f"/keys{ROLES}/roleAssignments/contoso", "RoleAssignmentNotFound"),
        ("DELETE", f"{ROLES}/roleAssignments/contoso", "RoleAssignmentNotFound"),
        ("GET", f"{VAULT}{ROLES}/roleDefinitions/contoso", "RoleDefinitionNotFound"),
        ("GET", f"{VAULT}{ROLES}/roleDefinitions/{CRYPTO_USER}", "RoleDefinitionNotFound"),
        ("GET", f"{VAULT}{ROLES}/roleAssignments/contoso", "RoleAssignmentNotFound"),
    ],
)
def test_an_id_that_cannot_exist_is_not_found(hsm: RestClient, method: str, path: str, code: str) -> None:
    reply = arm(hsm, method, path)
    assert (reply.status, reply.code) == (404, code)


@pytest.mark.full
def test_azurerm_downloads_the_security_domain(make_api_pool, officers) -> None:
    """It hashes the certificate's base64 text, and polls without the query of azure-asyncoperation."""
    client, body = RestClient(make_api_pool()), download_body(officers, 2)
    for entry in body["certificates"]:
        entry["x5t#S256"] = base64.urlsafe_b64encode(
            hashlib.sha256(entry["x5c"][0].encode()).digest()
        ).decode()
    assert body_of(client.call("POST", DOWNLOAD, body))["value"]
    until(lambda: body_of(client.call("GET", f"{DOWNLOAD}/pending"))["status"] == "Success", 30, "activation")


# -- paths and queries -----------------------------------------------------------------------


@pytest.mark.parametrize("in_vault", [False, True])
def test_every_route_matches_in_another_case(in_vault: bool) -> None:
    services = MagicMock()
    routes = (
        all_vault_routes(services)
        if in_vault
        else [*all_routes(services), *ResourceRoutes(services).routes()]
    )
    router, shadowed = Router(routes), set()
    for route in routes:
        parts = ["aB" * 16 if part[0] == "<" else part.swapcase() for part in route.path.split("/")[1:]]
        if route.path == "/certificates/issuers/<name>":
            parts[-1] = "ca"
        found, names = router.find(route.method, parts)
        if found is route:
            assert set(names.values()) <= {"aB" * 16, "ca"}
        else:
            shadowed.add((route.path, found.path))
    by_a_name = {(f"/certificates/{word}", "/certificates/<name>") for word in ("contacts", "issuers")}
    assert shadowed == (by_a_name if in_vault else set())


def test_dotnet_wraps_and_unwraps(hsm: RestClient) -> None:
    body_of(hsm.call("POST", "/keys/dotnet/create", {"kty": "oct"}))
    wrapped = body_of(hsm.call("POST", "/keys/dotnet/wrapKey", {"alg": "A256KW", "value": DATA}))
    path = f"/keys/dotnet/{wrapped['kid'].rpartition('/')[2]}/unwrapKey"
    assert body_of(hsm.call("POST", path, {"alg": "A256KW", "value": wrapped["value"]}))["value"] == DATA


@pytest.mark.parametrize(
    "name",
    [
        "Issuers",
        *(pytest.param(name, marks=pytest.mark.full) for name in ("Restore", "Versions", "Contacts")),
    ],
)
def test_an_object_named_like_a_literal_is_reachable(vault: VaultClient, name: str) -> None:
    policy = {"key_props": {"kty": "EC"}, "x509_props": {"subject": "CN=a"}, "issuer": {"name": "Self"}}
    body_of(vault("POST", f"/certificates/{name}/create", {"policy": policy}))
    for kind in ("keys", "secrets", "certificates"):
        assert f"/{kind}/{name}/" in str(body_of(vault("GET", f"/{kind}/{name}")))
        assert len(body_of(vault("GET", f"/{kind}/{name}/Versions"))["value"]) == 1


@pytest.mark.usefixtures("vault")
@pytest.mark.parametrize(
    ("written", "scope", "role"),
    [
        ("", "/", CRYPTO_USER),
        ("/KEYS", "/keys", CRYPTO_USER),
        ("/Keys/Providers", "/keys/Providers", CRYPTO_USER),
        (VAULT.lower(), VAULT, SECRETS_USER.role_definition_id),
        (f"{VAULT}/Secrets/Db", f"{VAULT}/Secrets/Db", SECRETS_USER.role_definition_id),
    ],
)
def test_a_role_scope_is_read_from_a_path_in_any_case(
    hsm: RestClient, written: str, scope: str, role: str
) -> None:
    name = uuid.uuid4()
    body = {"properties": {"principalId": str(uuid.uuid4()), "roleDefinitionId": role}}
    created = body_of(arm(hsm, "PUT", f"{written}{ROLES.lower()}/ROLEASSIGNMENTS/{name}", body))
    assert created["properties"]["scope"].lower() == scope.lower()
    assert body_of(arm(hsm, "GET", f"{scope}{ROLES}/roleAssignments/{name}")) == created


def test_query_parameter_names_match_in_any_case(hsm: RestClient) -> None:
    first = body_of(hsm.call("GET", f"{ROLES}/roleDefinitions?API-Version=7.5&MaxResults=1", version=""))
    link = "/" + first["nextLink"].split("/", 3)[3]
    second = body_of(hsm.call("GET", link.replace("$skiptoken", "$skipToken"), version=""))
    assert len(first["value"]) == len(second["value"]) == 1
    assert first["value"] != second["value"]
    assert second["nextLink"].lower().count("$skiptoken") == 1


def test_a_denial_names_the_resource_in_its_usual_spelling(pool: InProcessPool, vault: VaultClient) -> None:
    reply = VaultClient(RestClient(pool, name="stranger"), vault.vault)("GET", "/SECRETS/Db")
    assert f"Resource: '/vaults/{cases.VAULT}/secrets/Db'" in reply.value["error"]["message"]


# -- bodies ----------------------------------------------------------------------------------

ENUMERATIONS = {
    *("kty", "crv", "alg", "key_ops", "key_usage", "action_type", "type", "connectivity_mode"),
    *("dataActions", "notDataActions", "secrets", "defaultAction", "publicNetworkAccess"),
}


def respelled(value: Any, name: str = "") -> Any:
    """Swap the case of all field names and enumerations."""
    if isinstance(value, list):
        return [respelled(item, name) for item in value]
    if isinstance(value, dict) and name != "tags":
        return {field.swapcase(): respelled(inner, field) for field, inner in value.items()}
    is_word = name in ENUMERATIONS or value in ("Self", "Unknown", "application/x-pem-file")
    return value.swapcase() if is_word else value


def route_cases() -> list[Any]:
    """Return the routes that take a body; the default run has those with the most enumerations."""
    quick = ("/create", "/issuers/<name>", "/backup", "roleDefinitions/<id>")
    return [
        pytest.param(
            route, id=route_id(route), marks=[] if route.path.endswith(quick) else [pytest.mark.full]
        )
        for route in cases.CASES
        if route.method != "DELETE" and not route.path.endswith(("/recover", "/rotate", "/purge"))
    ]


@pytest.mark.parametrize("route", route_cases())
def test_a_body_in_another_case_has_the_same_effect(route, pool, session, monkeypatch) -> None:
    """Whatever two responses to the documented spelling agree on is also in the response between them."""
    job = BackupJob("0" * 32, "InProgress", 0, None, "", "", "")
    monkeypatch.setattr(pool.servers[0].services.backup_jobs, "_request", lambda *_: (job, False))
    context = cases.Context(session, route)

    def response(*, respell: bool) -> dict[Any, str]:
        valid = cases.CASES[route](context)
        if respell:
            (first, value), *_ = valid.body.items()
            twice = send(context, cases.Valid(valid.names, {**valid.body, first.swapcase(): value}))
            assert twice.status == 400
            assert "must not be given twice" in twice.value["error"]["message"]
            valid.body = respelled(valid.body)
        result = body_of(send(context, valid))
        if route.path.endswith("/create") and "/certificates/" in route.path:
            result = context.ok("GET", f"/certificates/{valid.names['name']}")
        # Resource Manager returns enumerations as they were written.
        fold = str.lower if route.path.startswith("/subscriptions") else str
        return {path: fold(str(value)) for path, value in paths(result) if not isinstance(value, dict | list)}

    before, other, after = response(respell=False), response(respell=True), response(respell=False)
    stable = dict(before.items() & after.items())
    assert stable
    assert {path: other.get(path) for path in stable} == stable


def test_cryptographic_requests_in_another_case(hsm: RestClient) -> None:
    def post(path: str, **body: Any) -> Any:
        return body_of(hsm.call("POST", path, respelled(body)))

    post("/keys/ec/create", kty="EC")
    signed = post("/keys/ec/sign", alg="ES256", value=DATA)
    assert signed["alg"] == "ES256"
    assert post("/keys/ec/verify", alg="ES256", digest=DATA, value=signed["value"])["value"] is True
    assert body_of(hsm.call("POST", "/keys/ec/sign", {"alg": "es256", "value": DATA}))["alg"] == "ES256"
    assert hsm.call("POST", "/keys/ec/sign", {"alg": "ES256", "value": DATA, "Value": DATA}).status == 400
    assert len(post("/rng", count=3)["value"]) == 4

    post("/keys/aes/create", kty="oct")
    encrypted = post("/keys/aes/encrypt", alg="A256GCM", value=DATA, aad=DATA)
    fields = {name: encrypted[name] for name in ("alg", "value", "iv", "tag")}
    assert post("/keys/aes/decrypt", **fields, aad=DATA)["value"] == DATA
    assert hsm.call("POST", "/keys/aes/decrypt", respelled(fields)).status == 400


def test_dotnet_imports_an_hsm_key(vault: VaultClient) -> None:
    jwk = ECKey.generate_key("P-256").as_dict(private=True)
    assert body_of(vault("PUT", "/keys/imported", {"key": jwk, "hsm": True}))["key"]["kty"] == "EC-HSM"


def test_user_data_keeps_its_case(vault: VaultClient) -> None:
    tags = {"alg": "es256", "ALG": "Es256", "key_ops": "SIGN"}
    secret = body_of(
        vault("PUT", "/secrets/data", {"VALUE": "self", "ContentType": "Text/Plain", "Tags": tags})
    )
    assert (secret["value"], secret["contentType"], secret["tags"]) == ("self", "Text/Plain", tags)


@pytest.mark.parametrize("collection", ["roleAssignments", "roleDefinitions/contoso"])
@pytest.mark.parametrize(
    ("scope", "code"), [("/orders", "BadParameter"), ("/keys/orders/keys", "Invalidkeyidentifier")]
)
def test_an_invalid_local_role_scope_is_named(hsm, scope, code, collection):
    response = hsm.call("GET", f"{scope}{ROLES}/{collection}")
    assert (response.status, response.value["error"]["code"]) == (400, code)
    assert "the scope must be" in response.value["error"]["message"]
