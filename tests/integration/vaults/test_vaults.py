"""Vaults on a real pool: secrets behave as in Azure, and tenants are isolated (G2, G8)."""

from __future__ import annotations

import base64
import itertools
import json
import uuid
from collections.abc import Iterator
from pathlib import Path
from typing import Any
from urllib.parse import quote

import grpc
import pytest
from cryptography.hazmat.primitives import serialization
from google.protobuf.descriptor import MethodDescriptor
from google.protobuf.message import Message

from hsm_pool import errors
from hsm_pool.partition.api.rest.server import all_vault_routes
from hsm_pool.partition.core.access.vault_access import SECRETS_USER, VAULT_ADMINISTRATOR, VAULT_ROLES
from hsm_pool.tools.openapi.document import StubServices
from tests.support.identities import Clients
from tests.support.rest_client import Reply, RestClient, send
from tests.support.retries import report_retry
from tests.support.running_pool import CHANNEL_OPTIONS, RunningPool, mhsm, until
from tests.support.transfer_blobs import blob, ciphertext
from tests.support.vault_client import VaultClient, body_of
from tests.support.vault_requests import NAMING_VAULTS, POLICY, STREAMED, error_of, named

pytestmark = [pytest.mark.pool, pytest.mark.slow, pytest.mark.shared_pool("vaults")]

VALUE = "s3cret \N{SNOWMAN}"


@pytest.fixture(scope="module")
def vaults(pool: RunningPool) -> Iterator[dict[str, VaultClient]]:
    """Two vaults, each with a tenant of its own who may do everything in it."""
    pool.await_states(["SERVING"] * 3)
    tenants = {name: RestClient(pool, name=f"tenant-of-{name}") for name in ("alpha", "beta")}
    with pool.client("administrator") as administrator:
        for name, tenant in tenants.items():
            administrator.create_vault(name, administrators=[tenant.principal])
        yield {name: VaultClient(tenant, name) for name, tenant in tenants.items()}
        for name in tenants:
            administrator.delete_vault(name)
            administrator.purge_deleted_vault(name)


def test_secret_lifecycle_matches_azure(vaults: dict[str, VaultClient]) -> None:
    """Statuses, fields and error codes match the Key Vault REST API."""
    call = vaults["alpha"]
    body = {"value": VALUE, "contentType": "text/plain", "tags": {"a": "b"}, "attributes": {"exp": 1}}
    first = body_of(call("PUT", "/secrets/Life", body))
    assert first.pop("value") == VALUE
    assert set(first) == {"id", "contentType", "tags", "attributes"}
    assert set(first["attributes"]) == {
        "created",
        "enabled",
        "exp",
        "recoverableDays",
        "recoveryLevel",
        "updated",
    }
    assert first["id"].startswith("https://alpha.vault.localhost:")
    # An expired secret is still returned, for the reader to check; names are case-insensitive.
    assert body_of(call("GET", "/secrets/life/")) == {"value": VALUE, **first}
    second = body_of(call("PUT", "/secrets/life", {"value": ""}))
    assert body_of(call("GET", "/secrets/Life"))["value"] == ""
    version = first["id"].rpartition("/")[2]
    assert body_of(call("GET", f"/secrets/life/{version}"))["value"] == VALUE
    changed = body_of(call("PATCH", f"/secrets/life/{version}", {"attributes": {"enabled": False}}))
    assert ("value" in changed, changed["contentType"]) == (False, "text/plain")
    refused = call("GET", f"/secrets/life/{version}")
    assert (refused.status, refused.value["error"]["innererror"]) == (403, {"code": "SecretDisabled"})
    listed = body_of(call("GET", "/secrets/life/versions"))["value"]
    assert [one["id"] for one in listed] == sorted([first["id"], second["id"]])
    for kind in ("secrets", "keys", "certificates"):
        assert body_of(call("GET", f"/{kind}/none/versions")) == {"value": [], "nextLink": None}
    deleted = body_of(call("DELETE", "/secrets/life"))
    assert deleted["recoveryId"].endswith("/deletedsecrets/Life")
    missing = call("GET", "/secrets/life")
    assert (missing.status, missing.code) == (404, "SecretNotFound")
    assert "(name/id) life was not found in this key vault" in missing.value["error"]["message"]
    taken = call("PUT", "/secrets/life", {"value": "other"})
    assert (taken.status, taken.value["error"]["innererror"]["code"]) == (
        409,
        "ObjectIsDeletedButRecoverable",
    )
    body_of(call("POST", "/deletedsecrets/life/recover"))
    backup = body_of(call("POST", "/secrets/life/backup"))["value"]
    body_of(call("DELETE", "/secrets/life"))
    assert call("DELETE", "/deletedsecrets/life").status == 204
    again = body_of(call("POST", "/secrets/restore", {"value": backup}))
    assert (again["id"], again["attributes"]) == (second["id"], second["attributes"])
    assert vaults["beta"]("POST", "/keys/restore", {"value": backup}).status == 400


