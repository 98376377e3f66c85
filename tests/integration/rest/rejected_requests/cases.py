"""A valid request for each REST route that can change state.

A case is a function that prepares what the request needs and returns the request. It is called again
whenever the state has changed, so each valid field of a corrupted request would still change something.
"""

from __future__ import annotations

import base64
import copy
import itertools
import json
import re
import uuid
from collections.abc import Callable, Iterator
from dataclasses import dataclass, field
from typing import Any, NamedTuple

from hsm_pool.partition.pki import certificate_files
from hsm_pool.partition.pki import certificates as x509
from security_domain.encoding import encode
from tests.support.rest_client import Reply
from tests.support.rest_session import RestSession
from tests.support.role_tables import GUIDS
from tests.support.vault_client import whole_vault
from tests.unit.partition.pki.external_ca import sign_csr
from tests.unit.partition.pki.sample_keys import NOW_MS, key

VAULT = "kv1"
EKM_HOST = "ekm.localhost"
"""Only stored: no case uses or checks the connection."""
TAGS = {"team": "blue"}
FAR = 253_402_300_799
CERTIFICATE_ATTRIBUTES = {"enabled": False, "nbf": 1, "exp": FAR}
ATTRIBUTES = {"enabled": False, "nbf": 1_000_000_000, "exp": 4_000_000_000}
TENANT = "72f988bf-0000-4000-8000-000000000001"
SECRETS_USER = "4633458b-17de-408a-b874-0445c86b69e6"
CA = x509.create_ca("CN=Example CA", key(), NOW_MS)
_numbers = itertools.count()


class RouteKey(NamedTuple):
    in_vault: bool
    method: str
    path: str


@dataclass
class Valid:
    """A request: the values of the route's named segments, and its body."""

    names: dict[str, str] = field(default_factory=dict)
    body: Any = None


@dataclass
class Context:
    """Sends the requests that prepare a case, to the vault if the route is a vault's."""

    session: RestSession
    route: RouteKey

    @property
    def vault(self) -> str:
        return VAULT if self.route.in_vault else ""

    def ok(self, method: str, path: str, body: Any = None) -> Any:
        return self.session.ok(method, path, body, vault=self.vault)

    def path(self, names: dict[str, str]) -> str:
        return self.route.path.replace("<", "{").replace(">", "}").format(**names)

    def remove(self, path: str) -> None:
        """Delete something that may not exist."""
        reply = self.session.send("DELETE", path, vault=self.vault)
        assert reply.status in {200, 202, 204, 404}, reply.value


def route_id(route: RouteKey) -> str:
    return f"{'vault' if route.in_vault else 'hsm'}-{route.method}-{route.path}"


def paths(value: Any, prefix: tuple[Any, ...] = ()) -> Iterator[tuple[tuple[Any, ...], Any]]:
    """Yield the path and value of each field and list item, at any depth."""
    items = value.items() if isinstance(value, dict) else enumerate(value) if isinstance(value, list) else ()
    for name, inner in items:
        yield (*prefix, name), inner
        yield from paths(inner, (*prefix, name))


def replaced(body: Any, path: tuple[Any, ...], value: Any) -> Any:
    parent = result = copy.deepcopy(body)
    for name in path[:-1]:
        parent = parent[name]
    if value is ABSENT:
        del parent[path[-1]]
    else:
        parent[path[-1]] = value
    return result


def send(context: Context, request: Valid, session: RestSession | None = None, **options: str) -> Reply:
    method, path = context.route.method, context.path(request.names)
    path += request.names.get("query", "")
    return (session or context.session).send(method, path, request.body, vault=context.vault, **options)


Case = Callable[[Context], Valid]
CASES: dict[RouteKey, Case] = {}
DOWNLOAD = RouteKey(False, "POST", "/securitydomain/download")
UPLOAD = RouteKey(False, "POST", "/securitydomain/upload")
ABSENT = object()
HSM, IN_VAULT, BOTH = (False,), (True,), (False, True)


