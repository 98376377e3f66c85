"""Every PUT and template that succeeds also succeeds when it is repeated, with all of Azure's rules enforced.

As in Azure, a template's own ReadOnly lock or policy can still deny the second write of another resource.
"""

from __future__ import annotations

import copy
import itertools
import json
import random
import uuid
from collections.abc import Iterator
from dataclasses import dataclass, field
from typing import Any

import pytest

from hsm_pool.cloud.resource_manager import recorded_types
from hsm_pool.common.azure import compat_rules
from hsm_pool.common.azure.resource_ids import ResourceId
from hsm_pool.partition.api.rest import resource_documents
from tests.support.vault_client import whole_vault
from tests.support.vault_site import ENCRYPTION_USER, PLACED, WITH_IDENTITY, Site
from tests.unit.cloud.deployments import DEPLOYMENTS, join_deployments, request, resource, template
from tests.unit.cloud.resource_manager import ADMIN, S

pytestmark = [pytest.mark.slow, pytest.mark.usefixtures("no_hedging")]

AUTHORIZATION = "Microsoft.Authorization"
DEFINITION = f"/providers/{AUTHORIZATION}/policyDefinitions/12d4fa5e-1f9f-4c21-97a9-b99b3c6611b5"
CENTRAL = "/subscriptions/other/resourceGroups/central/providers"
"""Another team's resource group, which the pool does not have."""
CENTRAL_IDENTITY = f"{CENTRAL}/Microsoft.ManagedIdentity/userAssignedIdentities/shared"
FLAG = [None, True, False]
TENANT = whole_vault()["properties"]["tenantId"]
POLICY = {"tenantId": TENANT, "objectId": ADMIN, "permissions": {"keys": ["Get", "get"], "secrets": ["all"]}}
ADDRESSES = {"defaultAction": "deny", "bypass": "None", "ipRules": [{"value": "203.0.113.7"}]}
VALIDITY = [None, {"enabled": False}, {"exp": 1}, {"nbf": 4_000_000_000, "exp": 4_100_000_000}]
AUDIT = {"category": "AuditEvent", "enabled": True}
QUEUE = {"endpointType": "StorageQueue", "properties": {"resourceId": "{account}", "queueName": "q"}}
LOCATED = {"location": ["westeurope", "West Europe"], "tags": [None, {}, {"Team": "shop"}]}
IDENTITIES = [
    None,
    {"type": "None"},
    {"type": "SystemAssigned"},
    {"type": "systemassigned,userassigned", "userAssignedIdentities": {"{identity}": {}}},
    {"type": "UserAssigned", "userAssignedIdentities": {CENTRAL_IDENTITY: {}}},
]
KEY_USER = {"type": "UserAssigned", "userAssignedIdentities": {"{identity}": {}}}
NOT_WRITTEN = {
    "microsoft.authorization/policydefinitions": "only the built-in ones exist",
    "microsoft.keyvault/managedhsms/keys": "shares the code of a vault's keys",
    "microsoft.keyvault/managedhsms/privateendpointconnections": "shares the code of a vault's connections",
    "microsoft.keyvault/vaults/keys/versions": "read-only",
    "microsoft.keyvault/managedhsms/keys/versions": "read-only",
    "microsoft.keyvault/deletedvaults": "read-only",
    "microsoft.keyvault/locations/deletedvaults": "read-only",
    "microsoft.keyvault/locations/deletedvaults/purge": "an action",
    "microsoft.keyvault/checknameavailability": "an action",
}


@dataclass(frozen=True)
class Row:
    """Valid requests for one type. ``{name}`` is a new name, and ``Shop.names`` has the other variables.

    Attributes:
        path: The resource's id.
        fields: The values of each top-level field, all of which can be combined. None omits the field.
        properties: The same for the fields of ``properties``.
        before: The requests that prepare the resource, as a method, a path and a body.
    """

    path: str
    fields: dict[str, list[Any]] = field(default_factory=dict)
    properties: dict[str, list[Any]] = field(default_factory=dict)
    before: tuple[tuple[str, str, Any], ...] = ()

    def bodies(self, chance: random.Random) -> Iterator[dict[str, Any]]:
        """Yield the fewest bodies that contain every value, in random combinations."""
        count = max(map(len, [[None], *self.fields.values(), *self.properties.values()]))

        def rows(table: dict[str, list[Any]]) -> list[dict[str, Any]]:
            columns = {name: chance.sample(values, len(values)) * count for name, values in table.items()}
            return [
                {name: values[index] for name, values in columns.items() if values[index] is not None}
                for index in range(count)
            ]

        for fields, properties in zip(rows(self.fields), rows(self.properties), strict=True):
            yield fields | {"properties": properties}