def test_secrets_are_listed_in_pages(vaults: dict[str, VaultClient]) -> None:
    """The list is ordered and complete, and excludes keys that have the same names as the secrets."""
    call = vaults["alpha"]
    names = [f"paged-{number}" for number in range(7)]
    for name in names:
        body_of(call("PUT", f"/secrets/{name}", {"value": name}))
        body_of(call("POST", f"/keys/{name}/create", {"kty": "EC"}))
    found, path = [], "/secrets?maxresults=3"
    while path:
        page = body_of(call("GET", path))
        assert len(page["value"]) <= 3
        found += [one["id"].rpartition("/")[2] for one in page["value"]]
        path = page.get("nextLink", "") and "/" + page["nextLink"].split("/", 3)[3].replace(
            "api-version=2026-04-01&", ""
        )
    assert [name for name in found if name.startswith("paged-")] == names


def test_vault_keys_and_hsm_keys_are_separate(pool: RunningPool, vaults: dict[str, VaultClient]) -> None:
    """The same name in two vaults and the HSM gives three keys, each with its own signatures."""
    signed = {"alg": "ES256", "digest": "A" * 43}
    signatures = []
    for call in vaults.values():
        body_of(call("POST", "/keys/shared-name/create", {"kty": "EC"}))
        given = {"alg": "ES256", "value": signed["digest"]}
        signatures.append(body_of(call("POST", "/keys/shared-name/sign", given))["value"])
    with pool.client() as client:
        client.create_key("shared-name", key_type="EC", curve="P-256")
        names = [key.name.partition("/versions/")[0] for key in client.list_keys()]
        assert [name for name in names if name.endswith("shared-name")] == ["keys/shared-name"]
        own = client.sign("keys/shared-name", "ES256", bytes(32))
    signatures.append(base64.urlsafe_b64encode(own).rstrip(b"=").decode())
    held = [
        [
            body_of(call("POST", "/keys/shared-name/verify", {**signed, "value": signature}))["value"]
            for signature in signatures
        ]
        for call in vaults.values()
    ]
    assert held == [[True, False, False], [False, True, False]]


def test_a_key_of_a_vault_rotates_without_a_policy(vaults: dict[str, VaultClient]) -> None:
    """It starts with a default Notify action, which is kept beside a Rotate action or is replaced."""
    call = vaults["alpha"]
    first = body_of(call("POST", "/keys/turning/create", {"kty": "EC"}))
    assert body_of(call("POST", "/keys/turning/rotate"))["key"]["x"] != first["key"]["x"]

    def action(kind: str, trigger: str, duration: str) -> dict[str, Any]:
        return {"trigger": {trigger: duration}, "action": {"type": kind}}

    rotate = action("Rotate", "timeAfterCreate", "P2M")
    notify = {days: action("Notify", "timeBeforeExpiry", days) for days in ("P30D", "P60D")}
    path = "/keys/turning/rotationpolicy"
    assert body_of(call("GET", path))["lifetimeActions"] == [notify["P30D"]]
    for given, kept in (
        ([], [notify["P30D"]]),
        ([rotate], [rotate, notify["P30D"]]),
        ([notify["P60D"]],) * 2,
    ):
        changed = body_of(call("PUT", path, {"lifetimeActions": given, "attributes": {}}))
        assert changed["lifetimeActions"] == kept
        assert set(changed["attributes"]) == {"created", "updated"}
        assert body_of(call("GET", path)) == changed
    wrong = [[rotate, rotate], [action("Notify", "timeAfterCreate", "P60D")], [action("Mail", "x", "P1D")]]
    assert {call("PUT", path, {"lifetimeActions": one}).status for one in wrong} == {400}


