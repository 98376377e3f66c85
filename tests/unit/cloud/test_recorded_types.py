"""What az and Terraform need from the types that are only recorded."""

from __future__ import annotations

import base64
import ipaddress

import pytest
import yaml

from hsm_pool.cloud.messages import Response
from hsm_pool.cloud.resource_manager import recorded_types
from hsm_pool.cloud.resource_manager.providers.recorded import companion_ids
from hsm_pool.cloud.tenant.directory import Directory
from hsm_pool.common.azure import placeholder_text
from hsm_pool.common.azure.resource_ids import ResourceId
from tests.unit.cloud.resource_manager import APPLICATION, GROUP, Cloud, S

P = f"{GROUP}/providers/Microsoft."
SITE, CLUSTER = f"{P}Web/sites/Shop", f"{P}ContainerService/managedClusters/fleet"
PLACED = {"location": "westeurope"}
MANAGED = {**PLACED, "identity": {"type": "SystemAssigned"}}
ADD_ON = "azureKeyvaultSecretsProvider"


@pytest.fixture
def cloud(tmp_path):
    cloud = Cloud(tmp_path)
    cloud.call("PUT", GROUP, PLACED)
    return cloud


def put(cloud, path, body=PLACED, **properties):
    return cloud.call("PUT", path, {**body, "properties": properties}).result()["properties"]


def get(cloud, path):
    return cloud.call("GET", path).result()["properties"]


def settings(cloud, site=SITE):
    return cloud.call("POST", f"{site}/config/appSettings/list").result()["properties"]


def identity_names(cloud):
    return {principal.display_name for principal in Directory(cloud.documents).managed_identities()}


def test_every_row_of_the_table_can_be_evaluated():
    for name, row in recorded_types.table().types.items():
        namespace, *kinds = name.split("/")
        collection = f"{GROUP}/providers/{namespace}/{'/x/'.join(kinds)}"
        target = ResourceId.parse(f"{collection}/x")
        assert "$" not in str(recorded_types.with_computed({"id": str(target)}))
        assert all(recorded_types.action_result(target, action) for action in row.actions)
        for child in row.instances:
            assert recorded_types.default_child(ResourceId.parse(f"{collection}/{child}"), {})


def test_a_computed_property_is_a_stable_placeholder_in_every_response(cloud):
    workspaces = f"{P}OperationalInsights/workspaces"
    ids = [put(cloud, f"{workspaces}/{name}")["customerId"] for name in "ab"]
    assert len(set(filter(placeholder_text.contains_placeholder, ids))) == 2
    assert get(cloud, f"{workspaces}/A")["customerId"] == ids[0]
    assert [item["properties"]["customerId"] for item in cloud.call("GET", workspaces).value["value"]] == ids
    assert put(cloud, f"{workspaces}/a", CustomerID="$own") == {
        "CustomerID": "$own",
        "provisioningState": "Succeeded",
    }


def test_the_default_attestation_provider_is_the_development_authority(cloud):
    subscription = GROUP.lower().partition("/resourcegroups")[0]
    path = f"{subscription}/providers/Microsoft.Attestation/Locations/uksouth/defaultProvider"
    assert get(cloud, path)["attestUri"] == "https://development-attestation.invalid"
    assert cloud.call("PUT", path, {"properties": {"attestUri": "https://other.invalid"}}).status == 405


def test_a_container_app_has_a_host_only_with_ingress_and_lists_its_secrets(cloud):
    app, secrets = f"{P}App/containerApps/api", [{"name": "db", "value": "hunter2"}]
    assert put(cloud, app, configuration={"ingress": {}})["configuration"]["ingress"]["fqdn"].startswith(
        "api."
    )
    assert put(cloud, app, configuration={"secrets": secrets})["configuration"] == {
        "secrets": [{"name": "db"}]
    }
    put(cloud, app, configuration={"secrets": [secrets[0] | {"keyVaultUrl": ""}]})
    assert cloud.call("POST", f"{app}/listSecrets").value == {"value": secrets}


