"""Resource Manager's engine in front of an in-process pool, with one vault."""

from __future__ import annotations

import itertools
import json
import uuid
from dataclasses import replace

from joserfc import jwt

from hsm_pool.cloud.messages import Request, Response
from hsm_pool.cloud.process.server import SIGNING_KEY, load_or_create_key
from hsm_pool.cloud.resource_manager.first_pool import FirstPool
from hsm_pool.cloud.resource_manager.providers.storage_accounts import StorageAccounts
from hsm_pool.cloud.tenant.directory import Directory
from hsm_pool.cloud.tenant.principals import Principals
from tests.support.rest_client import RestClient, token_of
from tests.support.retries import report_retry
from tests.support.running_pool import until
from tests.support.vault_client import whole_vault
from tests.unit.cloud.resource_manager import Cloud, S

ENCRYPTION_USER = "e147488a-f6f5-4113-8e2d-b22465e65bf6"
PLACED = {"location": "westeurope"}
WITH_IDENTITY = {**PLACED, "identity": {"type": "SystemAssigned"}}
_numbers = itertools.count()


class Link(FirstPool):
    """Sends requests without a token as the administrator. Key requests get ``failure`` if it is set."""

    def __init__(self, pool):
        super().__init__(pool.connection.rest.url, pool.connection.client_ca_file)
        self.client, self.failure, self.requests = RestClient(pool), None, []

    def forward(self, request):
        self.requests.append(request)
        if self.failure and request.parts[0] == "keys":
            return Response(self.failure, {"error": {"code": "Any", "message": ""}})
        headers = {"authorization": self.client.authorization["Authorization"], **request.headers}
        return until(lambda: self._forward_with_lease(replace(request, headers=headers)), 60, "a lease")

    def _forward_with_lease(self, request):
        response = super().forward(request)
        if response.status == 503 and "no freshness lease" in str(response.value):
            report_retry("forwarded request after NotFresh")
            return None
        return response


class Site:
    """A vault with the RSA key "key", and a storage account that has a system-assigned identity."""

    def __init__(self, pool, directory, **vault):
        signing_key = load_or_create_key(pool.directory / "token-issuer" / SIGNING_KEY)
        accepted = jwt.decode(token_of(pool, "reader")["access_token"], signing_key, ["ES256"]).claims

        class AcceptedPrincipals(Principals):
            """An in-process pool trusts only its own issuer, and not the simulated tenant."""

            def _sign(self, claims, seconds):
                return super()._sign(claims | {name: accepted[name] for name in ("iss", "aud")}, seconds)

        def principals(documents):
            return AcceptedPrincipals(
                pool.connection.pool_id, signing_key, b"", "", directory=Directory(documents)
            )

        self.link, self.name = Link(pool), f"keys{next(_numbers)}"
        self.cloud = Cloud(directory, self.link, principals=principals)
        self.group, self.host = f"{S}/resourceGroups/{self.name}", f"{self.name}.vault.azure.net"
        self.vault = self.path("Microsoft.KeyVault/vaults")
        self.account = self.path("Microsoft.Storage/storageAccounts")
        self.put(self.group, PLACED)
        protected = {"enableRbacAuthorization": True, "enablePurgeProtection": True}
        self.cloud.call("PUT", self.vault, whole_vault(**protected | vault)).result()
        self.url = self.new_version()
        self.principal = self.put(self.account, WITH_IDENTITY)["identity"]["principalId"]

    def path(self, kind):
        return f"{self.group}/providers/{kind}/{self.name}"

    def put(self, path, body=None, **properties):
        return self.cloud.call("PUT", path, {**(body or {}), "properties": properties}).result()

    def properties(self, path):
        return self.cloud.call("GET", path).result()["properties"]

    def send(self, method, path, body=None, **headers):
        headers = {"host": self.host, "content-type": "application/json"} | headers
        content = json.dumps(body).encode() if body else b""
        return self.link.forward(Request(method, f"{path}?api-version=7.4", headers, content))

    def new_version(self, name="key", **body):
        return self.send("POST", f"/keys/{name}/create", {"kty": "RSA"} | body).result()["key"]["kid"]

    def set_key(self, url="", **attributes):
        path = (url or self.url).partition(self.host)[2]
        self.send("PATCH", path, {"attributes": attributes}).result()

    def advance(self, seconds):
        self.send("POST", "/_mhsm/clock/advance", {"duration": f"{seconds}s"}, host="").result()

    def grant(self, principal=""):
        path = f"{self.vault}/providers/Microsoft.Authorization/roleAssignments/{uuid.uuid4()}"
        definition = f"{S}/providers/Microsoft.Authorization/roleDefinitions/{ENCRYPTION_USER}"
        self.put(path, roleDefinitionId=definition, principalId=principal or self.principal)
        return path

    def encryption(self, name="key", version="", host=""):
        key = {"keyvaulturi": f"https://{host or self.host}/", "keyname": name, "keyversion": version}
        return {"keySource": "Microsoft.Keyvault", "keyvaultproperties": key}

    def encrypt(self, *key, **options):
        body = {"properties": {"encryption": self.encryption(*key, **options)}}
        return self.cloud.code("PATCH", self.account, body)

    def error(self):
        accounts = StorageAccounts(self.cloud.encrypted)
        return accounts.key_error(accounts.account(self.name))

    def current(self):
        return self.properties(self.account)["encryption"]["keyvaultproperties"][
            "currentVersionedKeyIdentifier"
        ]