BODIES = {
    "PUT": {"value": "x", "key": {"kty": "oct", "k": "A" * 43}},
    "POST": {"kty": "EC", "alg": "ES256", "value": "A" * 43, "digest": "A" * 43},
    "PATCH": {"attributes": {"enabled": False}},
}
KINDS = ("secrets", "keys", "certificates")


@pytest.fixture(scope="module")
def held(vaults: dict[str, VaultClient]) -> dict[str, str]:
    """The newest version of each object in vault beta, by name: a live and a deleted one of each kind."""
    owner = vaults["beta"]
    for name in ("held", "gone"):
        body_of(owner("PUT", f"/secrets/{name}-secrets", {"value": VALUE}))
        body_of(owner("POST", f"/keys/{name}-keys/create", {"kty": "EC"}))
        body_of(owner("POST", f"/certificates/{name}-certificates/create", {"policy": POLICY}))
    body_of(owner("PUT", "/certificates/issuers/held-issuers", {"provider": "Test"}))
    body_of(owner("PUT", "/certificates/contacts", {"contacts": [{"email": "a@example.com"}]}))
    found = {}
    for kind in KINDS:
        bundle = body_of(owner("GET", f"/{kind}/held-{kind}"))
        found[f"held-{kind}"] = (bundle.get("id") or bundle["key"]["kid"]).rpartition("/")[2]
        bundle = body_of(owner("DELETE", f"/{kind}/gone-{kind}"))
        found[f"gone-{kind}"] = (bundle.get("id") or bundle["key"]["kid"]).rpartition("/")[2]
    return found


def everything(owner: VaultClient) -> list[Any]:
    """Return everything that a vault reports about its contents."""
    paths = [f"{deleted}{kind}" for kind in KINDS for deleted in ("", "deleted")]
    paths += [f"{kind}/held-{kind}{more}" for kind in KINDS for more in ("", "/versions")]
    paths += ["certificates/issuers/held-issuers", "certificates/contacts", "keys/held-keys/rotationpolicy"]
    paths += ["certificates/held-certificates/policy", "certificates/held-certificates/pending"]
    found = [body_of(owner("GET", f"/{path}")) for path in paths]
    assert all(listing["value"] for listing in found[:6])
    return found


def test_another_tenants_vault_looks_like_a_missing_vault(
    pool: RunningPool, vaults: dict[str, VaultClient], held: dict[str, str]
) -> None:
    """Another tenant calls every route for live, deleted and missing objects, and for a missing vault.

    The responses are identical except for the requested names, and nothing changes. This also holds for large
    requests, which a partition handles on a different path from those it serves inline.
    """
    victim, stranger = vaults["beta"], vaults["alpha"]
    before = everything(victim)
    routes = all_vault_routes(StubServices())  # type: ignore[arg-type]
    assert len(routes) > 40
    for route in routes:
        kind = "issuers" if "/issuers/" in route.path else route.path.split("/")[1].removeprefix("deleted")
        responses = set()
        body = BODIES.get(route.method)
        bodies = [body, {**body, "more": "x" * 200_000}] if body else [None]
        for vault, state, sent in itertools.product(("beta", "nobodys"), ("held", "gone", "none"), bodies):
            name = f"{state}-{kind}"
            version = held.get(name, "0" * 32)
            path = route.path.replace("<name>", name).replace("<version>", version)
            assert "<" not in path
            refused = VaultClient(stranger.client, vault)(route.method, path, sent)
            message = str(refused.value).replace(vault, "VAULT").replace(name, "NAME")
            responses.add((refused.status, message.replace(version, "VERSION")))
        assert len(responses) == 1, (route, responses)
        assert {status for status, _ in responses} == {403}, (route, responses)
    assert everything(victim) == before