def test_a_default_child_and_its_keys_exist_only_with_the_parent(cloud):
    bus = f"{P}ServiceBus/namespaces/orders"
    rule = f"{bus}/authorizationRules/RootManageSharedAccessKey"
    assert cloud.call("POST", f"{rule}/listKeys").status == 404
    put(cloud, bus)
    assert cloud.names(f"{bus}/authorizationRules") == ["RootManageSharedAccessKey"]
    assert "sb://orders.servicebus" in cloud.call("POST", f"{rule}/listkeys").value["primaryConnectionString"]
    assert cloud.code("POST", f"{bus}/authorizationRules/other/listKeys") == "ResourceNotFound"
    assert cloud.code("POST", f"{rule}/regenerateKeys") == "MethodNotAllowed"
    cloud.call("PATCH", f"{bus}/networkRuleSets/default", {"properties": {"ipRules": []}})
    assert get(cloud, f"{bus}/networkRuleSets/default").keys() >= {"defaultAction", "ipRules"}


def test_a_reader_cannot_list_keys_or_settings(cloud):
    put(cloud, SITE)
    cloud.pool.grant(S, "*/read")
    for method, action in (
        ("POST", "host/default/listKeys"),
        ("POST", "config/appsettings/list"),
        ("GET", "config/appsettings/list"),
    ):
        assert cloud.code(method, f"{SITE}/{action}") == 200
        assert cloud.code(method, f"{SITE}/{action}", caller=APPLICATION) == "AuthorizationFailed"


def test_a_name_is_available_until_it_is_used(cloud):
    check = ("POST", f"{S}/providers/Microsoft.Web/checknameavailability", {"name": "shop", "type": "Site"})
    put(cloud, f"{P}Web/serverfarms/shop")
    assert cloud.call(*check).value["nameAvailable"]
    put(cloud, SITE)
    assert not cloud.call(*check).value["nameAvailable"]


def test_a_child_without_a_name_is_stored(cloud):
    put(cloud, f"{P}Insights/components/app")
    billing = f"{P}Insights/components/app/currentbillingfeatures"
    assert cloud.call("GET", billing).value["DataVolumeCap"]["Cap"] == 100
    cloud.call("PUT", billing, {"DataVolumeCap": {"Cap": 5}})
    assert cloud.call("GET", billing).value["DataVolumeCap"]["Cap"] == 5
    assert cloud.code("DELETE", GROUP) == 200


def test_postgresql_responds_with_the_statuses_that_its_clients_accept(cloud):
    server = f"{P}DBforPostgreSQL/flexibleServers/db"
    assert f"{server}?" in cloud.call("PUT", server, PLACED).headers["Location"]
    assert [cloud.code(method, f"{server}/databases/a", {}) for method in ("PUT", "DELETE")] == [202, 204]


def test_providers_are_listed_in_azures_spelling(cloud):
    put(cloud, SITE)
    listed = {provider["namespace"] for provider in cloud.call("GET", f"{S}/providers").value["value"]}
    assert listed >= {"Microsoft.Web", "Microsoft.TimeSeriesInsights", "microsoft.insights"}


def test_a_patch_stores_no_null_in_a_new_object(cloud):
    put(cloud, SITE, text="x")
    cloud.call("PATCH", SITE, {"properties": {"new": {"a": {"b": None}}, "text": {"c": None}}})
    stored = cloud.documents.get(ResourceId.parse(SITE).key)["properties"]
    assert (stored["new"], stored["text"]) == ({"a": {}}, {})


@pytest.mark.parametrize("site", [SITE, f"{SITE}/slots/next"])
def test_the_last_write_of_app_settings_wins(cloud, site):
    put(cloud, SITE)
    config = {"alwaysOn": True, "appSettings": [{"name": "DB_PASSWORD", "value": 1}]}
    assert put(cloud, site, siteConfig=config)["siteConfig"] == {"alwaysOn": True}
    assert settings(cloud, site) == {"DB_PASSWORD": "1"}
    put(cloud, f"{site}/config/appsettings", B="2")
    assert put(cloud, site)["siteConfig"] == {"alwaysOn": True}
    assert settings(cloud, site) == {"B": "2"}
    assert put(cloud, f"{site}/config/web", appSettings=[]) == {"alwaysOn": True}
    assert settings(cloud, site) == {}


def test_a_site_of_release_1_0_keeps_its_settings(cloud):
    target, config = ResourceId.parse(SITE), {"appSettings": [{"name": "A", "value": "1"}]}
    site = {"id": SITE, "name": "Shop", "type": target.type, "properties": {"siteConfig": config}}
    cloud.documents.put(target.key, target.type, site)
    assert settings(cloud) == {"A": "1"}
    cloud.call("PATCH", SITE, {"tags": {}}).result()
    assert settings(cloud) == {"A": "1"}


