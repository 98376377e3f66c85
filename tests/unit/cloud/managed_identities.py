"""Resource Manager with two user-assigned identities and the managed identity endpoint."""

from __future__ import annotations

import json
import uuid
from urllib.parse import urlencode

from hsm_pool.cloud.messages import Request
from hsm_pool.cloud.sign_in.managed_identity import ManagedIdentities
from hsm_pool.cloud.tenant.directory import Directory
from hsm_pool.cloud.tenant.principals import Principals
from hsm_pool.data_directory.issuer_files import new_key
from security_domain.encoding import decode
from tests.unit.cloud.resource_manager import ADMIN, GROUP, HSMS, TENANT, Cloud

IDENTITIES = f"{GROUP}/providers/Microsoft.ManagedIdentity/userAssignedIdentities"
ONE, TWO = f"{IDENTITIES}/one", f"{IDENTITIES}/two"
APP = f"{GROUP}/providers/Microsoft.Web/sites/app"
HERE = {"location": "local"}
BOTH = "SystemAssigned, UserAssigned"
KEY = new_key()


class Tenant(Cloud):
    def __init__(self, directory):
        super().__init__(directory)
        self.principals = Principals(
            uuid.UUID(TENANT).hex, KEY, b"k" * 32, "development-secret", directory=Directory(self.documents)
        )
        self.endpoint = ManagedIdentities(self.principals, self.documents)
        self.call("PUT", GROUP, HERE)
        self.one, self.two = (self.call("PUT", path, HERE).value["properties"] for path in (ONE, TWO))

    def write(self, path, kind, users=None, method="PUT", caller="development", **fields):
        identity = {"type": kind, "userAssignedIdentities": users, **fields}
        properties = {"initialAdminObjectIds": [ADMIN]} if path.startswith(HSMS) else {}
        return self.call(method, path, {**HERE, "identity": identity, "properties": properties}, caller)

    def identity(self, path):
        return self.call("GET", path).value.get("identity")

    def secret(self, name):
        return self.endpoint.credentials(name)["client_secret"]

    def token_for(self, secret, **query):
        """Return the object id in the token, or the status of the error."""
        target = "/msi/token?" + urlencode({"resource": "https://vault.azure.net", **query})
        response = self.endpoint.token(Request("GET", target, {"x-identity-header": secret}))
        if response.status != 200:
            return response.status
        claims = json.loads(decode(response.value["access_token"].split(".")[1]))
        assert claims["appid"] == response.value["client_id"]
        return claims["oid"]