def settled_error_of(
    channel: grpc.Channel, method: MethodDescriptor, request: Message, *, streamed: bool
) -> tuple[int, str]:
    """Like ``error_of``, but retry while the partition is unavailable or overloaded."""
    busy = {grpc.StatusCode.UNAVAILABLE.value[0], grpc.StatusCode.RESOURCE_EXHAUSTED.value[0]}

    def attempt() -> tuple[int, str] | None:
        found = error_of(channel, method, request, streamed=streamed)
        if found[0] not in busy:
            return found
        report_retry(f"{method.name} after gRPC status {found[0]}")
        return None

    return until(attempt, 60, "a response")


def test_another_tenants_vault_looks_like_a_missing_vault_over_grpc(
    pool: RunningPool, vaults: dict[str, VaultClient], held: dict[str, str]
) -> None:
    """The same holds for every method that can name a vault, and for each stream message.

    None of them is denied in the tenant's own vault, so the vault is the cause of the denials.
    """
    assert len(NAMING_VAULTS) > 60
    before = everything(vaults["beta"])
    files = Clients(pool).files("of-alpha")
    credentials = grpc.ssl_channel_credentials(
        Path(pool.connection.client_ca_file).read_bytes(),
        Path(files.key_file).read_bytes(),
        Path(files.certificate_file).read_bytes(),
    )
    wrong = {}
    with (
        pool.client("administrator") as administrator,
        grpc.secure_channel(
            pool.connection.partitions[0].endpoint, credentials, options=CHANNEL_OPTIONS
        ) as channel,
    ):
        given = administrator.create_role_assignment(
            "client/of-alpha", VAULT_ADMINISTRATOR.role_definition_id, "/vaults/alpha"
        )
        for method, streamed in itertools.chain(
            ((method, False) for method in NAMING_VAULTS),
            ((method, True) for method in NAMING_VAULTS if method.name in STREAMED),
        ):
            responses = set()
            for vault, state in itertools.product(("beta", "nobodys"), ("held", "gone", "none")):
                code, message = settled_error_of(
                    channel, method, named(method, vault, state), streamed=streamed
                )
                responses.add((code, message.replace(vault, "VAULT").replace(state, "STATE")))
            own, _ = settled_error_of(channel, method, named(method, "alpha", "none"), streamed=streamed)
            denied = grpc.StatusCode.PERMISSION_DENIED.value[0]
            if [code for code, _ in responses] != [denied] or own == denied:
                wrong[method.name, streamed] = (own, responses)
        administrator.delete_role_assignment(given.name, given.scope)
    assert wrong == {}
    assert everything(vaults["beta"]) == before


def test_a_role_at_one_secret_grants_no_access_to_others(
    pool: RunningPool, vaults: dict[str, VaultClient]
) -> None:
    """It does not allow listing either; and a Managed HSM role allows nothing in a vault."""
    owner, reader = vaults["alpha"], RestClient(pool, name="reads-one")
    for name in ("open", "closed"):
        body_of(owner("PUT", f"/secrets/{name}", {"value": name}))
    with pool.client("administrator") as administrator:
        given = administrator.create_role_assignment(
            reader.principal, SECRETS_USER.role_definition_id, "/vaults/ALPHA/secrets/Open"
        )
        call = VaultClient(reader, "alpha")
        assert body_of(call("GET", "/secrets/open"))["value"] == "open"
        assert [call("GET", path).status for path in ("/secrets/closed", "/secrets")] == [403, 403]
        administrator.delete_role_assignment(given.name, given.scope)
        assert call("GET", "/secrets/open").status == 403
        with pytest.raises(errors.InvalidField, match="local role cannot be assigned in a vault"):
            administrator.create_role_assignment(
                reader.principal, "21dbd100-6940-42c2-9190-5d6cb909625b", "/vaults/alpha"
            )


