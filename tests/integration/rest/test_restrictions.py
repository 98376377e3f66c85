"""Every field of Azure's requests that narrows access or strengthens a key is enforced or rejected.

``FIELDS`` is the record. An enforced field is sent once and left out once, and a further request shows the
difference. A rejected field gets a 400 that names it and changes nothing. An accepted value is one that real
clients send when they mean no restriction. The fields of certificates have their own table.
"""

from __future__ import annotations

import base64
import json
import time
import uuid
from collections.abc import Callable
from dataclasses import dataclass
from functools import cached_property
from typing import Any

import pytest
from joserfc.jwk import ECKey, RSAKey

from hsm_pool import limits
from hsm_pool.client import tokens
from hsm_pool.node.provisioning.pki import Authority
from hsm_pool.partition.core.access.vault_access import PERMISSIONS, SECRETS_USER
from hsm_pool.partition.services.keys.external.external_keys import ExternalKeys
from security_domain.encoding import decode, encode
from tests.support.in_process.pool import InProcessPool
from tests.support.rest_client import Reply, RestClient, allow_ekm, download_body
from tests.support.vault_client import VaultClient, body_of, whole_vault

pytestmark = pytest.mark.slow

TENANT, OTHER = str(uuid.UUID(int=1)), str(uuid.UUID(int=2))
VAULTS = f"/subscriptions/{TENANT}/resourceGroups/g/providers/Microsoft.KeyVault/vaults"
ROLES = "/providers/Microsoft.Authorization"
CRYPTO_USER = "21dbd100-6940-42c2-9190-5d6cb909625b"
READ = "Microsoft.KeyVault/managedHsm/keys/read/action"
PAST, FUTURE = 1_000_000, int(time.time()) + 10**8
CONDITION = "@Resource[Microsoft.KeyVault/vaults/secrets:name] StringStartsWith 'billing-'"
DENY = {"defaultAction": "Deny", "ipRules": [{"value": "203.0.113.7"}]}
SUBNET = {"id": "/subscriptions/s/resourceGroups/g/providers/Microsoft.Network/virtualNetworks/n/subnets/s"}
MONTHLY_ROTATION = [{"trigger": {"timeAfterCreate": "P30D"}, "action": {"type": "Rotate"}}]
EKM_HOST = "localhost:1"
EKM_CA = base64.b64encode(
    base64.b64decode(b"".join(Authority("ekm").certificate_pem.splitlines()[1:-1]))
).decode()
JWK = ECKey.generate_key("P-256").as_dict(private=True)


@pytest.fixture(scope="module")
def pool(make_api_pool, officers) -> InProcessPool:
    created = make_api_pool(external_key_manager=EKM_HOST)
    created.activate(officers, 2)
    allow_ekm(created)
    return created


@pytest.fixture(scope="module")
def owner(pool: InProcessPool) -> RestClient:
    return RestClient(pool, name="development")


@pytest.fixture(scope="module")
def environment_key() -> dict[str, Any]:
    return RSAKey.generate_key(2048, {"kid": "k", "key_ops": ["encrypt"]}).as_dict(private=False)


def merged(base: Any, extra: Any) -> Any:
    if not (isinstance(base, dict) and isinstance(extra, dict)):
        return extra
    return {**base, **{name: merged(base.get(name), value) for name, value in extra.items()}}