def case(places: tuple[bool, ...], method: str, *paths: str) -> Callable[[Case], Case]:
    def register(function: Case) -> Case:
        CASES.update({RouteKey(place, method, path): function for place in places for path in paths})
        return function

    return register


def new_name() -> str:
    return f"object{next(_numbers)}"


def b64(data: bytes) -> str:
    return base64.b64encode(data).decode()


# -- keys, secrets and certificates ----------------------------------------------------------


def certificate_policy(issuer: str = "Self") -> dict[str, Any]:
    return {
        "key_props": {"kty": "EC", "crv": "P-256", "key_size": 256, "exportable": False, "reuse_key": True},
        "secret_props": {"contentType": "application/x-pem-file"},
        "x509_props": {
            "subject": f"CN={new_name()}",
            "sans": {
                "dns_names": ["a.example"],
                "emails": ["a@example.com"],
                "upns": ["a@example.com"],
                "ipAddresses": ["192.0.2.1"],
                "uris": ["https://a.example/"],
            },
            "ekus": ["1.3.6.1.5.5.7.3.1"],
            "key_usage": ["keyCertSign"],
            "validity_months": 6,
            "basic_constraints": {"ca": True, "path_len_constraint": 1},
        },
        "lifetime_actions": [
            {"trigger": {"lifetime_percentage": 70}, "action": {"action_type": "AutoRenew"}}
        ],
        "issuer": {"name": issuer, "cty": "OV-SSL", "cert_transparency": False},
        "attributes": {"enabled": True},
    }


def existing(context: Context, kind: str) -> dict[str, str]:
    """Create an object; return its name and version."""
    name = new_name()
    if kind == "keys":
        url = context.ok("POST", f"/keys/{name}/create", {"kty": "EC-HSM"})["key"]["kid"]
    elif kind == "secrets":
        url = context.ok("PUT", f"/secrets/{name}", {"value": "v"})["id"]
    else:
        context.ok("POST", f"/certificates/{name}/create", {"policy": certificate_policy()})
        url = context.ok("GET", f"/certificates/{name}")["id"]
    return {"name": name, "version": url.rpartition("/")[2]}


def _register_lifecycle(kind: str, places: tuple[bool, ...]) -> None:
    @case(places, "DELETE", f"/{kind}/<name>")
    def _delete(context: Context) -> Valid:
        return Valid(existing(context, kind))

    @case(places, "DELETE", f"/deleted{kind}/<name>")
    @case(places, "POST", f"/deleted{kind}/<name>/recover")
    def _deleted(context: Context) -> Valid:
        names = existing(context, kind)
        context.ok("DELETE", f"/{kind}/{names['name']}")
        return Valid(names)

    @case(places, "POST", f"/{kind}/restore")
    def _restore(context: Context) -> Valid:
        name = existing(context, kind)["name"]
        backup = context.ok("POST", f"/{kind}/{name}/backup")
        context.ok("DELETE", f"/{kind}/{name}")
        context.ok("DELETE", f"/deleted{kind}/{name}")
        return Valid(body=backup)


_register_lifecycle("keys", BOTH)
_register_lifecycle("secrets", IN_VAULT)
_register_lifecycle("certificates", IN_VAULT)


@case(BOTH, "POST", "/keys/<name>/create")
def _create_key(_: Context) -> Valid:
    condition = {"authority": "https://attestation.example", "allOf": [{"claim": "a", "equals": "b"}]}
    release = json.dumps({"version": "1.0.0", "anyOf": [condition]}).encode()
    body = {
        "kty": "EC-HSM",
        "crv": "P-256",
        "key_ops": ["sign"],
        "attributes": {**ATTRIBUTES, "exportable": True},
        "release_policy": {"data": encode(release), "immutable": True},
        "tags": TAGS,
    }
    return Valid({"name": new_name()}, body)