def new(kind: str, scope: str = "{group}") -> str:
    return f"{scope}/providers/{kind}/{{name}}"


def link(target: str, group: str) -> list[dict[str, Any]]:
    return [{"name": "{name}", "properties": {"privateLinkServiceId": target, "groupIds": [group]}}]


def one_each(fields: dict[str, Any]) -> dict[str, list[Any]]:
    return {name: [value] for name, value in fields.items()}


VAULT, HSM = new("Microsoft.KeyVault/vaults"), new("Microsoft.KeyVault/managedHSMs")
ENDPOINT, SERVER = new("Microsoft.Network/privateEndpoints"), new("Microsoft.Sql/servers")
TOPIC, APP = new("Microsoft.EventGrid/systemTopics"), new("Microsoft.Web/sites")
NETWORK = new("Microsoft.Network/virtualNetworks")
SUBNET = {"subnet": {"id": f"{NETWORK}/subnets/one"}}
VAULT_SOURCE = {"source": VAULT, "topicType": "Microsoft.KeyVault.vaults"}
NEW_VAULT = ("PUT", VAULT, whole_vault())
NEW_HSM = ("PUT", HSM, PLACED | {"properties": {"initialAdminObjectIds": [ADMIN]}})
NEW_SERVER = (
    "PUT",
    SERVER,
    PLACED | {"identity": KEY_USER, "properties": {"primaryUserAssignedIdentityId": "{identity}"}},
)
SERVER_KEY = {"serverKeyType": "AzureKeyVault", "uri": "{key}"}
LINKS = [
    link("{vault}", "vault"),
    link("{account}", "blob"),
    link(f"{CENTRAL}/Microsoft.KeyVault/vaults/central", "vault"),
    link(f"{CENTRAL}/Microsoft.KeyVault/managedHSMs/central", "managedhsm"),
]
ROWS = {
    "group": Row(f"{S}/resourceGroups/{{name}}", LOCATED),
    "vault": Row(
        VAULT,
        LOCATED,
        {
            "tenantId": [TENANT],
            "sku": [{"family": "A", "name": "standard"}, {"family": "a", "name": "Premium"}],
            "accessPolicies": [[], [POLICY], [POLICY, POLICY]],
            "createMode": [None, "default"],
            "enableSoftDelete": FLAG,
            "enablePurgeProtection": [None, True],
            "softDeleteRetentionInDays": [None, 7, 90],
            "enableRbacAuthorization": FLAG,
            "enabledForDeployment": FLAG,
            "enabledForDiskEncryption": FLAG,
            "enabledForTemplateDeployment": FLAG,
            "publicNetworkAccess": [None, "Enabled", "disabled"],
            "networkAcls": [None, {}, ADDRESSES, {"defaultAction": "Allow"}],
        },
    ),
    "protected vault": Row(
        VAULT,
        LOCATED,
        one_each(whole_vault(tenantId="{tenant}")["properties"])
        | {"enableCrossTenantAccessProtection": FLAG},
    ),
    "recovered vault": Row(
        VAULT,
        LOCATED,
        one_each(whole_vault(createMode="recover")["properties"]) | {"enableSoftDelete": [None, True]},
        (NEW_VAULT, ("DELETE", VAULT, None)),
    ),
    **{
        f"{operation} access policies": Row(
            f"{VAULT}/accessPolicies/{operation}", {}, {"accessPolicies": [[POLICY]]}, (NEW_VAULT,)
        )
        for operation in ("add", "replace", "remove")
    },
    "secret": Row(
        "{vault}/secrets/{name}",
        {"tags": LOCATED["tags"]},
        {"value": ["", "text"], "contentType": [None, "text/plain"], "attributes": VALIDITY},
    ),
    "key": Row(
        "{vault}/keys/{name}",
        {"tags": LOCATED["tags"]},
        {
            "kty": ["EC", "EC-HSM"],
            "curveName": [None, "P-384"],
            "keySize": [None, -1],
            "keyOps": [None, [], ["verify", "sign"]],
            "attributes": VALIDITY,
            "rotationPolicy": [None, {}, {"attributes": {"expiryTime": "P1Y"}}],
        },
    ),
    "Managed HSM": Row(
        HSM,
        LOCATED | {"sku": [None, {"family": "B", "name": "Standard_B1"}], "identity": IDENTITIES},
        {
            "initialAdminObjectIds": [[ADMIN], [ADMIN.upper(), ADMIN]],
            "tenantId": [None, TENANT],
            "enableSoftDelete": [None, True],
            "enablePurgeProtection": FLAG,
            "softDeleteRetentionInDays": [None, 7, "30"],
            "publicNetworkAccess": [None, "", "Disabled"],
            "networkAcls": [None, ADDRESSES],
            "regions": [None, [], [{"name": "North Europe"}]],
        },
    ),
    "recovered Managed HSM": Row(
        HSM,
        LOCATED,
        {
            "createMode": ["recover"],
            "initialAdminObjectIds": [None, [ADMIN], [TENANT]],
            "softDeleteRetentionInDays": [None, 90, 7],
            "enablePurgeProtection": [None, False],
        },
        (NEW_HSM, ("DELETE", HSM, None)),
    ),
    "identity": Row(new("Microsoft.ManagedIdentity/userAssignedIdentities"), LOCATED),
    "federated credential": Row(
        "{identity}/federatedIdentityCredentials/{name}",
        {},
        {"issuer": ["https://ci.example"], "subject": ["{name}"], "audiences": [["api"]]},
    ),
    **{
        f"role assignment at the {scope}": Row(
            f"{{{scope}}}/providers/{AUTHORIZATION}/roleAssignments/{{guid}}",
            {},
            {
                "roleDefinitionId": [f"{S}/providers/{AUTHORIZATION}/roleDefinitions/{ENCRYPTION_USER}"],
                "principalId": ["{guid}"],
                "principalType": [None, "Group", "user"],
                "description": [None, "Reads."],
            },
        )
        for scope in ("group", "vault", "account")
    },
    "role definition": Row(
        f"{S}/providers/{AUTHORIZATION}/roleDefinitions/{{guid}}",
        {},
        {
            "roleName": ["{name}"],
            "assignableScopes": [[S], [S, "{group}"]],
            "permissions": [[], [{"actions": ["*/read "]}]],
        },
    ),
    "lock": Row(
        new(f"{AUTHORIZATION}/locks", VAULT), {}, {"level": ["CanNotDelete", "readonly"]}, (NEW_VAULT,)
    ),
    "initiative": Row(
        new(f"{AUTHORIZATION}/policySetDefinitions", S),
        {},
        {"policyDefinitions": [[{"policyDefinitionId": DEFINITION}]], "displayName": [None, "Vaults"]},
    ),
    "policy assignment": Row(
        new(f"{AUTHORIZATION}/policyAssignments", "{account}"),
        {"location": ["westeurope"], "identity": [None, {"type": "SystemAssigned"}]},
        {"policyDefinitionId": [DEFINITION], "enforcementMode": [None, "DoNotEnforce"]},
    ),
    **{
        kind: Row(ENDPOINT, LOCATED, one_each(SUBNET) | {kind: LINKS})
        for kind in ("privateLinkServiceConnections", "manualPrivateLinkServiceConnections")
    },
    "decision on a connection": Row(
        f"{VAULT}/privateEndpointConnections/{{name}}",
        {},
        {"privateLinkServiceConnectionState": [{"status": "Approved"}, {"status": "Rejected"}]},
        (
            NEW_VAULT,
            (
                "PUT",
                ENDPOINT,
                PLACED
                | {"properties": SUBNET | {"manualPrivateLinkServiceConnections": link(VAULT, "vault")}},
            ),
        ),
    ),
    "system topic": Row(TOPIC, LOCATED, one_each(VAULT_SOURCE), (NEW_VAULT,)),
    "subscription to a topic": Row(
        f"{TOPIC}/eventSubscriptions/{{name}}",
        {},
        {"destination": [QUEUE]},
        (NEW_VAULT, ("PUT", TOPIC, PLACED | {"properties": VAULT_SOURCE})),
    ),
    "subscription to a vault": Row(
        new("Microsoft.EventGrid/eventSubscriptions", "{vault}"), {}, {"destination": [QUEUE]}
    ),
    "diagnostic setting": Row(
        new("Microsoft.Insights/diagnosticSettings", VAULT),
        {},
        {
            "storageAccountId": [None, "{account}", f"{CENTRAL}/Microsoft.Storage/storageAccounts/logs"],
            "workspaceId": [f"{CENTRAL}/Microsoft.OperationalInsights/workspaces/logs"],
            "logs": [
                [AUDIT],
                [AUDIT | {"retentionPolicy": {"enabled": True, "days": 0}}],
                [{"categoryGroup": "allLogs", "enabled": True}],
            ],
            "metrics": [None, [{"category": "AllMetrics", "enabled": True}]],
        },
        (NEW_VAULT,),
    ),
    "storage account": Row(
        new("Microsoft.Storage/storageAccounts"),
        LOCATED | {"sku": [{"name": "Standard_LRS"}, {"name": "Premium_LRS"}], "identity": IDENTITIES},
        {"encryption": [None, {"requireInfrastructureEncryption": True}], "networkAcls": [None, ADDRESSES]},
    ),
    "storage account with a key": Row(
        new("Microsoft.Storage/storageAccounts"),
        LOCATED | {"sku": [{"name": "Standard_LRS"}], "identity": [KEY_USER]},
        {
            "encryption": [
                {
                    "keySource": "Microsoft.Keyvault",
                    "identity": {"userAssignedIdentity": "{identity}"},
                    "keyvaultproperties": {"keyvaulturi": "{url}", "keyname": "key", "keyversion": version},
                }
                for version in ("", "{version}")
            ]
        },
    ),
    "container": Row(
        "{account}/blobServices/default/containers/{name}", {}, {"publicAccess": [None, "None"]}
    ),
    "SQL server": Row(
        SERVER,
        LOCATED | {"identity": [KEY_USER]},
        {"primaryUserAssignedIdentityId": ["{identity}"], "keyId": [None, "{key}", "{url}/keys/key"]},
    ),
    "database": Row(f"{SERVER}/databases/one", LOCATED, {}, (NEW_SERVER,)),
    "server key": Row(f"{SERVER}/keys/{{key_name}}", {}, one_each(SERVER_KEY), (NEW_SERVER,)),
    "protector": Row(
        f"{SERVER}/encryptionProtector/current",
        {},
        {"serverKeyType": ["AzureKeyVault"], "serverKeyName": ["{key_name}"], "autoRotationEnabled": FLAG},
        (NEW_SERVER, ("PUT", f"{SERVER}/keys/{{key_name}}", {"properties": SERVER_KEY})),
    ),
    "disk encryption set": Row(
        new("Microsoft.Compute/diskEncryptionSets"),
        LOCATED | {"identity": [KEY_USER, WITH_IDENTITY["identity"]]},
        {"activeKey": [{"keyUrl": "{key}"}], "rotationToLatestKeyVersionEnabled": FLAG},
    ),
    "web app": Row(
        APP,
        LOCATED | {"identity": IDENTITIES, "kind": [None, "app,linux"]},
        {"siteConfig": [None, {"appSettings": [{"name": "A__B", "value": "c"}]}]},
    ),
    "app settings": Row(f"{APP}/config/appsettings", {}, {"A": ["b"]}, (("PUT", APP, PLACED),)),
    "container app": Row(
        new("Microsoft.App/containerApps"),
        LOCATED | {"identity": IDENTITIES[-1:]},
        {
            "configuration": [
                {"secrets": [{"name": "db", "value": "text"}]},
                {
                    "secrets": [
                        {"name": "db", "keyVaultUrl": "{url}/secrets/db", "identity": CENTRAL_IDENTITY}
                    ]
                },
            ]
        },
    ),
    "cluster": Row(
        new("Microsoft.ContainerService/managedClusters"),
        LOCATED | {"identity": IDENTITIES},
        {
            "nodeResourceGroup": [None, "{name}-nodes"],
            "addonProfiles": [None, {"azureKeyvaultSecretsProvider": {"enabled": True}}],
            "identityProfile": [
                None,
                *({"kubeletidentity": {"resourceId": text}} for text in ("{identity}", CENTRAL_IDENTITY)),
            ],
        },
    ),
    "network": Row(NETWORK, LOCATED, {"subnets": [None, [{"name": "one"}]]}),
    "subnet": Row(f"{NETWORK}/subnets/one", {}, {}, (("PUT", NETWORK, PLACED),)),
}