class Scenario:
    """A key, a vault and a principal of one name. Request methods add ``extra`` to a valid body."""

    def __init__(self, pool: InProcessPool, owner: RestClient, fixture: Callable[[str], Any]) -> None:
        self.pool, self.owner, self.fixture = pool, owner, fixture
        self.name = f"n{uuid.uuid4().hex[:20]}"
        self.key, self.resource = f"/keys/{self.name}", f"{VAULTS}/{self.name}"
        self.vault = VaultClient(owner, self.name)
        self.before: Any = None

    @cached_property
    def user(self) -> RestClient:
        return RestClient(self.pool, name=self.name)

    def call(self, method: str, path: str, body: Any = None) -> Reply:
        return self.owner.call(method, path, body, Host=f"localhost:{self.owner.port}")

    def send(self, method: str, path: str, base: Any, extra: Any, *, in_vault: bool = False) -> Reply:
        self.before = self.pool.records()
        return (self.vault if in_vault else self.call)(method, path, merged(base, extra))

    def policy(self, claim: bool = True, **more: Any) -> dict[str, Any]:
        issuer = tokens.development_authority(self.pool.connection)
        rule = {"authority": issuer, "allOf": [{"claim": "trusted", "equals": claim}]}
        return {"data": encode(json.dumps({"version": "1.0.0", "anyOf": [rule]}).encode()), **more}

    # -- requests ------------------------------------------------------------------------

    def create_key(self, extra: Any) -> Reply:
        return self.send("POST", f"{self.key}/create", {"kty": "EC"}, extra)

    def create_aes_key(self, extra: Any) -> Reply:
        return self.create_key(merged({"kty": "oct", "key_size": 128}, extra))

    def create_vault_key(self, extra: Any) -> Reply:
        body_of(self.put_vault({}))
        return self.send("POST", f"{self.key}/create", {"kty": "EC"}, extra, in_vault=True)

    def create_exportable_key(self, extra: Any) -> Reply:
        return self.create_key(
            merged({"attributes": {"exportable": True}, "release_policy": self.policy()}, extra)
        )

    def import_key(self, extra: Any) -> Reply:
        return self.send("PUT", self.key, {"key": JWK}, extra)

    def import_vault_key(self, extra: Any) -> Reply:
        body_of(self.put_vault({}))
        return self.send("PUT", self.key, {"key": JWK}, extra, in_vault=True)

    def update_key(self, extra: Any) -> Reply:
        body_of(self.create_exportable_key({}))
        return self.send("PATCH", self.key, {}, extra)

    def set_rotation_policy(self, extra: Any) -> Reply:
        body_of(self.create_key({}))
        return self.send("PUT", f"{self.key}/rotationpolicy", {"lifetimeActions": MONTHLY_ROTATION}, extra)

    def encrypt(self, extra: Any) -> Reply:
        body_of(self.create_aes_key({}))
        return self.send("POST", f"{self.key}/encrypt", {"alg": "A128GCM", "value": encode(bytes(16))}, extra)

    def wrap(self, extra: Any) -> Reply:
        body_of(self.create_aes_key({}))
        return self.send("POST", f"{self.key}/wrapkey", {"alg": "A128KW", "value": encode(bytes(16))}, extra)

    def release(self, extra: Any) -> Reply:
        body_of(self.create_exportable_key({}))
        return self.send("POST", f"{self.key}/release", {"target": self.attestation()}, extra)

    def set_secret(self, extra: Any) -> Reply:
        body_of(self.put_vault({}))
        return self.send("PUT", "/secrets/s", {"value": "v"}, extra, in_vault=True)

    def update_secret(self, extra: Any) -> Reply:
        body_of(self.set_secret({}))
        return self.send("PATCH", "/secrets/s", {}, extra, in_vault=True)

    def assign_hsm_role(self, extra: Any, role: str = CRYPTO_USER) -> Reply:
        base = {"properties": {"roleDefinitionId": role, "principalId": self.user.principal}}
        return self.send("PUT", f"{ROLES}/roleAssignments/{uuid.uuid4()}", base, extra)

    def assign_vault_role(self, extra: Any) -> Reply:
        body_of(self.put_vault({}))
        given = {"roleDefinitionId": SECRETS_USER.role_definition_id, "principalId": self.user.principal}
        path = f"{self.resource}{ROLES}/roleAssignments/{uuid.uuid4()}"
        return self.send("PUT", path, {"properties": given}, extra)

    def define_role(self, extra: Any) -> Reply:
        base = {"properties": {"roleName": self.name, "permissions": [{"dataActions": [READ]}]}}
        return self.send("PUT", f"{ROLES}/roleDefinitions/{uuid.uuid4()}", base, extra)

    def put_vault(self, extra: Any) -> Reply:
        return self.send("PUT", self.resource, whole_vault(enableRbacAuthorization=True), extra)

    def put_existing_vault(self, extra: Any) -> Reply:
        body_of(self.put_vault({}))
        return self.put_vault(extra)

    def patch_vault(self, extra: Any) -> Reply:
        body_of(self.put_vault({}))
        return self.send("PATCH", self.resource, {}, extra)

    def recover_vault(self, extra: Any) -> Reply:
        body_of(self.put_policy({}))
        body_of(self.call("DELETE", self.resource))
        return self.send("PUT", self.resource, whole_vault(createMode="recover"), extra)

    def patch_policy_vault(self, extra: Any) -> Reply:
        body_of(self.put_policy({}))
        return self.send("PATCH", self.resource, {}, extra)

    def policies(self, extra: Any) -> dict[str, Any]:
        everything = dict.fromkeys(("keys", "secrets", "certificates"), ("all",))
        entry = {"tenantId": TENANT, "objectId": self.owner.principal, "permissions": everything}
        return {"accessPolicies": [merged(entry, extra)]}

    def put_policy(self, extra: Any) -> Reply:
        return self.put_vault({"properties": {"enableRbacAuthorization": False, **self.policies(extra)}})

    def patch_policy(self, extra: Any) -> Reply:
        return self.patch_vault({"properties": self.policies(extra)})

    def add_policy(self, extra: Any) -> Reply:
        body_of(self.put_vault({}))
        return self.send(
            "PUT", f"{self.resource}/accessPolicies/add", {"properties": self.policies(extra)}, {}
        )

    def download_security_domain(self, extra: Any) -> Reply:
        base = {"certificates": download_body(self.fixture("officers"), 2)["certificates"]}
        return self.send("POST", "/securitydomain/download", base, extra)

    def connect_ekm(self, extra: Any) -> Reply:
        self.call("DELETE", "/ekm")
        return self.send("POST", "/ekm/create", {"host": EKM_HOST, "server_ca_certificates": [EKM_CA]}, extra)

    def attestation(self) -> str:
        keys = [self.fixture("environment_key")]
        return tokens.development_attestation(self.pool.connection, {"trusted": True}, keys)[
            "attestation_token"
        ]