@case(BOTH, "PUT", "/keys/<name>")
def _import_key(_: Context) -> Valid:
    private = key().private_numbers()
    numbers = {"d": private.private_value, "x": private.public_numbers.x, "y": private.public_numbers.y}
    jwk = {name: encode(number.to_bytes(32, "big")) for name, number in numbers.items()}
    jwk |= {"kty": "EC", "crv": "P-256", "key_ops": ["sign"]}
    return Valid({"name": new_name()}, {"key": jwk, "Hsm": True, "attributes": ATTRIBUTES, "tags": TAGS})


@case(BOTH, "PATCH", "/keys/<name>", "/keys/<name>/<version>")
def _update_key(context: Context) -> Valid:
    return Valid(existing(context, "keys"), {"key_ops": ["verify"], "attributes": ATTRIBUTES, "tags": TAGS})


@case(BOTH, "PUT", "/keys/<name>/rotationpolicy")
def _set_rotation_policy(context: Context) -> Valid:
    action = {"trigger": {"timeAfterCreate": "P90D"}, "action": {"type": "Rotate"}}
    return Valid(
        existing(context, "keys"), {"lifetimeActions": [action], "attributes": {"expiryTime": "P2Y"}}
    )


@case(BOTH, "POST", "/keys/<name>/rotate")
def _rotate(context: Context) -> Valid:
    policy = _set_rotation_policy(context)
    context.ok("PUT", f"/keys/{policy.names['name']}/rotationpolicy", policy.body)
    return Valid(policy.names)


@case(IN_VAULT, "PUT", "/secrets/<name>")
def _set_secret(_: Context) -> Valid:
    body = {"value": "v", "contentType": "text/plain", "attributes": ATTRIBUTES, "tags": TAGS}
    return Valid({"name": new_name()}, body)


@case(IN_VAULT, "PATCH", "/secrets/<name>", "/secrets/<name>/<version>")
def _update_secret(context: Context) -> Valid:
    body = {"contentType": "text/plain", "attributes": ATTRIBUTES, "tags": TAGS}
    return Valid(existing(context, "secrets"), body)


def _certificate_body(**more: Any) -> dict[str, Any]:
    return {"policy": certificate_policy(), "attributes": CERTIFICATE_ATTRIBUTES, "tags": TAGS, **more}


@case(IN_VAULT, "POST", "/certificates/<name>/create")
def _create_certificate(_: Context) -> Valid:
    return Valid({"name": new_name()}, _certificate_body(preserveCertOrder=True))


@case(IN_VAULT, "POST", "/certificates/<name>/import")
def _import_certificate(_: Context) -> Valid:
    value = certificate_files.as_pem(key(), [CA]).reveal().decode()
    return Valid({"name": new_name()}, _certificate_body(value=value, pwd="", preserveCertOrder=True))


@case(IN_VAULT, "PATCH", "/certificates/<name>", "/certificates/<name>/<version>")
def _update_certificate(context: Context) -> Valid:
    return Valid(existing(context, "certificates"), _certificate_body())


@case(IN_VAULT, "PATCH", "/certificates/<name>/policy")
def _update_policy(context: Context) -> Valid:
    return Valid(existing(context, "certificates"), certificate_policy())


def _pending(context: Context) -> tuple[dict[str, str], str]:
    name = new_name()
    operation = context.ok("POST", f"/certificates/{name}/create", {"policy": certificate_policy("Unknown")})
    return {"name": name}, operation["csr"]


@case(IN_VAULT, "PATCH", "/certificates/<name>/pending")
def _cancel(context: Context) -> Valid:
    return Valid(_pending(context)[0], {"cancellation_requested": True})


@case(IN_VAULT, "DELETE", "/certificates/<name>/pending")
def _delete_operation(context: Context) -> Valid:
    return Valid(_pending(context)[0])


