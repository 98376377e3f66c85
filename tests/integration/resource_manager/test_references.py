"""A template's ``reference()`` returns what a GET returns over HTTP, for every simulated type."""

from __future__ import annotations

import json

import pytest

from tests.support.vault_site import PLACED, WITH_IDENTITY, Site
from tests.unit.cloud.deployments import DEPLOYMENTS, join_deployments, outputs, request, template, values
from tests.unit.cloud.resource_manager import ADMIN, S

pytestmark = pytest.mark.usefixtures("no_hedging")

AUTHORIZATION = "providers/Microsoft.Authorization"
DEFINITION = f"/{AUTHORIZATION}/policyDefinitions/12d4fa5e-1f9f-4c21-97a9-b99b3c6611b5"
NOT_REFERENCED = {
    "Microsoft.Resources": "subscriptions, lists and operations, except groups and deployments",
    "Microsoft.KeyVault/checkNameAvailability": "an action",
    "Microsoft.KeyVault/vaults/accessPolicies": "an action",
    "Microsoft.KeyVault/locations": "deleted resources and operations",
    "Microsoft.KeyVault/deleted": "lists",
    "Microsoft.KeyVault/operations": "a list",
    "Microsoft.KeyVault/vaults/private": "lists",
    "Microsoft.KeyVault/managedHSMs/": "lists, and keys, which need a running Managed HSM",
    "Microsoft.Authorization/permissions": "a list",
}
"""The prefixes of the types that this test need not create."""


def create_resources(site):
    """Return the ids of one resource of each type."""
    ids = [site.group, site.vault, site.account, site.grant()]
    ids += [f"{site.account}/providers/Microsoft.ManagedIdentity/identities/default"]
    ids += [f"{site.vault}/keys/key", f"{site.vault}/keys/key/versions/{site.url.rpartition('/')[2]}"]
    ids += [f"{S}/{AUTHORIZATION}/roleDefinitions/4633458b-17de-408a-b874-0445c86b69e6", DEFINITION]

    def put(path, body=None, **properties):
        ids.append(path)
        return site.put(path, body, **properties)

    put(site.path("Microsoft.KeyVault/managedHSMs"), PLACED, initialAdminObjectIds=[ADMIN])
    put(f"{site.vault}/secrets/word", value="text")
    identity = put(site.path("Microsoft.ManagedIdentity/userAssignedIdentities"), PLACED)["id"]
    put(f"{identity}/federatedIdentityCredentials/job", issuer="https://ci", subject="s", audiences=["a"])
    put(f"{site.account}/blobServices/default/containers/cargo")
    server = put(site.path("Microsoft.Sql/servers"), WITH_IDENTITY)["id"]
    put(f"{server}/databases/one", PLACED)
    ids += [f"{server}/keys/ServiceManaged", f"{server}/encryptionProtector/current"]
    put(site.path("Microsoft.Compute/diskEncryptionSets"), WITH_IDENTITY, activeKey={"keyUrl": site.url})
    link = {"name": "link", "properties": {"privateLinkServiceId": site.vault, "groupIds": ["vault"]}}
    subnet = {"id": f"{site.path('Microsoft.Network/virtualNetworks')}/subnets/one"}
    put(
        site.path("Microsoft.Network/privateEndpoints"),
        PLACED,
        subnet=subnet,
        privateLinkServiceConnections=[link],
    )
    topic = site.path("Microsoft.EventGrid/systemTopics")
    put(topic, PLACED, source=site.vault, topicType="Microsoft.KeyVault.vaults")
    queue = {"endpointType": "StorageQueue", "properties": {"resourceId": site.account, "queueName": "q"}}
    put(f"{topic}/eventSubscriptions/events", destination=queue)
    put(f"{site.vault}/providers/Microsoft.EventGrid/eventSubscriptions/events", destination=queue)
    put(
        f"{S}/{AUTHORIZATION}/policySetDefinitions/set",
        policyDefinitions=[{"policyDefinitionId": DEFINITION}],
    )
    put(f"{site.group}/{AUTHORIZATION}/policyAssignments/rbac", policyDefinitionId=DEFINITION)
    put(f"{site.group}/{AUTHORIZATION}/locks/keep", level="CanNotDelete")
    return ids


@pytest.mark.slow
def test_a_reference_equals_the_response_to_a_get(make_api_pool, officers, tmp_path):
    pool = make_api_pool(testing=True)
    pool.activate(officers, 2)
    site = Site(pool, tmp_path)
    types = set()
    for number, path in enumerate(create_resources(site)):
        resource = json.loads(json.dumps(site.cloud.call("GET", path).result()))
        types.add(resource["type"].lower())
        reference = f"reference('{path}', '2023-07-01')"
        # Only the evaluator can tell a tuple from an array, because a stored output is JSON again.
        source = template(
            parameters={"expected": {"type": "object"}},
            outputs=outputs("object", read=f"[{reference}]")
            | outputs("bool", equal=f"[equals({reference}, parameters('expected'))]"),
        )
        deployment = f"{site.group}/{DEPLOYMENTS}/read{number}"
        site.cloud.call("PUT", deployment, request(source, {"expected": resource["properties"]})).result()
        join_deployments()
        assert values(site.properties(deployment)) == {"read": resource["properties"], "equal": True}, path
    simulated = [
        name for name in site.cloud.manager.type_names() if not name.startswith(tuple(NOT_REFERENCED))
    ]
    assert [name for name in simulated if name.lower() not in types] == []