def recorded_rows() -> Iterator[tuple[str, Row]]:
    """Yield a row for each other top-level type that has special handling in the table of recorded types."""
    covered = {type_of(row) for row in ROWS.values()}
    for kind in recorded_types.table().types:
        if kind.count("/") == 1 and kind not in covered:
            yield kind, Row(new(kind), LOCATED | {"identity": IDENTITIES[2:4]})


def type_of(row: Row) -> str:
    group = f"{S}/resourceGroups/g"
    scopes = {
        "vault": "Microsoft.KeyVault/vaults",
        "account": "Microsoft.Storage/storageAccounts",
        "identity": "Microsoft.ManagedIdentity/userAssignedIdentities",
    }
    names = {name: f"{group}/providers/{kind}/x" for name, kind in scopes.items()}
    return ResourceId.parse(
        row.path.format(group=group, name="x", guid="x", key_name="x", **names)
    ).type.lower()


class Shop(Site):
    """Adds a user-assigned identity that may use the key, and enforces the rules of Azure."""

    def __init__(self, pool, directory):
        super().__init__(pool, directory)
        identity = self.path("Microsoft.ManagedIdentity/userAssignedIdentities")
        self.grant(self.put(identity, PLACED)["properties"]["principalId"])
        version = self.url.rpartition("/")[2]
        self.names = {
            "group": self.group,
            "vault": self.vault,
            "account": self.account,
            "identity": identity,
            "url": f"https://{self.host}",
            "key": self.url,
            "version": version,
            "key_name": f"{self.name}_key_{version}",
            "tenant": str(uuid.UUID(pool.connection.pool_id)),
        }
        self.numbers = itertools.count()
        # These two only make a client wait.
        rules = set(compat_rules.RULES) - {"throttling", "hsm-polling"}
        self.cloud.enforce(*rules)
        for server in pool.servers:
            server.services.compatibility.strict_rules = rules

    def write_twice(self, row: Row, body: dict[str, Any], write) -> None:
        names = self.names | {"name": f"{self.name}x{next(self.numbers)}", "guid": str(uuid.uuid4())}
        text = json.dumps([row.before, row.path, body])
        for name, value in names.items():
            text = text.replace(f"{{{name}}}", value)
        before, path, body = json.loads(text)
        for step in before:
            self.cloud.call(*step).result()
            self.cloud.reconcile()
        for attempt in ("first", "second"):
            error = write(self, path, copy.deepcopy(body))
            assert not error, f"the {attempt} {write.__name__} of {path} with {body}: {error}"
        if type_of(row) == "microsoft.keyvault/managedhsms":  # stay within the quota
            with self.cloud.store.transaction() as resources:
                resources.hsms.clear()


