"""After a reset, a Managed HSM admits the private network only through the baseline's endpoints."""

from __future__ import annotations

import pytest

from hsm_pool.cloud.messages import Response
from hsm_pool.cloud.process.server import SIGNING_KEY, load_or_create_key
from hsm_pool.cloud.sign_in.private_sign_in import PrivateSignIn
from tests.support.gateway_client import MANAGEMENT, GatewayClient
from tests.support.running_pool import until

pytestmark = [pytest.mark.pool, pytest.mark.slow, pytest.mark.shared_pool("testing")]


def test_connections_follow_their_endpoints(testing_pool, tmp_path):
    client = GatewayClient(testing_pool.directory)
    name = testing_pool.connection.gateway.hsm_name
    providers = f"{client.subscription.removeprefix(MANAGEMENT)}/resourceGroups/mhsm/providers"
    hsm = f"{providers}/Microsoft.KeyVault/managedHSMs/{name}"
    endpoint = f"{providers}/Microsoft.Network/privateEndpoints/one"
    link = {"name": "one", "properties": {"privateLinkServiceId": hsm, "groupIds": ["managedhsm"]}}
    subnet = {"id": f"{providers}/Microsoft.Network/virtualNetworks/net/subnets/one"}
    body = {"location": "local", "properties": {"subnet": subnet, "privateLinkServiceConnections": [link]}}
    sign_in = PrivateSignIn(
        tmp_path, load_or_create_key(testing_pool.directory / "token-issuer" / SIGNING_KEY)
    )
    issued = Response(200, {"access_token": client.token("https://managedhsm.azure.net")})
    token = sign_in.with_claims(issued, {"mhsm_private_network": True}).value["access_token"]

    def manage(method, path, body=None):
        reply = client.call(method, MANAGEMENT + path, body)
        assert reply.status < 300, reply.value

    def status():
        url = f"https://{name}.managedhsm.azure.net/keys?api-version=7.5"
        return client.send("GET", url, headers={"Authorization": f"Bearer {token}"}).status

    manage("PATCH", hsm, {"properties": {"publicNetworkAccess": "Disabled"}})
    try:
        with testing_pool.client("administrator") as administrator:
            manage("PUT", endpoint, body)
            assert status() == 200
            administrator.reset()
            until(lambda: status() == 403, 10, "the denial of a cached token")

            manage("PUT", endpoint, body)
            manage("POST", "/_mhsm/baseline")
            manage("DELETE", endpoint)
            assert status() == 403
            administrator.reset()
            manage("GET", endpoint)
            assert status() == 200
    finally:
        manage("DELETE", "/_mhsm/baseline")
        manage("DELETE", endpoint)
        manage("PATCH", hsm, {"properties": {"publicNetworkAccess": "Enabled"}})