def test_the_cli_accepts_vault_roles_by_name(pool: RunningPool, vaults: dict[str, VaultClient]) -> None:
    """They are listed, found by name, and shown with the data actions that a denial names."""
    at = ("--data-dir", str(pool.directory))

    def run(*arguments: str) -> Any:
        return json.loads(mhsm("role", *arguments, *at, "--json").stdout)

    listed = {role["roleName"]: role for role in run("definition", "list")["role_definitions"]}
    assert {role.role_name for role in VAULT_ROLES.values()} < set(listed)
    by_id = run("definition", "show", SECRETS_USER.role_definition_id)["role_definition"]
    assert by_id == listed["Key Vault Secrets User"]
    assert "Microsoft.KeyVault/vaults/secrets/getSecret/action" in by_id["dataActions"]
    given = ("--assignee", "client/by-name", "--scope")
    for role, scope, full_name in (
        ("Key Vault Secrets User", "/vaults/alpha", "Key Vault Secrets User"),
        ("secrets officer", "/vaults/alpha", "Key Vault Secrets Officer"),
        ("Crypto User", "/vaults/alpha", "Key Vault Crypto User"),
        ("Crypto User", "/keys/by-name", "Managed HSM Crypto User"),
    ):
        assignment = run("assignment", "create", "--role", role, *given, scope)["role_assignment"]
        assert assignment["roleName"] == full_name
        assert assignment in run("assignment", "list", "--scope", scope)["role_assignments"]
        run("assignment", "delete", assignment["name"], "--scope", scope)


def test_access_policies_control_access_when_enabled(pool: RunningPool) -> None:
    """Roles then have no effect; a purged vault leaves nothing to a new vault of the same name."""
    caller = RestClient(pool, name="by-policy")
    call = VaultClient(caller, "by-policy")
    with pool.client("administrator") as administrator:
        administrator.create_vault("by-policy", uses_access_policies=True)
        assert call("PUT", "/secrets/one", {"value": "1"}).status == 403
        administrator.update_vault("by-policy", access_policies={caller.principal: ["secrets/set"]})
        body_of(call("PUT", "/secrets/one", {"value": "1"}))
        assert call("GET", "/secrets/one").status == 403
        administrator.update_vault("by-policy", access_policies={caller.principal: ["secrets/all"]})
        assert body_of(call("GET", "/secrets/one"))["value"] == "1"
        administrator.update_vault("by-policy", allowed_networks=["10.0.0.0/8"])
        refused = call("GET", "/secrets/one")
        assert refused.value["error"]["innererror"]["code"] == "ForbiddenByFirewall"
        administrator.update_vault("by-policy", allowed_networks=["127.0.0.0/8"])
        body_of(call("GET", "/secrets/one"))
        administrator.delete_vault("by-policy")
        assert call("GET", "/secrets/one").status == 403
        with pytest.raises(errors.VaultExists):
            administrator.create_vault("by-policy")
        administrator.recover_deleted_vault("by-policy")
        assert body_of(call("GET", "/secrets/one"))["value"] == "1"
        administrator.delete_vault("by-policy")
        administrator.purge_deleted_vault("by-policy")
        administrator.create_vault("by-policy", administrators=[caller.principal])
        assert body_of(call("GET", "/secrets"))["value"] == []
        administrator.delete_vault("by-policy")
        administrator.purge_deleted_vault("by-policy")
        assert "by-policy" not in [one.name for one in administrator.list_vaults()]