# -- probes: each takes the scene and the response to the request with or without the field -----


def signs(scenario: Scenario, _: Any) -> bool:
    return (
        scenario.call("POST", f"{scenario.key}/sign", {"alg": "ES256", "value": encode(bytes(32))}).status
        == 200
    )


def releases(scenario: Scenario, _: Any) -> bool:
    return scenario.call("POST", f"{scenario.key}/release", {"target": scenario.attestation()}).status == 200


def policy_changes(scenario: Scenario, _: Any) -> bool:
    return scenario.call("PATCH", scenario.key, {"release_policy": scenario.policy(False)}).status == 200


def is_weak_aes(scenario: Scenario, _: Any) -> bool:
    return scenario.call("POST", f"{scenario.key}/encrypt", {"alg": "A128GCM", "value": "AA"}).status == 200


def is_software(scenario: Scenario, _: Any) -> bool:
    return not body_of(scenario.vault("GET", scenario.key))["key"]["kty"].endswith("-HSM")


def rotates_without_expiry(scenario: Scenario, _: Any) -> bool:
    return "exp" not in body_of(scenario.call("POST", f"{scenario.key}/rotate"))["attributes"]


def decrypts_without_aad(scenario: Scenario, response: Any) -> bool:
    body = {name: response[name] for name in ("alg", "value", "iv", "tag")}
    return scenario.call("POST", f"{scenario.key}/decrypt", body).status == 200


def has_default_request(_: Scenario, response: Any) -> bool:
    request = json.loads(decode(response["value"].split(".")[1]))["request"]
    return "nonce" not in request and request["enc"] == "CKM_RSA_AES_KEY_WRAP"


