"""An Entra ID tenant in this process, with Graph and sign-in."""

from __future__ import annotations

import json
import time
import uuid
from urllib.parse import quote, urlencode

from hsm_pool.cloud.documents import DocumentStore
from hsm_pool.cloud.graph.api import Graph
from hsm_pool.cloud.messages import ApiError, Request
from hsm_pool.cloud.sign_in.entra import Entra
from hsm_pool.cloud.tenant.directory import Directory
from hsm_pool.cloud.tenant.principals import Principals
from hsm_pool.common.azure.directory_ids import new_id
from hsm_pool.common.azure.resource_ids import ResourceId
from hsm_pool.data_directory.issuer_files import new_key
from hsm_pool.errors import InvalidField
from security_domain.encoding import decode

CHOSEN_CLIENT_ID = "22222222-2222-2222-2222-222222222222"
IDENTITY = (
    "/subscriptions/s/resourceGroups/g/providers/Microsoft.ManagedIdentity/userAssignedIdentities/worker"
)


class Tenant:
    def __init__(self, folder):
        self.now = time.time()
        self.documents = DocumentStore(folder / "documents.db", b"d" * 32)
        self.principals = Principals(
            uuid.uuid4().hex,
            new_key(),
            b"k" * 32,
            "development-secret",
            lambda: self.now,
            CHOSEN_CLIENT_ID,
            directory=Directory(self.documents),
        )

    def token(self, name):
        return self.principals.access_token(self.principals.named(name), "graph").value

    def request(self, method, path, body=None, token="", headers=()):
        """Send a Graph request, by default as the development client."""
        caller = self.principals.caller(token or self.token("development"))
        target = path if path.startswith("/") else f"/v1.0/{path}"
        request = Request(method, target, dict(headers), b"" if body is None else json.dumps(body).encode())
        try:
            return Graph(self.principals).handle(request, caller)
        except ApiError as error:
            return error.response
        except InvalidField as error:
            return ApiError(400, "BadRequest", error.message).response

    def ok(self, method, path, body=None, **options):
        return self.request(method, path, body, **options).result()

    def search(self, collection, text, **options):
        return self.ok("GET", f"{collection}?$filter={quote(text)}", **options)["value"]

    def application(self, name="shop", **fields):
        """Create an application and its service principal, and return both."""
        application = self.ok("POST", "applications", {"displayName": name, **fields})
        return application, self.ok("POST", "servicePrincipals", {"appId": application["appId"]})

    def password(self, application, **fields):
        return self.ok(
            "POST", f"applications/{application['id']}/addPassword", {"passwordCredential": fields}
        )

    def group(self, name, *members):
        group_id = self.ok("POST", "groups", {"displayName": name, "mailNickname": name})["id"]
        for member in members:
            self.add_member(group_id, member).result()
        return group_id

    def add_member(self, group_id, member):
        reference = {"@odata.id": f"https://graph.microsoft.com/v1.0/directoryObjects/{member}"}
        return self.request("POST", f"groups/{group_id}/members/$ref", reference)

    def identity(self, *federated):
        """Store a user-assigned identity as Resource Manager does, and return its properties."""
        resource, properties = ResourceId.parse(IDENTITY), {"principalId": new_id(), "clientId": new_id()}
        aliases = [f"principal:{properties['principalId']}", f"client:{properties['clientId']}"]
        self.documents.put(resource.key, resource.type, {"id": IDENTITY, "properties": properties}, aliases)
        for credential in federated:
            child = resource.child("federatedIdentityCredentials", credential["name"])
            self.documents.put(child.key, child.type, {"properties": credential})
        return properties

    def sign_in(self, client_id, secret="", assertion=""):
        form = {"grant_type": "client_credentials", "client_id": client_id, "scope": "api://x/.default"}
        if assertion:
            form["client_assertion_type"] = "urn:ietf:params:oauth:client-assertion-type:jwt-bearer"
        form |= {"client_secret": secret, "client_assertion": assertion}
        return Entra(self.principals).login(
            Request("POST", "/t/oauth2/v2.0/token", {}, urlencode(form).encode())
        )


def claims(response):
    assert response.status == 200, response.value
    return json.loads(decode(response.value["access_token"].split(".")[1]))


def error_number(response):
    assert response.status in {400, 401}, response.status
    return response.value["error_codes"][0]