def test_grpc_sees_what_rest_has_written(pool: RunningPool, vaults: dict[str, VaultClient]) -> None:
    """Both APIs share one state, and every partition sees it immediately (G2)."""
    call = vaults["beta"]
    with pool.client("administrator") as administrator:
        given = administrator.create_role_assignment(
            "client/application", "00482a5a-887f-4fb3-b363-3b7fe8e74483", "/vaults/beta"
        )
        with pool.client() as client:
            body_of(call("PUT", "/secrets/both", {"value": VALUE}))
            for partition in range(3):
                with pool.client(partition=partition) as there:
                    assert there.get_secret("vaults/beta/secrets/both").value.decode() == VALUE
            client.set_secret("vaults/beta/secrets/both", "by gRPC", tags={"a": "b"})
            assert body_of(call("GET", "/secrets/both"))["value"] == "by gRPC"
            assert len(list(client.list_secret_versions("vaults/beta/secrets/both"))) == 2
            client.delete_secret("vaults/beta/secrets/both")
            with pytest.raises(errors.KeySoftDeleted):
                client.get_secret("vaults/beta/secrets/both")
            client.purge_deleted_secret("vaults/beta/secrets/both")
            body_of(call("POST", "/keys/both/create", {"kty": "EC"}))
            key = client.get_key("vaults/beta/keys/both")
            assert key.name.startswith("vaults/beta/keys/both/versions/")
            client.sign("vaults/beta/keys/both", "ES256", bytes(32))
        administrator.delete_role_assignment(given.name, given.scope)


def test_keys_of_a_vault_over_grpc(pool: RunningPool, vaults: dict[str, VaultClient]) -> None:
    """Keys are created, listed, imported and restored as over REST, and only in their own vault."""
    with pool.client("administrator") as administrator, pool.client() as client:
        assignments = [
            administrator.create_role_assignment(
                "client/application", VAULT_ADMINISTRATOR.role_definition_id, f"/vaults/{vault}"
            )
            for vault in vaults
        ]
        created = client.create_key("by-grpc", key_type="EC", curve="P-256", vault="Beta")
        assert created.name.startswith("vaults/beta/keys/by-grpc/versions/")
        assert body_of(vaults["beta"]("GET", "/keys/by-grpc"))["key"]["kty"] == "EC-HSM"
        with pytest.raises(errors.KeyExists):
            client.create_key("by-grpc", key_type="EC", curve="P-256", vault="beta", must_not_exist=True)

        exchange = client.create_key(
            "kek", key_type="RSA", key_operations=["import"], size_bits=2048, vault="beta"
        )
        public = serialization.load_der_public_key(exchange.public_key_der)
        transferred = blob(exchange.name, ciphertext(public, bytes(32)))  # type: ignore[arg-type]
        came = client.import_key("came", key_transfer_blob=transferred, vault="beta")
        assert came.name.startswith("vaults/beta/keys/came/")
        for elsewhere in ("", "alpha"):
            with pytest.raises(errors.KeyNotFound):
                client.import_key("came", key_transfer_blob=transferred, vault=elsewhere)

        listed = [key.name.split("/")[-3] for key in client.list_keys(1, vault="beta")]
        assert {"by-grpc", "came", "kek"} <= set(listed)
        assert len(listed) == len(body_of(vaults["beta"]("GET", "/keys"))["value"])
        backup = client.backup_key("vaults/beta/keys/came")
        client.delete_key("vaults/beta/keys/came")
        assert "came" in [one.key.name.split("/")[-3] for one in client.list_deleted_keys(1, vault="beta")]
        client.purge_deleted_key("vaults/beta/keys/came")
        with pytest.raises(errors.BackupRefused):
            client.restore_key(backup)
        for elsewhere in ("", "alpha"):
            there = [*client.list_keys(vault=elsewhere)]
            there += [one.key for one in client.list_deleted_keys(vault=elsewhere)]
            assert not {"by-grpc", "came", "kek"} & {key.name.split("/")[-3] for key in there}
        assert client.restore_key(backup, vault="beta").name == came.name
        for given in assignments:
            administrator.delete_role_assignment(given.name, given.scope)
        for call in (
            lambda: list(client.list_keys(vault="beta")),
            lambda: client.restore_key(backup, vault="beta"),
        ):
            with pytest.raises(errors.PermissionDenied):
                call()