def gets(path: str) -> Callable[[Scenario, Any], bool]:
    """Return a probe that is true unless the vault denies the request; the object need not exist."""
    return lambda scenario, _: scenario.vault("GET", path).status != 403


def role_lists_keys(scenario: Scenario, response: Any) -> bool:
    body_of(scenario.assign_hsm_role({}, response["name"]))
    return scenario.user.call("GET", "/keys").status == 200


def user_reads_secret(scenario: Scenario, _: Any) -> bool:
    return VaultClient(scenario.user, scenario.name)("GET", "/secrets/s").status != 403


def purges_vault(scenario: Scenario, _: Any) -> bool:
    body_of(scenario.call("DELETE", scenario.resource))
    deleted = f"/subscriptions/{TENANT}/providers/Microsoft.KeyVault/locations/westeurope/deletedVaults"
    return scenario.call("POST", f"{deleted}/{scenario.name}/purge").status == 200


def retains_90_days(scenario: Scenario, _: Any) -> bool:
    body_of(scenario.vault("PUT", "/secrets/s", {"value": "v"}))
    deleted = body_of(scenario.vault("DELETE", "/secrets/s"))
    return deleted["scheduledPurgeDate"] - deleted["deletedDate"] == 90 * 86_400


@dataclass(frozen=True)
class Row:
    """One field of one request. ``extra`` is merged into a valid body; a function gets the scene first."""

    verdict: str
    request: str
    field: str
    extra: Any
    probe: Callable[[Scenario, Any], bool] | None = None


def at(field: str, value: Any) -> Any:
    """Return an object that has a value at a dotted path."""
    for name in reversed(field.split(".")):
        value = {name.removesuffix("[0]"): [value] if name.endswith("[0]") else value}
    return value


def enforced(requests: str, field: str, value: Any, probe: Callable[[Scenario, Any], bool]) -> list[Row]:
    extra = (lambda scenario: at(field, value(scenario))) if callable(value) else at(field, value)
    return [Row("enforced", request, field, extra, probe) for request in requests.split()]


def rejected(requests: str, field: str, value: Any, named: str = "") -> list[Row]:
    return [Row("rejected", request, named or field, at(field, value)) for request in requests.split()]


def accepted(requests: str, extra: Any) -> list[Row]:
    return [Row("accepted", request, "+".join(extra), extra) for request in requests.split()]


KEYS = "create_key import_key update_key"
SECRETS = "set_secret update_secret"
ASSIGNMENTS = "assign_hsm_role assign_vault_role"
POLICIES = "put_policy patch_policy add_policy"
VAULT_WRITES = "put_vault patch_vault"
OPEN = gets("/secrets")