@case(IN_VAULT, "POST", "/certificates/<name>/pending/merge")
def _merge(context: Context) -> Valid:
    names, csr = _pending(context)
    return Valid(names, {"x5c": [sign_csr(csr)], "attributes": CERTIFICATE_ATTRIBUTES, "tags": TAGS})


@case(IN_VAULT, "PUT", "/certificates/contacts")
def _set_contacts(_: Context) -> Valid:
    return Valid(body={"contacts": [{"email": f"{new_name()}@example.com", "name": "A", "phone": "1"}]})


@case(IN_VAULT, "DELETE", "/certificates/contacts")
def _delete_contacts(context: Context) -> Valid:
    context.ok("PUT", "/certificates/contacts", _set_contacts(context).body)
    return Valid()


@case(IN_VAULT, "PUT", "/certificates/issuers/<name>")
@case(IN_VAULT, "PATCH", "/certificates/issuers/<name>")
@case(IN_VAULT, "DELETE", "/certificates/issuers/<name>")
def _issuer(context: Context) -> Valid:
    context.ok("PUT", "/certificates/issuers/own", {"provider": "Test"})
    body = {
        "provider": "DigiCert",
        "credentials": {"account_id": "1"},
        "org_details": {"id": "o", "admin_details": [{"first_name": "A", "email": "a@example.com"}]},
        "attributes": {"enabled": False},
    }
    return Valid({"name": "own"}, None if context.route.method == "DELETE" else body)


# -- roles, settings, external key managers and backups -----------------------------------------

_AUTHORIZATION = "/providers/Microsoft.Authorization"
_HSM_SCOPES = ("", "/keys", "/keys/<name>")
_DEFINITIONS = [f"{scope}{_AUTHORIZATION}/roleDefinitions/<id>" for scope in _HSM_SCOPES]
_ASSIGNMENTS = [f"{scope}{_AUTHORIZATION}/roleAssignments/<id>" for scope in _HSM_SCOPES]
_SUBSCRIPTION = "/subscriptions/<subscription>"
_VAULT = f"{_SUBSCRIPTION}/resourceGroups/<group>/providers/Microsoft.KeyVault/vaults/<name>"
_AZURE_ASSIGNMENT = f"/subscriptions/<scope+>{_AUTHORIZATION}/roleAssignments/<id>"
_AZURE_DEFINITION = f"/subscriptions/<scope+>{_AUTHORIZATION}/roleDefinitions/<id>"
_IN_GROUP = {"subscription": TENANT, "group": "group"}


def _put_or_delete(context: Context, names: dict[str, str], body: dict[str, Any]) -> Valid:
    """Reuse one id for each route: a pool holds few role definitions and assignments."""
    names = {**names, "id": str(uuid.uuid5(uuid.NAMESPACE_URL, str(context.route)))}
    if context.route.path.startswith("/keys/<name>/providers"):
        # An earlier case may have assigned the role at another key. Only the root scope's error names it.
        at_root = f"/providers/Microsoft.Authorization/roleAssignments/{names['id']}"
        if found := re.search(r"is at scope (\S+),", str(context.session.send("DELETE", at_root).value)):
            context.remove(found[1] + at_root)
    context.remove(context.path(names))
    if context.route.method == "PUT":
        return Valid(names, body)
    context.ok("PUT", context.path(names), body)
    return Valid(names)


@case(HSM, "PUT", *_DEFINITIONS)
@case(HSM, "DELETE", *_DEFINITIONS)
def _role_definition(context: Context) -> Valid:
    actions = "Microsoft.KeyVault/managedHsm/keys"
    permission = {"dataActions": [f"{actions}/read/action"], "notDataActions": [f"{actions}/delete"]}
    properties = {
        "roleName": new_name(),
        "description": "Reads keys.",
        "assignableScopes": ["/"],
        "permissions": [permission],
    }
    return _put_or_delete(context, {"name": "key"}, {"properties": properties})