def test_a_vault_is_managed_through_azure_resource_manager(pool: RunningPool) -> None:
    """The requests of az keyvault and of Terraform's azurerm, with the fields that they read."""
    client = RestClient(pool, name="development")
    assert pool.connection.rest
    authority = pool.connection.rest.authority
    tenant = str(uuid.UUID(pool.connection.pool_id))
    group = f"/subscriptions/{tenant}/resourceGroups/group"
    path = f"{group}/providers/Microsoft.KeyVault/vaults/by-arm"

    def call(method: str, target: str, body: Any = None, version: str = "2026-02-01") -> Any:
        query = f"{'&' if '?' in target else '?'}api-version={version}"
        data = None if body is None else json.dumps(body).encode()

        def attempt() -> Reply | None:
            ca_file, authorization = pool.connection.client_ca_file, client.authorization
            reply = send(client.port, ca_file, method, target + query, data, authorization, reuse=True)
            return None if reply.status == 503 else reply  # the partition has no lease at the moment

        reply = until(attempt, 60, f"a response to {method} {target}")
        assert reply.status in {200, 201}, reply.value
        return reply.value

    properties = {
        "tenantId": tenant,
        "sku": {"family": "A", "name": "premium"},
        "accessPolicies": [],
        "enableRbacAuthorization": True,
        "softDeleteRetentionInDays": 7,
        "networkAcls": {"bypass": "AzureServices", "defaultAction": "Allow"},
    }
    created = call("PUT", path, {"location": "westeurope", "tags": {"a": "b"}, "properties": properties})
    assert (created["id"], created["location"], created["tags"]) == (path, "westeurope", {"a": "b"})
    assert created["properties"]["sku"] == properties["sku"]
    assert created["properties"]["provisioningState"] == "Succeeded"
    host = created["properties"]["vaultUri"].removeprefix("https://").rstrip("/")
    assert host == f"by-arm.vault.localhost:{client.port}"
    anonymous = send(client.port, pool.connection.client_ca_file, "GET", "/", headers={"Host": host})
    assert anonymous.status == 401
    assert f'resource="https://vault.localhost:{client.port}"' in anonymous.headers["www-authenticate"]
    assert authority in anonymous.headers["www-authenticate"]
    wanted = quote("resourceType eq 'Microsoft.KeyVault/vaults' and name eq 'by-arm'")
    listed = call("GET", f"/subscriptions/{tenant}/resources?$filter={wanted}", version="2015-11-01")
    assert [one["id"] for one in listed["value"]] == [path]
    secret = VaultClient(client, "by-arm")
    # Terraform reads what it has written.
    assert secret("PUT", "/secrets/terraform", {"value": "1"}).status == 200
    assert secret("GET", "/secrets/terraform").value["value"] == "1"
    role = quote("roleName eq 'Key Vault Secrets User'")
    roles = f"{path}/providers/Microsoft.Authorization"
    (definition,) = call("GET", f"{roles}/roleDefinitions?$filter={role}")["value"]
    reader = RestClient(pool, name="by-arm-reader")
    given = {"roleDefinitionId": definition["id"], "principalId": reader.principal}
    name = str(uuid.uuid4())
    call("PUT", f"{roles}/roleAssignments/{name}", {"properties": given})
    assert VaultClient(reader, "by-arm")("GET", "/secrets/terraform").status == 200
    call("DELETE", f"{roles}/roleAssignments/{name}")
    assert VaultClient(reader, "by-arm")("GET", "/secrets/terraform").status == 403
    properties["enableRbacAuthorization"] = False
    permissions = {"secrets": ["Get"], "keys": [], "certificates": []}
    policy = {"tenantId": tenant, "objectId": reader.principal, "permissions": permissions}
    changed = call(
        "PUT", path, {"location": "westeurope", "properties": {**properties, "accessPolicies": [policy]}}
    )
    assert changed["properties"]["accessPolicies"][0]["permissions"]["secrets"] == ["Get"]
    assert VaultClient(reader, "by-arm")("GET", "/secrets/terraform").status == 200
    assert secret("GET", "/secrets/terraform").status == 403
    call("DELETE", path)
    deleted = f"/subscriptions/{tenant}/providers/Microsoft.KeyVault/locations/westeurope"
    deleted += "/deletedVaults/by-arm"
    assert call("GET", deleted)["properties"]["vaultId"] == path
    call("POST", f"{deleted}/purge", {})
    assert call("GET", f"{group}/providers/Microsoft.KeyVault/vaults")["value"] == []