FIELDS = [
    # Keys
    *enforced(KEYS, "attributes.enabled", False, signs),
    *enforced(KEYS, "attributes.exp", PAST, signs),
    *enforced(KEYS, "attributes.nbf", FUTURE, signs),
    *enforced("create_key", "Attributes.Enabled", False, signs),
    *enforced("create_key update_key", "key_ops", ["verify"], signs),
    *enforced("import_key", "key.key_ops", ["verify"], signs),
    *enforced("create_key", "crv", "P-384", signs),
    *enforced("create_aes_key", "key_size", 256, is_weak_aes),
    *enforced("create_vault_key", "kty", "EC-HSM", is_software),
    *enforced("import_vault_key", "key.kty", "EC-HSM", is_software),
    *enforced("import_vault_key", "Hsm", True, is_software),
    *enforced("import_vault_key", "hsm", True, is_software),
    *enforced("create_exportable_key update_key", "release_policy", lambda s: s.policy(False), releases),
    *enforced(
        "create_exportable_key update_key",
        "release_policy",
        lambda s: s.policy(immutable=True),
        policy_changes,
    ),
    *enforced("set_rotation_policy", "attributes.expiryTime", "P90D", rotates_without_expiry),
    *enforced("encrypt", "aad", "AAAA", decrypts_without_aad),
    *enforced("encrypt", "AAD", "AAAA", decrypts_without_aad),
    *enforced("release", "nonce", "n", has_default_request),
    *enforced("release", "enc", "RSA_AES_KEY_WRAP_256", has_default_request),
    *rejected("update_key", "attributes.exportable", False),
    *rejected("create_aes_key", "crv", "P-384"),
    *rejected("create_key", "public_exponent", 65537, "exponent"),
    *rejected("import_key update_key", "attributes.external_key", {"id": "a"}, "attributes.external_key"),
    *rejected("wrap", "aad", "AAAA"),
    *rejected(KEYS, "enabled", False),
    *rejected("create_key", "keyOps", ["verify"]),
    *rejected("create_key", "attributes.key_size", 4096),
    *rejected("create_key", "attributes.not_before", FUTURE),
    *rejected("create_key", "properties.attributes.exp", PAST),
    *rejected("create_key", "rotationPolicy", {"lifetimeActions": MONTHLY_ROTATION}),
    *rejected("create_key", "KTY", "EC-HSM"),
    *rejected("create_exportable_key", "immutable", True),
    *rejected("import_key", "key_ops", ["verify"]),
    *rejected("update_key", "key.key_ops", ["verify"]),
    *rejected("update_key", "key_size", 4096),
    *rejected("set_rotation_policy", "expiryTime", "P90D"),
    *rejected("set_rotation_policy", "lifetime_actions", MONTHLY_ROTATION),
    *accepted(KEYS, {"key_ops": [], "release_policy": None, "attributes": {"exp": None}, "enabled": True}),
    *accepted("create_key", {"tags": {"enabled": "no", "condition": "x"}, "newField": {"a": 1}}),
    *accepted("create_aes_key", {"crv": "P-256", "public_exponent": None}),
    *accepted("update_key", {"attributes": {"exportable": True, "key_size": 256, "created": 1}}),
    *accepted("encrypt", {"alg": "A128CBC", "iv": encode(bytes(16)), "aad": "AAAA"}),
    *accepted("wrap", {"aad": "", "iv": None}),
    # Secrets: as in Azure, exp and nbf are stored for the reader and do not prevent a read.
    *enforced(SECRETS, "attributes.enabled", False, gets("/secrets/s")),
    *rejected(SECRETS, "enabled", False),
    *rejected(SECRETS, "attributes.expires", PAST),
    # Roles
    *enforced("assign_vault_role", "properties.condition", CONDITION, user_reads_secret),
    *enforced("assign_vault_role", "properties.Condition", CONDITION, user_reads_secret),
    *rejected("assign_hsm_role", "properties.condition", CONDITION, "a condition requires"),
    *rejected("assign_vault_role", "properties.condition", "@Principal[id] StringEquals 'a'", "column 1"),
    *rejected(ASSIGNMENTS, "condition", CONDITION),
    *rejected(ASSIGNMENTS, "properties.scope", "/keys/one"),
    *rejected("assign_vault_role", "properties.delegatedManagedIdentityResourceId", "/subscriptions/s"),
    *accepted(ASSIGNMENTS, at("properties", {"condition": None, "conditionVersion": None, "scope": None})),
    *accepted(
        "assign_vault_role", at("properties", {"condition": "", "principalType": "Group", "description": "d"})
    ),
    *accepted("assign_hsm_role", at("properties.scope", "/")),
    *enforced(
        "define_role",
        "properties.permissions[0]",
        {"dataActions": [READ], "notDataActions": [READ]},
        role_lists_keys,
    ),
    *enforced(
        "define_role",
        "properties.permissions[0]",
        {"DataActions": [READ], "NotDataActions": [READ]},
        role_lists_keys,
    ),
    *rejected("define_role", "properties.permissions[0].condition", CONDITION),
    *rejected("define_role", "properties.permissions[0].notActions", [READ], "only data actions"),
    *rejected("define_role", "properties.assignableScopes", ["/keys/one"], "assignable"),
    *rejected("define_role", "properties.notDataActions", [READ]),
    # Access policies
    *rejected(POLICIES, "applicationId", OTHER, "properties.accessPolicies[0].applicationId"),
    *rejected(POLICIES, "tenantId", OTHER, "properties.accessPolicies[0].tenantId"),
    *rejected("put_policy", "ApplicationID", OTHER),
    *rejected("put_policy", "application_id", OTHER),
    *rejected("put_policy", "permissions.applicationId", OTHER),
    *accepted(POLICIES, {"applicationId": None}),
    *accepted("put_policy", {"applicationId": "", "permissions": {"storage": ["all"]}}),
    *enforced("put_policy", "permissions.secrets", ["get"], gets("/secrets")),
    *enforced("put_policy", "permissions.secrets", ["list"], gets("/secrets/s")),
    *enforced("put_policy", "permissions.keys", ["get"], gets("/keys")),
    *enforced("put_policy", "permissions.keys", ["list"], gets("/keys/k")),
    *enforced("put_policy", "permissions.certificates", ["get"], gets("/certificates")),
    *enforced("put_policy", "permissions.certificates", ["list"], gets("/certificates/c")),
    *enforced("put_policy", "permissions.certificates", ["getissuers"], gets("/certificates/issuers")),
    *enforced("put_policy", "permissions.certificates", ["listissuers"], gets("/certificates/issuers/i")),
    # Vaults: no caller is a trusted Azure service or in a virtual network, so those rules let nobody in.
    *enforced(VAULT_WRITES, "properties.networkAcls", DENY, OPEN),
    *enforced("put_vault", "properties.networkAcls", {"defaultAction": "Deny", "bypass": "None"}, OPEN),
    *enforced(
        "put_vault",
        "properties.networkAcls",
        {"defaultAction": "Deny", "virtualNetworkRules": [SUBNET]},
        OPEN,
    ),
    *enforced(VAULT_WRITES, "properties.NetworkACLs.DefaultAction", "deny", OPEN),
    *enforced(VAULT_WRITES, "properties.publicNetworkAccess", "Disabled", OPEN),
    *enforced("patch_policy_vault", "properties.enableRbacAuthorization", True, OPEN),
    *enforced("patch_policy_vault", "properties.accessPolicies", [], OPEN),
    *enforced(VAULT_WRITES, "properties.enablePurgeProtection", True, purges_vault),
    *enforced("put_vault", "properties.softDeleteRetentionInDays", 7, retains_90_days),
    *rejected("put_existing_vault patch_vault", "properties.softDeleteRetentionInDays", 7),
    *rejected(VAULT_WRITES, "properties.publicNetworkAccess", "SecuredByPerimeter"),
    *rejected(VAULT_WRITES, "properties.networkAcls.defaultAction", "Denied"),
    *rejected(VAULT_WRITES, "properties.networkAcls.ipRules", DENY["ipRules"], "networkAcls.defaultAction"),
    *rejected(VAULT_WRITES, "properties.tokenBindingParameters.mode", "Enforced"),
    *rejected("put_vault", "properties.tokenBindingParameters.minimumTokenBindingStrength", "Unattested"),
    *rejected(VAULT_WRITES, "networkAcls", DENY),
    *rejected("put_vault", "properties.network_acls", DENY),
    *rejected("put_vault", "properties.defaultAction", "Deny"),
    *rejected("recover_vault", "properties.networkAcls", DENY),
    *rejected("recover_vault", "properties.publicNetworkAccess", "Disabled"),
    *rejected("recover_vault", "properties.enablePurgeProtection", True),
    *rejected("recover_vault", "properties.enableRbacAuthorization", True),
    *rejected(
        "recover_vault",
        "properties.accessPolicies",
        [{"tenantId": TENANT, "objectId": OTHER, "permissions": {}}],
    ),
    *accepted(
        f"{VAULT_WRITES} recover_vault",
        at(
            "properties",
            {
                "accessPolicies": [],
                "enablePurgeProtection": None,
                "enableRbacAuthorization": False,
                "enabledForDeployment": False,
                "networkAcls": {"bypass": "AzureServices", "defaultAction": "Allow", "ipRules": []},
                "publicNetworkAccess": "enabled",
                "softDeleteRetentionInDays": 90,
                "tokenBindingParameters": {
                    "mode": "NotEnforced",
                    "minimumTokenBindingStrength": "NoValidation",
                },
            },
        ),
    ),
    # The Managed HSM
    *rejected("download_security_domain", "quorum", 3),
    *rejected("download_security_domain", "Required", 99, "required"),
    *rejected("connect_ekm", "serverSubjectCommonName", "ekm"),
    *rejected("connect_ekm", "connectivityMode", "PrivateEndpoint"),
]