@case(HSM, "PUT", _AZURE_DEFINITION)
@case(HSM, "DELETE", _AZURE_DEFINITION)
def _azure_role_definition(context: Context) -> Valid:
    permission = {"actions": ["*/read"], "notActions": ["Microsoft.KeyVault/*"], "dataActions": ["*"]}
    properties = {
        "roleName": new_name(),
        "description": "Reads.",
        "assignableScopes": [f"/subscriptions/{TENANT}"],
        "permissions": [permission],
    }
    return _put_or_delete(context, {"scope+": TENANT}, {"properties": properties})


@case(HSM, "PUT", *_ASSIGNMENTS, _AZURE_ASSIGNMENT)
@case(HSM, "DELETE", *_ASSIGNMENTS, _AZURE_ASSIGNMENT)
def _role_assignment(context: Context) -> Valid:
    role = SECRETS_USER if context.route.path == _AZURE_ASSIGNMENT else GUIDS["Crypto User"]
    secret = f"{TENANT}/resourceGroups/group/providers/Microsoft.KeyVault/vaults/{VAULT}/secrets/one"
    names = {"name": VAULT, "scope+": secret}
    properties = {"principalId": str(uuid.uuid4()), "roleDefinitionId": role}
    return _put_or_delete(context, names, {"properties": properties})


@case(HSM, "DELETE", "/_mhsm/roleAssignments")
def _assignments_of_a_scope(context: Context) -> Valid:
    group = f"/subscriptions/{TENANT}/resourceGroups/deleted"
    properties = {"principalId": str(uuid.uuid4()), "roleDefinitionId": SECRETS_USER}
    context.ok("PUT", f"{group}{_AUTHORIZATION}/roleAssignments/{uuid.uuid4()}", {"properties": properties})
    return Valid({"query": f"?scope={group}"})


@case(HSM, "PATCH", "/settings/<setting>")
def _setting(context: Context) -> Valid:
    name = "AllowKeyManagementOperationsThroughARM"
    context.ok("PATCH", f"/settings/{name}", {"value": "false"})
    return Valid({"setting": name}, {"value": "true"})


@case(HSM, "POST", "/ekm/create")
@case(HSM, "PATCH", "/ekm")
@case(HSM, "DELETE", "/ekm")
def _ekm_connection(context: Context) -> Valid:
    required = {"host": EKM_HOST, "server_ca_certificates": [b64(CA)]}
    context.remove("/ekm")
    if context.route.method != "POST":
        context.ok("POST", "/ekm/create", required)
    body = {
        **required,
        "path_prefix": "/v1",
        "server_subject_common_name": "ekm",
        "connectivity_mode": "Public",
    }
    return Valid(body=None if context.route.method == "DELETE" else body)


@case(HSM, "POST", "/ekm/privateendpoint/<endpoint>")
@case(HSM, "DELETE", "/ekm/privateendpoint/<endpoint>")
def _ekm_endpoint(context: Context) -> Valid:
    body = {"privateLinkServiceId": EKM_HOST}
    for endpoint in context.ok("GET", "/ekm/privateendpoint")["value"]:
        context.ok("DELETE", f"/ekm/privateendpoint/{endpoint['name']}")
    if context.route.method == "POST":
        return Valid({"endpoint": "one"}, body)
    context.ok("POST", "/ekm/privateendpoint/one", body)
    return Valid({"endpoint": "one"})


_STORAGE = {
    "storageResourceUri": "https://localhost/account/container",
    "token": "sp=crdwl&se=2099&sig=1",
}
"""Never contacted: the test records jobs instead of passing them to the courier."""


@case(HSM, "POST", "/backup", "/prebackup")
def _backup(_: Context) -> Valid:
    return Valid(body={**_STORAGE, "useManagedIdentity": False})