def put(shop: Shop, path: str, body: dict[str, Any]) -> Any:
    response = shop.cloud.call("PUT", path, body)
    return None if response.is_success else response.value


def deployment(shop: Shop, path: str, body: dict[str, Any]) -> Any:
    target = ResourceId.parse(path)
    place, fields = shop.group if target.group and target.root else S, {}
    scope, _, rest = path.rpartition("/providers/")
    if "/providers/" in scope:
        fields["scope"] = scope
    kind, name = target.type, "/".join(rest.split("/")[2::2])
    if not scope:
        kind, name = "Microsoft.Resources/resourceGroups", target.name
    path = f"{place}/{DEPLOYMENTS}/main"
    response = shop.cloud.call("PUT", path, request(template(resource(kind, name) | fields | body)))
    if not response.is_success:
        return response.value
    join_deployments()
    result = shop.properties(path)
    return None if result["provisioningState"] == "Succeeded" else result["error"]


@pytest.fixture(scope="module")
def shop(make_api_pool, officers, tmp_path_factory):
    pool = make_api_pool(testing=True)
    pool.activate(officers, 2)
    created = Shop(pool, tmp_path_factory.mktemp("cloud"))
    # A deployment waits until the supervisor, which this cloud lacks, has started a Managed HSM.
    read = created.cloud.manager.dispatch

    def dispatch(call):
        created.cloud.reconcile()
        return read(call)

    created.cloud.manager.dispatch = dispatch
    yield created
    created.cloud.logs.close()