@pytest.fixture
def new_scenario(pool, owner, request) -> Callable[[], Scenario]:
    return lambda: Scenario(pool, owner, request.getfixturevalue)


@pytest.fixture(scope="module")
def controls() -> set[Any]:
    """The pairs of request and probe that have shown the unrestricted behavior."""
    return set()


@pytest.mark.sampled(count=40, others="full")
@pytest.mark.parametrize("row", FIELDS, ids=lambda row: f"{row.verdict}-{row.request}-{row.field}")
def test_a_restriction_is_enforced_or_rejected(row: Row, new_scenario, controls) -> None:
    scenario = new_scenario()
    extra = row.extra
    reply = getattr(scenario, row.request)(extra(scenario) if callable(extra) else extra)
    if row.verdict == "rejected":
        assert (reply.status, reply.code) == (400, "BadParameter"), reply.value
        assert row.field in reply.value["error"]["message"]
        assert scenario.pool.records() == scenario.before
        return
    response = body_of(reply)
    if row.probe:
        assert not row.probe(scenario, response), "the field was dropped"
        if (row.request, row.probe) not in controls:
            control = new_scenario()
            assert row.probe(control, body_of(getattr(control, row.request)({}))), "the probe always fails"
            controls.add((row.request, row.probe))


@pytest.mark.parametrize(
    "patch",
    [
        {"tags": {"a": "b"}},
        {"properties": None},
        at("properties.networkAcls.bypass", "AzureServices"),
        at("properties.networkAcls.ipRules", [{"value": "198.51.100.1/32"}]),
        at("properties.networkAcls.defaultAction", ""),
        at("properties.networkAcls", {}),
        at("properties", dict.fromkeys(("networkAcls", "accessPolicies", "enablePurgeProtection", "sku"))),
        at("properties.sku.family", "A"),
    ],
    ids=json.dumps,
)
def test_a_vault_patch_keeps_what_it_leaves_out(new_scenario, patch: Any) -> None:
    scenario = new_scenario()
    properties = {
        **scenario.policies({}),
        "enableRbacAuthorization": False,
        "enablePurgeProtection": True,
        "networkAcls": {**DENY, "bypass": "AzureServices"},
        "sku": {"family": "A", "name": "premium"},
    }
    expected = body_of(scenario.put_vault({"properties": properties}))["properties"]
    if "198.51.100.1" in str(patch):
        expected = merged(expected, patch["properties"])
    assert body_of(scenario.call("PATCH", scenario.resource, patch))["properties"] == expected
    assert scenario.vault("GET", "/secrets").value["error"]["innererror"]["code"] == "ForbiddenByFirewall"