@case(HSM, "PUT", "/restore", "/prerestore", "/keys/<name>/restore")
def _restore_backup(context: Context) -> Valid:
    folder = "folder" if "<name>" in context.route.path else "folderToRestore"
    return Valid({"name": "key"}, {"sasTokenParameters": _STORAGE, folder: "backup"})


# -- Resource Manager ------------------------------------------------------------------------


def _access_policies() -> list[dict[str, Any]]:
    return [{"tenantId": TENANT, "objectId": str(uuid.uuid4()), "permissions": {"secrets": ["get"]}}]


def _existing_vault(context: Context) -> tuple[dict[str, str], str]:
    names = {**_IN_GROUP, "name": new_name(), "location": "local", "operation": "add"}
    path = _VAULT.replace("<", "{").replace(">", "}").format(**names)
    context.ok(
        "PUT", path, whole_vault(tenantId=TENANT, enableRbacAuthorization=False) | {"location": "local"}
    )
    return names, path


def _vault_body() -> dict[str, Any]:
    properties = {
        "tenantId": TENANT,
        "sku": {"family": "A", "name": "premium"},
        "accessPolicies": _access_policies(),
        "enableRbacAuthorization": False,
        "enablePurgeProtection": True,
        "softDeleteRetentionInDays": 90,
        "publicNetworkAccess": "Enabled",
        "networkAcls": {"defaultAction": "Deny", "ipRules": [{"value": "192.0.2.0/24"}]},
    }
    return {"location": "local", "tags": TAGS, "properties": properties}


@case(HSM, "PUT", _VAULT)
def _create_vault(_: Context) -> Valid:
    return Valid({**_IN_GROUP, "name": new_name()}, _vault_body())


@case(HSM, "PATCH", _VAULT)
def _update_vault(context: Context) -> Valid:
    return Valid(_existing_vault(context)[0], _vault_body())


@case(HSM, "DELETE", _VAULT)
def _delete_vault(context: Context) -> Valid:
    return Valid(_existing_vault(context)[0])


@case(HSM, "PUT", f"{_VAULT}/secrets/<object>")
def _put_secret_resource(_: Context) -> Valid:
    properties = {"value": "text", "contentType": "text/plain", "attributes": {"enabled": True}}
    return Valid({**_IN_GROUP, "name": VAULT, "object": new_name()}, {"tags": TAGS, "properties": properties})


@case(HSM, "PATCH", f"{_VAULT}/secrets/<object>")
def _patch_secret_resource(context: Context) -> Valid:
    valid = _put_secret_resource(context)
    path = context.route.path.replace("<", "{").replace(">", "}").format(**valid.names)
    context.ok("PUT", path, {"properties": {"value": "old"}})
    return valid


@case(HSM, "PUT", f"{_VAULT}/keys/<object>", f"{_VAULT.replace('vaults', 'managedHSMs')}/keys/<object>")
def _put_key_resource(context: Context) -> Valid:
    context.ok("PATCH", "/settings/AllowKeyManagementOperationsThroughARM", {"value": "true"})
    rotate = {"trigger": {"timeAfterCreate": "P90D"}, "action": {"type": "rotate"}}
    properties = {
        "kty": "EC",
        "curveName": "P-256",
        "keyOps": ["sign"],
        "rotationPolicy": {"lifetimeActions": [rotate]},
    }
    return Valid({**_IN_GROUP, "name": VAULT, "object": new_name()}, {"properties": properties})


@case(HSM, "PUT", f"{_VAULT}/accessPolicies/<operation>")
def _add_access_policies(context: Context) -> Valid:
    return Valid(_existing_vault(context)[0], {"properties": {"accessPolicies": _access_policies()}})


@case(
    HSM,
    "POST",
    f"{_SUBSCRIPTION}/providers/Microsoft.KeyVault/locations/<location>/deletedVaults/<name>/purge",
)
def _purge_vault(context: Context) -> Valid:
    names, path = _existing_vault(context)
    context.ok("DELETE", path)
    return Valid(names)