@pytest.mark.parametrize("deleted", [CLUSTER, GROUP])
def test_the_identities_of_a_cluster_are_principals_until_it_is_deleted(cloud, deleted):
    cluster = put(cloud, CLUSTER, MANAGED, addonProfiles={ADD_ON: {"enabled": True}})
    for profile in (
        cluster["identityProfile"]["kubeletidentity"],
        cluster["addonProfiles"][ADD_ON]["identity"],
    ):
        principal = Directory(cloud.documents).by_client_id(profile["clientId"])
        assert (principal.object_id, principal.resource_id) == (profile["objectId"], profile["resourceId"])
        assert "/MC_Bank_fleet_westeurope/" in principal.resource_id
    assert put(cloud, CLUSTER, MANAGED, addonProfiles={ADD_ON: {"enabled": True}}) == cluster
    assert put(cloud, CLUSTER, MANAGED, **cluster) == cluster
    assert len(companion_ids(cloud.documents, ResourceId.parse(CLUSTER))) == 2
    cloud.call("PATCH", CLUSTER, {"properties": {"addonProfiles": {ADD_ON: {"enabled": False}}}})
    assert identity_names(cloud) == {"fleet", "fleet-agentpool"}
    cloud.call("DELETE", deleted)
    assert not identity_names(cloud)


def test_a_cluster_does_not_take_over_other_identities(cloud):
    own = f"{P}ManagedIdentity/userAssignedIdentities/fleet-agentpool"
    principal_id = put(cloud, own)["principalId"]
    assert (
        cloud.code("PUT", CLUSTER, {**MANAGED, "properties": {"nodeResourceGroup": "Bank"}})
        == "InvalidParameter"
    )
    body = {**MANAGED, "properties": {"identityProfile": {"kubeletidentity": {"resourceId": own}}}}
    cloud.pool.grant(GROUP, "Microsoft.ContainerService/*")
    assert cloud.code("PUT", CLUSTER, body, caller=APPLICATION) == "LinkedAuthorizationFailed"
    cloud.call("PUT", CLUSTER, body)
    assert get(cloud, CLUSTER)["identityProfile"]["kubeletidentity"]["objectId"] == principal_id
    cloud.call("DELETE", CLUSTER)
    assert identity_names(cloud) == {"fleet-agentpool"}


def test_a_kubeconfig_names_no_real_server(cloud):
    put(cloud, CLUSTER)
    (config,) = cloud.call("POST", f"{CLUSTER}/listClusterUserCredential").value["kubeconfigs"]
    assert yaml.safe_load(base64.b64decode(config["value"]))["clusters"][0]["cluster"]["server"].endswith(
        ".invalid"
    )


def test_a_perimeter_is_recorded_unless_it_is_enforced(cloud):
    perimeter = f"{P}Network/networkSecurityPerimeters/edge"
    association = f"{perimeter}/resourceAssociations/vault"
    put(cloud, perimeter)
    put(cloud, association, accessMode="Learning")
    for method in ("PUT", "PATCH"):
        assert cloud.call(method, association, {"Properties": {"AccessMode": "Enforced"}}).status == 400
    assert get(cloud, association)["accessMode"] == "Learning"


@pytest.mark.parametrize("scope", [S, ""])
def test_a_role_of_a_recorded_service_is_found_by_name_and_grants_nothing(cloud, scope):
    cloud.pool.forward = lambda request: (
        Response(200, {"value": []}) if "$filter" in request.query else Response(404)
    )
    named = f"{scope}/providers/Microsoft.Authorization/roleDefinitions?$filter=roleName eq "
    (role,) = cloud.call("GET", f"{named}'AcrPull'").value["value"]
    assert cloud.call("GET", role["id"]).value == role
    assert not any(role["properties"]["permissions"][0].values())
    assert cloud.names(f"{named}'Key Vault Secret User'") == []
    cloud.pool.forward = lambda _: Response(200, {"properties": {"roleName": role["name"]}})
    assert cloud.call("GET", role["id"]).value == role