def test_a_key_patch_keeps_what_it_leaves_out(new_scenario) -> None:
    scenario = new_scenario()
    attributes = {"enabled": False, "exp": FUTURE, "nbf": PAST}
    policy = scenario.policy(immutable=True)
    before = body_of(
        scenario.create_exportable_key(
            {"attributes": attributes, "key_ops": ["verify"], "release_policy": policy}
        )
    )
    patch = {"attributes": {"enabled": None}, "key_ops": [], "release_policy": {}, "tags": None}
    after = body_of(scenario.call("PATCH", scenario.key, patch))
    assert after == merged(before, at("attributes.updated", after["attributes"]["updated"]))


def test_an_ekm_patch_keeps_what_it_leaves_out(new_scenario) -> None:
    scenario = new_scenario()
    before = body_of(scenario.connect_ekm({"server_subject_common_name": "pinned", "path_prefix": "/a"}))
    required = {name: before[name] for name in ("host", "server_ca_certificates")}
    assert body_of(scenario.call("PATCH", "/ekm", {**required, "path_prefix": "/b"})) == {
        **before,
        "path_prefix": "/b",
    }
    assert (
        "pinned" not in body_of(scenario.call("PATCH", "/ekm", {"server_subject_common_name": ""})).values()
    )


def test_an_ekm_patch_does_not_undo_a_concurrent_one(new_scenario, monkeypatch: pytest.MonkeyPatch) -> None:
    scenario = new_scenario()
    body_of(scenario.connect_ekm({}))
    record = ExternalKeys._record  # runs between the read and the commit

    def overtaken(*args: Any, **kwargs: Any) -> Any:
        monkeypatch.setattr(ExternalKeys, "_record", record)
        body_of(scenario.call("PATCH", "/ekm", {"server_subject_common_name": "pinned"}))
        return record(*args, **kwargs)

    monkeypatch.setattr(ExternalKeys, "_record", overtaken)
    after = body_of(scenario.call("PATCH", "/ekm", {"path_prefix": "/b"}))
    assert (after["server_subject_common_name"], after["path_prefix"]) == ("pinned", "/b")


