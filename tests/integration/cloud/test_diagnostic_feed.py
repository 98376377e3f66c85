"""What a partition gives the reader of diagnostic logs, and how those records look in Azure's schemas."""

from __future__ import annotations

import json
import re
import uuid

import pytest

from hsm_pool.client import tokens
from hsm_pool.cloud.diagnostics.records import Resource, to_line
from hsm_pool.common import timestamps
from hsm_pool.common.audit.audit_record import AuditRecord
from hsm_pool.common.azure import diagnostic_feed
from hsm_pool.partition.services.pipeline.operations import OPERATIONS
from tests.support.azure_rbac import ASSIGNMENTS, READER, Principal, new_group, vault_in
from tests.support.running_pool import until
from tests.support.vault_client import body_of

pytestmark = pytest.mark.slow

HSM = "/subscriptions/s/resourceGroups/Bank/providers/Microsoft.KeyVault/managedHSMs/Ledger"


@pytest.fixture(scope="module")
def pool(make_api_pool, officers):
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(diagnostic_feed, "READER", "log-reader")  # a name for which a test can get a token
        created = make_api_pool(testing=True)
        created.activate(officers, 2)
    return created


@pytest.fixture(scope="module")
def admin(pool):
    return Principal(pool, "development")


@pytest.fixture
def read(pool):
    reader, since = Principal(pool, "log-reader"), timestamps.now()

    def converted(resource_id, last_operation):
        resource = Resource(resource_id, "tenant")

        def complete():
            page = body_of(reader("GET", f"{diagnostic_feed.PATH}?since={since}&vault={resource.vault}"))
            records = [json.loads(to_line(AuditRecord(record), resource)) for record in page["records"]]
            return records if last_operation in names(records) else None

        return until(complete, 30, last_operation)

    return converted


def names(records):
    return [record["operationName"] for record in records]


def test_only_the_reader_may_read_and_it_may_do_nothing_else(pool, admin):
    reader, path = Principal(pool, "log-reader"), f"{diagnostic_feed.PATH}?since=2020-01-01"
    assert [caller("GET", path).status for caller in (reader, admin, Principal(pool))] == [200, 403, 403]
    assert {reader.rest.call("GET", other).status for other in ("/keys", "/_mhsm/events")} == {403}
    assert {reader("GET", path + bad).status for bad in ("x", "&cursor=a-b", "&vault=a_b")} == {400}
    for request in (tokens.development_token, tokens.principal_credentials):
        with pytest.raises(tokens.NoIssuer, match="rejected"):
            request(pool.connection, diagnostic_feed.READER)


def test_the_filter_admits_exactly_the_data_plane_operations():
    for method, rule in OPERATIONS.items():
        is_logged = method.split(".")[1] in {"keys", "crypto", "secrets", "certificates", "roles", "backup"}
        is_logged |= bool(re.search("(Key|Secret)Resource|DeploymentSecret", method))
        is_logged |= bool(re.search("SecurityDomainService|Ekm|Settings", method + rule.audit_name))
        properties = ({"vault": name, "requestUri": "https://localhost/"} for name in ("", "kv"))
        records = (
            AuditRecord({"operationName": rule.audit_name, "time": "", "properties": fields})
            for fields in properties
        )
        sources = set(map(diagnostic_feed.source_of, records))
        assert (sources != {None}) == (is_logged and "/Stream" not in method), method


@pytest.mark.parametrize(
    ("operation", "identity", "uri", "source"),
    [
        ("ReadBackupPart", "token/someone", "", None),
        ("ReadBackupPart", "spiffe://pool/client/administrator", "", ""),
        ("BeginBackup", "token/someone", "https://localhost/backup", ""),
        ("SecurityDomainBackupStatusGet", "spiffe://pool/client/administrator", "", None),
        ("SecurityDomainBackupStatusGet", "token/someone", "https://localhost/securitydomain", ""),
    ],
)
def test_the_steps_of_a_job_and_the_tools_polling_are_omitted(operation, identity, uri, source):
    document = {"operationName": operation, "time": "", "identity": identity}
    assert diagnostic_feed.source_of(AuditRecord({**document, "properties": {"requestUri": uri}})) == source


def test_each_resource_gets_its_own_records_in_its_own_schema(pool, admin, read):
    vault, other, stranger = admin.new_vault(group := new_group()), admin.new_vault(group), Principal(pool)
    body_of(admin("DELETE", admin.grant(stranger, READER, vault)))
    body_of(admin("GET", group + ASSIGNMENTS))
    body_of(admin.data(other)("GET", "/keys"))
    with pool.client("administrator") as client:
        list(client.list_role_assignments(scope=f"/vaults/{Resource(other, '').vault}"))
    assert stranger.data(vault)("DELETE", "/deletedkeys/old").status == 403
    assert stranger.data(vault)("GET", "/keys").status == 403
    body_of(admin.rest.call("GET", ASSIGNMENTS))
    missing = admin.rest.call("GET", "/keys/missing", **{"User-Agent": 'a "client"'})

    written, purge, denied = read(vault, "KeyList")
    assert purge["properties"]["id"].endswith(".net/deletedkeys/old") and "id" not in denied["properties"]
    assert written["properties"]["id"] == f"https://{Resource(vault, '').vault}.vault.azure.net/secrets/db"
    assert (written["identity"]["claim"]["oid"], written["resourceId"]) == (admin.id, vault.upper())
    assert re.fullmatch(r".*\.\d{7}Z", written["time"]) and written["durationMs"].isdigit()
    assert (denied["resultType"], denied["resultSignature"]) == ("Success", "Forbidden")
    assert [record["properties"]["isRbacAuthorized"] for record in (written, denied)] == [True, False]
    assert denied["properties"]["requestUri"].endswith(f"/keys?api-version={denied['operationVersion']}")

    records = read(HSM, "KeyGet")
    assert names(records) == ["ListRoleAssignments", "KeyGet"]
    last = records[-1]
    assert (last["httpStatusCode"], last["clientInfo"], last["resourceGroup"]) == (404, 'a "client"', "Bank")
    assert last["correlationId"] == str(uuid.UUID(missing.headers["x-ms-request-id"]))
    assert last["requestUri"].endswith("/keys/missing") and admin.id in last["identity"]


def test_a_disabled_secret_is_not_blamed_on_roles(admin, read):
    vault = admin.new_vault(new_group())
    body_of(admin.data(vault)("PUT", "/secrets/off", {"value": "x", "attributes": {"enabled": False}}))
    assert admin.data(vault)("GET", "/secrets/off").status == 403
    properties = read(vault, "SecretGet")[-1]["properties"]
    assert (properties["httpStatusCode"], properties["isRbacAuthorized"]) == (403, True)


@pytest.mark.parametrize(
    ("method", "body", "operation"), [("GET", None, "SecretGet"), ("PUT", {"value": "x"}, "SecretSet")]
)
def test_a_firewall_denial_is_not_blamed_on_roles(admin, read, method, body, operation):
    vault = vault_in(new_group())
    body_of(admin.put_vault(vault, publicNetworkAccess="Disabled"))
    assert admin.data(vault)(method, "/secrets/db", body).status == 403
    properties = read(vault, operation)[-1]["properties"]
    assert (properties["isRbacAuthorized"], properties["isAddressAuthorized"]) == (True, False)


def test_records_from_before_a_reset_are_omitted(pool, admin, read):
    admin.rest.call("GET", "/deletedkeys")
    with pool.client("administrator") as client:
        client.reset()
    admin.rest.call("GET", "/keys")
    assert names(read(HSM, "KeyList")) == ["KeyList"]