@pytest.mark.parametrize("rounds", [1, pytest.param(6, marks=pytest.mark.full)])
@pytest.mark.parametrize("name", [*ROWS, "recorded types"])
def test_a_write_that_succeeds_can_be_repeated(shop, seed, name, rounds):
    chance = random.Random(f"{seed} {name}")
    rows = [ROWS[name]] if name in ROWS else [row for _, row in recorded_rows()]
    for row in rows:
        writes = itertools.cycle(chance.sample([put, deployment], 2))
        for _ in range(rounds):
            for body in row.bodies(chance):
                shop.write_twice(row, body, next(writes))
            next(writes)


def test_every_type_that_can_be_written_has_a_row(shop):
    kinds = shop.cloud.manager._types
    writable = {name for name, kind in kinds.items() if kind.put or kind.forward}
    covered = {type_of(row) for row in ROWS.values()}
    assert {name for name in writable - covered if not name.endswith("/deployments")} <= NOT_WRITTEN.keys()


@pytest.mark.parametrize("is_from_release_2_0", [False, True])
@pytest.mark.parametrize("created", FLAG)
def test_only_a_change_of_soft_delete_from_true_to_false_is_rejected(
    shop, monkeypatch, created, is_from_release_2_0
):
    path = f"{shop.vault}x{next(shop.numbers)}"

    def write(method, value):
        response = shop.cloud.call(method, path, whole_vault(enableSoftDelete=value))
        return response.error_code or response.value["properties"]["enableSoftDelete"]

    with monkeypatch.context() as patch:
        if is_from_release_2_0:  # it did not store the setting
            patch.setattr(resource_documents, "_soft_delete_after", lambda *_: None)
        assert write("PUT", created) is (is_from_release_2_0 or created is not False)
    if created is False or is_from_release_2_0:
        steps = [("PUT", False), ("PATCH", False), ("PATCH", None), ("PUT", None), ("PUT", False)]
        assert [write(*step) for step in steps] == [False] * len(steps)
        assert write("PATCH", True) is True
    assert [write("PUT", None), write("PUT", False), write("PATCH", False)] == [True, *["BadRequest"] * 2]


@pytest.mark.parametrize(("kind", "body"), [(VAULT, NEW_VAULT[2]), (HSM, NEW_HSM[2])], ids=["vault", "HSM"])
def test_the_recovery_of_an_existing_resource_removes_no_restriction(shop, kind, body):
    path = kind.format(group=shop.group, name=f"{shop.name}x{next(shop.numbers)}")
    before = shop.put(path, body, **body["properties"], networkAcls=ADDRESSES)["properties"]["networkAcls"]
    shop.put(path, body, **body["properties"], createMode="recover", networkAcls={"defaultAction": "Allow"})
    assert shop.properties(path)["networkAcls"] == before


def test_an_assumed_identity_cannot_use_a_key(shop):
    body = PLACED | {"identity": IDENTITIES[-1], "properties": {"activeKey": {"keyUrl": shop.url}}}
    path = shop.path("Microsoft.Compute/diskEncryptionSets")
    assert shop.cloud.code("PUT", path, body) == "KeyVaultAccessForbidden"