def test_a_get_or_list_permission_still_allows_its_own_operation(new_scenario) -> None:
    scenario = new_scenario()
    body_of(scenario.put_policy({"permissions": {"keys": ["get"], "certificates": ["list", "getissuers"]}}))
    paths = ("/keys/k", "/deletedkeys/k", "/certificates", "/deletedcertificates", "/certificates/issuers/i")
    assert [scenario.vault("GET", path).status for path in paths] == [404, 404, 200, 200, 404]


@pytest.mark.parametrize("permissions", [None, [], [{}], [{"dataActions": []}]])
def test_a_role_without_actions_can_be_assigned_and_grants_nothing(new_scenario, permissions) -> None:
    """The Java SDK's setRoleDefinition(scope) creates such a role."""
    scenario = new_scenario()
    role = body_of(scenario.define_role(at("properties.permissions", permissions)))
    body_of(scenario.assign_hsm_role({}, role["name"]))
    assert scenario.user.call("GET", "/keys").status == 403


def test_the_largest_vault_fits_the_limit_on_values(new_scenario) -> None:
    permissions: dict[str, list[str]] = {}
    for name in PERMISSIONS:
        permissions.setdefault(name.partition("/")[0], []).append(name.partition("/")[2])
    entry = {"tenantId": TENANT, "objectId": OTHER, "applicationId": None, "permissions": permissions}
    body_of(new_scenario().put_vault(at("properties.accessPolicies", [entry] * limits.ACCESS_POLICIES_MAX)))


@pytest.mark.parametrize(
    "value",
    [b"[" * 300 + b"]" * 300, b"[" * 100_000, b"[" + b"[]," * 200_000 + b"0]", b"1e999", b'"\\ud800"'],
    ids=["deep", "deeper", "wide", "huge-number", "lone-surrogate"],
)
def test_a_pathological_body_is_a_400(new_scenario, value: bytes) -> None:
    """G8: a deeply nested value was stored with the vault, which then could not be rendered."""
    scenario = new_scenario()
    body_of(scenario.put_vault({}))
    for method in ("PUT", "PATCH"):
        assert scenario.call(method, scenario.resource, b'{"properties": {"sku": %b}}' % value).status == 400
    body_of(scenario.call("GET", scenario.resource))