def test_a_network_integration_has_the_id_that_azurerm_parses(cloud):
    put(cloud, SITE)
    assert (
        cloud.call("PUT", f"{SITE}/networkConfig/virtualNetwork", {}).value["id"]
        == f"{SITE}/config/virtualNetwork"
    )


def test_a_deleted_api_management_service_can_be_purged(cloud):
    deleted = f"{S}/providers/Microsoft.ApiManagement/locations/westeurope/deletedServices/api"
    put(cloud, f"{P}ApiManagement/service/api")
    cloud.call("DELETE", f"{P}ApiManagement/service/api")
    assert [cloud.call(method, deleted).status for method in ("GET", "DELETE", "GET")] == [200, 200, 404]


def test_an_empty_block_that_azurerm_sends_is_not_returned(cloud):
    store = f"{P}AppConfiguration/configurationStores/flags"
    assert "encryption" not in put(cloud, store, encryption={"keyVaultProperties": {}})
    assert "encryption" in put(cloud, store, encryption={"keyVaultProperties": {"keyIdentifier": "key"}})
    server = cloud.call("PUT", f"{P}DBforMySQL/flexibleServers/db", {**PLACED, "identity": {"type": "None"}})
    assert "identity" not in server.result()


@pytest.mark.parametrize("kind", ["virtualMachines", "virtualMachineScaleSets"])
def test_empty_capabilities_are_not_returned(cloud, kind):
    path = f"{P}Compute/{kind}/deck"
    assert "additionalCapabilities" not in put(cloud, path, additionalCapabilities={})
    assert "additionalCapabilities" in put(cloud, path, additionalCapabilities={"ultraSSDEnabled": True})


@pytest.mark.parametrize(
    ("kind", "start"),
    [("MongoDB", "mongodb://log:"), ("GlobalDocumentDB", "AccountEndpoint="), (None, "AccountEndpoint=")],
)
def test_the_first_connection_strings_depend_on_the_kind(cloud, kind, start):
    path = f"{P}DocumentDB/databaseAccounts/log"
    put(cloud, path, PLACED | {"kind": kind})
    items = cloud.call("POST", f"{path}/listConnectionStrings").result()["connectionStrings"]
    assert [item["connectionString"][: len(start)] for item in items[:4]] == [start] * 4


@pytest.mark.parametrize(("name", "revision"), [("orders", "1"), ("orders;rev=3", "3")])
def test_an_api_has_the_revision_in_its_name(cloud, name, revision):
    put(cloud, f"{P}ApiManagement/service/front")
    assert put(cloud, f"{P}ApiManagement/service/front/apis/{name}")["apiRevision"] == revision


@pytest.mark.parametrize("engine", ["MariaDB", "MySQL", "PostgreSQL"])
def test_a_single_server_has_the_state_that_terraform_waits_for(cloud, engine):
    assert put(cloud, f"{P}DBfor{engine}/servers/orders")["userVisibleState"] == "Ready"


def test_a_managed_redis_has_the_state_that_terraform_waits_for(cloud):
    for name in ("orders", "orders/databases/default"):
        assert put(cloud, f"{P}Cache/redisEnterprise/{name}")["resourceState"] == "Running"


def test_an_address_is_a_reserved_placeholder(cloud):
    public = put(cloud, f"{P}Network/publicIPAddresses/front")["ipAddress"]
    for address in (public, put(cloud, SITE)["outboundIpAddresses"]):
        assert ipaddress.ip_address(address).is_reserved
        assert placeholder_text.contains_placeholder(f"{address}/32")
    assert not placeholder_text.contains_placeholder("10.240.254.1, 240.0.0.0/4")


def test_a_private_endpoint_has_a_network_interface_until_it_is_deleted(cloud):
    endpoint, link = f"{P}Network/privateEndpoints/Shop", {"properties": {"privateLinkServiceId": SITE}}
    subnet = {"id": f"{P}Network/virtualNetworks/main/subnets/apps"}
    created = put(cloud, endpoint, subnet=subnet, privateLinkServiceConnections=[link])
    interface = created["networkInterfaces"][0]["id"]
    (configuration,) = get(cloud, interface)["ipConfigurations"]
    assert ipaddress.ip_address(configuration["properties"]["privateIPAddress"]).is_reserved
    assert cloud.call("GET", f"{P}Network/networkInterfaces/Shop").status == 404
    cloud.call("DELETE", endpoint)
    assert cloud.call("GET", interface).status == 404
