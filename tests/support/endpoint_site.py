"""A vault without public access and its private endpoint, in an in-process pool."""

from __future__ import annotations

import functools
import itertools
import uuid
from dataclasses import replace

from hsm_pool.cloud.messages import ApiError, Response
from hsm_pool.cloud.process.server import SIGNING_KEY, load_or_create_key
from hsm_pool.cloud.resource_manager.first_pool import FirstPool
from hsm_pool.cloud.sign_in.private_sign_in import PrivateSignIn
from hsm_pool.cloud.tenant.principals import Caller
from tests.support.rest_client import RestClient, token_of
from tests.support.vault_client import whole_vault
from tests.unit.cloud.resource_manager import Cloud, S

CONTRIBUTOR = "b24988ac-6180-42a0-ab88-20f7382dd24c"
PLACED = {"location": "westeurope"}
CLOSED = whole_vault(enableRbacAuthorization=True, publicNetworkAccess="Disabled")
PRIVATE = {"mhsm_private_network": True}
BLOCKED = "ForbiddenByFirewall"
_numbers = itertools.count()
cached_token = functools.cache(token_of)


class SignedIn(FirstPool):
    """Adds a caller's token to each request, and fails those whose method is ``lost``."""

    def __init__(self, pool):
        super().__init__(pool.connection.rest.url, pool.connection.client_ca_file)
        self.client, self.lost = RestClient(pool), ""

    def forward(self, request):
        if request.method == self.lost:
            raise ApiError(503, "ServiceUnavailable", "The pool did not respond.")
        headers = {"authorization": self.client.authorization["Authorization"]}
        return super().forward(replace(request, headers=headers))


class Site:
    """A vault without public access, and a second resource group for its endpoint."""

    def __init__(self, pool, directory):
        self.pool, self.link = pool, SignedIn(pool)
        self.cloud, self.name = Cloud(directory, self.link), f"private{next(_numbers)}"
        self.group, self.network = (f"{S}/resourceGroups/{self.name}-{part}" for part in ("vault", "network"))
        self.vault = f"{self.group}/providers/Microsoft.KeyVault/vaults/{self.name}"
        self.endpoint = f"{self.network}/providers/Microsoft.Network/privateEndpoints/one"
        for path, body in ((self.group, PLACED), (self.network, PLACED), (self.vault, CLOSED)):
            self.cloud.call("PUT", path, body).result()
        key = load_or_create_key(pool.directory / "token-issuer" / SIGNING_KEY)
        self._sign_in = PrivateSignIn(directory, key)

    def body(self, target="", kind="privateLinkServiceConnections", groups=("vault",)):
        link = {"privateLinkServiceId": target or self.vault, "groupIds": groups}
        subnet = {"id": f"{self.network}/providers/Microsoft.Network/virtualNetworks/net/subnets/one"}
        return {**PLACED, "properties": {"subnet": subnet, kind: [{"name": "link", "properties": link}]}}

    def connect(self, **options):
        return self.cloud.call("PUT", self.endpoint, self.body(), **options)

    def assign(self, name, role, scope):
        principal = cached_token(self.pool, name)["oid"]
        definition = f"{S}/providers/Microsoft.Authorization/roleDefinitions/{role}"
        path = f"{scope}/providers/Microsoft.Authorization/roleAssignments/{uuid.uuid4()}"
        body = {"properties": {"roleDefinitionId": definition, "principalId": principal}}
        self.cloud.call("PUT", path, body).result()
        return Caller(principal)

    def data(
        self, method="GET", path="/secrets", body=None, *, name="administrator", claims=PRIVATE, **headers
    ):
        """Return the status of a request to the vault, or the reason for its denial."""
        issued = Response(200, cached_token(self.pool, name))
        token = self._sign_in.with_claims(issued, claims).value["access_token"]
        headers |= {"Host": f"{self.name}.vault.localhost", "Authorization": f"Bearer {token}"}
        reply = self.link.client.at(1).call(method, path, body, **headers)
        return reply.value["error"]["innererror"]["code"] if reply.status == 403 else reply.status

    def connections(self):
        found = (
            self.cloud.call("GET", self.vault).result()["properties"].get("privateEndpointConnections", [])
        )
        return [one["properties"]["privateEndpoint"]["id"] for one in found]


def status_of(response, kind="privateLinkServiceConnections"):
    (connection,) = response.result()["properties"][kind]
    return connection["properties"]["privateLinkServiceConnectionState"]["status"]
