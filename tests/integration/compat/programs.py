"""For each rule, a program with the mistake and its corrected version.

They use Microsoft's SDK, unless it cannot make the mistake. Steps that depend on each other go to different
partitions.
"""

from __future__ import annotations

import http.client
import itertools
import json
import os
import ssl
import uuid
from collections.abc import Callable
from dataclasses import dataclass
from datetime import UTC, datetime, timedelta
from typing import Any

import requests
from azure.core.exceptions import ResourceNotFoundError
from azure.core.pipeline.transport import RequestsTransport
from azure.identity import ClientSecretCredential
from azure.keyvault.certificates import CertificateClient, CertificatePolicy
from azure.keyvault.keys import (
    JsonWebKey,
    KeyClient,
    KeyRotationLifetimeAction,
    KeyRotationPolicy,
    KeyVaultKey,
)
from azure.keyvault.secrets import SecretClient
from cryptography import x509
from cryptography.hazmat.primitives import hashes
from cryptography.hazmat.primitives.asymmetric import ec, rsa
from cryptography.hazmat.primitives.serialization import Encoding, NoEncryption, PrivateFormat

from hsm_pool.client.pool import Pool
from security_domain.encoding import encode
from tests.support import transfer_blobs
from tests.support.in_process.pool import InProcessPool
from tests.support.released_keys import policy as release_policy

VALUE = "correct-horse-battery"
POLL = {"_polling_interval": 0.02}
MANAGEMENT_SCOPE = "https://management.azure.com/.default"
VAULT_SCOPE = "https://vault.azure.net/.default"
JSON = {"Content-Type": "application/json"}
VAULT = {"tenantId": "00000000-0000-4000-8000-000000000001", "sku": {"family": "A", "name": "premium"}}
EC_POLICY = {"issuer": {"name": "Self"}, "x509_props": {"subject": "CN=web"}, "key_props": {"kty": "EC"}}


class Azure:
    """Clients for the current vault of a pool."""

    def __init__(self, pool: InProcessPool, administrator: Pool) -> None:
        self.pool, self.administrator = pool, administrator
        self.vault = ""
        self._numbers = itertools.count()
        self._rest = rest = pool.connection.rest
        self.session = requests.Session()
        self.session.trust_env = False
        self.credential = ClientSecretCredential(
            rest.tenant_id, rest.client_id, rest.client_secret, authority=rest.authority, **self._transport()
        )

    def enforce(self, *rules: str) -> None:
        """Change the rules that the partitions enforce."""
        for server in self.pool.servers:
            server.services.compatibility.strict_rules = rules

    def findings(self) -> set[str]:
        """Return the names of the rules that have findings."""
        return {finding.rule for finding in self.administrator.compat_findings()}

    def new_vault(self, sku: str) -> None:
        self.vault = f"vault-{next(self._numbers)}"
        self.administrator.create_vault(self.vault, administrators=[self._rest.client_id], sku=sku)

    def port(self, partition: int = 0) -> int:
        return int(self.pool.connection.partitions[partition].rest_endpoint.rpartition(":")[2])

    def url(self, partition: int = 0) -> str:
        return f"https://{self.vault}.vault.localhost:{self.port(partition)}"

    def secrets(self, partition: int = 0, **options: Any) -> SecretClient:
        return SecretClient(self.url(partition), self.credential, **self._transport(), **options)

    def keys(self, partition: int = 0, **options: Any) -> KeyClient:
        return KeyClient(self.url(partition), self.credential, retry_total=0, **self._transport(), **options)

    def certificates(self, partition: int = 0) -> CertificateClient:
        return CertificateClient(self.url(partition), self.credential, **self._transport())

    def authorization(self, scope: str = VAULT_SCOPE) -> dict[str, str]:
        return {"Authorization": f"Bearer {self.credential.get_token(scope).token}"}

    def send(self, method: str, path: str, body: Any = None, **options: Any) -> Any:
        """Send a request as a hand-written client does, and return the JSON response."""
        url = path if path.startswith("https:") else f"{self.url()}{path}?api-version=7.6"
        headers = {**self.authorization(options.get("scope", VAULT_SCOPE)), **options.get("headers", JSON)}
        data = None if body is None else json.dumps(body).encode()
        response = self.session.request(method, url, data=data, headers=headers, verify=self._rest.ca_file)
        response.raise_for_status()
        return response.json() if response.content else None

    def manage(self, method: str, body: Any, child: str = "", scope: str = MANAGEMENT_SCOPE) -> Any:
        """Send a Resource Manager request for the vault or one of its children."""
        vault = f"/subscriptions/s/resourceGroups/g/providers/Microsoft.KeyVault/vaults/{self.vault}"
        url = f"https://localhost:{self.port()}{vault}{child}?api-version=2023-07-01"
        return self.send(method, url, body, scope=scope)

    def _transport(self) -> dict[str, Any]:
        options = {"session_owner": False, "connection_verify": self._rest.ca_file}
        return {"transport": RequestsTransport(session=self.session, **options)}


class WrongResult(Exception):
    """A program ran to its end, but computed something else than its author expected."""


@dataclass(frozen=True)
class Case:
    """``program(azure, correct)`` makes the mistake unless ``correct`` is true."""

    rule: str
    program: Callable[[Azure, bool], None]
    status: int | None
    """The HTTP status that the mistake gets in strict mode; None if it leads to a wrong result instead."""
    text: str = ""
    """Part of that response."""


CASES: list[Case] = []


def case(rule: str, status: int | None, text: str = "") -> Callable[[Any], None]:
    return lambda program: CASES.append(Case(rule, program, status, text))


@case("async-delete", 409, "ObjectIsBeingDeleted")
def purge_after_delete(azure: Azure, correct: bool) -> None:
    azure.secrets().set_secret("db-password", VALUE)
    poller = azure.secrets().begin_delete_secret("db-password", **POLL)
    poller.wait() if correct else poller.result()  # result() does not wait
    azure.secrets(1).purge_deleted_secret("db-password")


@case("async-recover", 409, "ObjectIsBeingRecovered")
def update_after_recover(azure: Azure, correct: bool) -> None:
    azure.keys().create_ec_key("signer")
    azure.keys().begin_delete_key("signer", **POLL).wait()
    poller = azure.keys(1).begin_recover_deleted_key("signer", **POLL)
    if correct:
        poller.wait()
    azure.keys(2).update_key_properties("SIGNER", tags={"state": "recovered"})


@case("async-purge", 409, "ObjectIsBeingDeleted")
def restore_after_purge(azure: Azure, correct: bool) -> None:
    secrets = azure.secrets()
    secrets.set_secret("db-password", VALUE)
    backup = secrets.backup_secret("db-password")
    secrets.begin_delete_secret("db-password", **POLL).wait()
    secrets.purge_deleted_secret("db-password")
    while correct:
        try:
            azure.secrets(1).get_deleted_secret("db-password")
        except ResourceNotFoundError:
            break
    azure.secrets(2).restore_secret_backup(backup)


@case("async-issuance", 404, "SecretNotFound")
def download_after_create(azure: Azure, correct: bool) -> None:
    if correct:
        policy = CertificatePolicy("Self", subject="CN=web", key_type="EC")
        assert azure.certificates().begin_create_certificate("web", policy, **POLL).result().cer
    else:  # the SDK would start polling at once, in a thread
        azure.send("POST", "/certificates/web/create", {"policy": EC_POLICY})
    assert azure.secrets(1).get_secret("web").value


@case("standard-sku", 403, "HardwareKeysNotSupported")
def hsm_key_in_a_standard_vault(azure: Azure, correct: bool) -> None:
    azure.new_vault("standard")
    azure.keys().create_ec_key("signer", hardware_protected=not correct)


@case("vault-key-types", 400)
def software_aes_key(azure: Azure, correct: bool) -> None:
    azure.keys().create_oct_key("sealer", hardware_protected=correct)


@case("vault-secure-wrap", 400)
def secure_unwrap_in_a_vault(azure: Azure, correct: bool) -> None:
    key: dict[str, Any] = {"kty": "EC"}
    if not correct:
        key = {
            "kty": "RSA",
            "key_ops": ["secureUnwrapKey"],
            "release_policy": {"data": encode(release_policy().data)},
        }
    azure.send("POST", "/keys/wrapping/create", key)


@case("token-audience", 401, "AKV10022")
def token_for_storage(azure: Azure, correct: bool) -> None:
    azure.send("GET", "/secrets", scope=VAULT_SCOPE if correct else "https://storage.azure.com/.default")


@case("management-host", 400, "use az role assignment")
def assign_a_vault_role_at_the_hsm(azure: Azure, correct: bool) -> None:
    scope = f"/subscriptions/s/resourceGroups/g/providers/Microsoft.KeyVault/vaults/{azure.vault}"
    path = f"{scope}/providers/Microsoft.Authorization/roleAssignments/{uuid.uuid4()}"
    secrets_user = "4633458b-17de-408a-b874-0445c86b69e6"
    azure.send(
        "PUT",
        f"https://localhost:{azure.port()}{path}?api-version=2022-04-01",
        {"properties": {"roleDefinitionId": secrets_user, "principalId": str(uuid.uuid4())}},
        scope="https://management.azure.com/.default",
        headers={**JSON, "Host": "management.azure.com" if correct else "Contoso.managedhsm.azure.net:443"},
    )


@case("version-order", None)
def last_version_as_newest(azure: Azure, correct: bool) -> None:
    secrets = azure.secrets()
    versions = [secrets.set_secret("db-password", VALUE).properties.version]
    while versions[-1] == max(versions):  # ids are random: continue until the mistake matters
        versions.append(secrets.set_secret("db-password", VALUE).properties.version)
    listed = [entry.version for entry in secrets.list_properties_of_secret_versions("db-password")]
    newest = secrets.get_secret("db-password").properties.version if correct else listed[-1]
    if newest != versions[-1]:
        raise WrongResult


@case("empty-pages", None)
def stop_at_an_empty_page(azure: Azure, correct: bool) -> None:
    azure.secrets().set_secret("db-password", VALUE)
    names: list[str] = []
    for page in azure.secrets().list_properties_of_secrets().by_page():
        found = [entry.name for entry in page]
        if not found and not correct:
            break
        names += found
    if names != ["db-password"]:
        raise WrongResult


@case("throttling", 429, "VaultRequestTypeLimitReached")
def eleven_hsm_keys_at_once(azure: Azure, correct: bool) -> None:
    keys = azure.keys()
    for number in range(10 if correct else 11):
        keys.create_ec_key(f"tenant-{number}", hardware_protected=True)


@case("content-type", 415)
def body_without_a_type(azure: Azure, correct: bool) -> None:
    azure.send("PUT", "/secrets/db-password", {"value": VALUE}, headers=JSON if correct else {})


@case("content-length", 411)
def post_without_a_length(azure: Azure, correct: bool) -> None:
    azure.secrets().set_secret("db-password", VALUE)
    context = ssl.create_default_context(cafile=azure.pool.connection.rest.ca_file)
    connection = http.client.HTTPSConnection(
        azure.url().removeprefix("https://"), context=context, timeout=60
    )
    try:
        connection.putrequest("POST", "/secrets/db-password/backup?api-version=7.6")
        for name, value in {**azure.authorization(), **({"Content-Length": "0"} if correct else {})}.items():
            connection.putheader(name, value)
        connection.endheaders()
        received, response = connection.getresponse(), requests.Response()
        response.status_code, response._content = received.status, received.read()
        response.raise_for_status()
    finally:
        connection.close()


@case("rotation-lead-time", 400)
def rotate_one_day_before_expiry(azure: Azure, correct: bool) -> None:
    azure.keys().create_ec_key("signer")
    action = KeyRotationLifetimeAction("Rotate", time_before_expiry="P7D" if correct else "P6D")
    policy = KeyRotationPolicy(lifetime_actions=[action], expires_in="P90D")
    azure.keys().update_key_rotation_policy("signer", policy)


@case("pem-pkcs8", 400)
def import_a_traditional_key(azure: Azure, correct: bool) -> None:
    key, name = ec.generate_private_key(ec.SECP256R1()), x509.Name.from_rfc4514_string("CN=web")
    now = datetime.now(UTC)
    builder = x509.CertificateBuilder(name, name, key.public_key(), 1, now, now + timedelta(days=365))
    form = PrivateFormat.PKCS8 if correct else PrivateFormat.TraditionalOpenSSL
    pem = key.private_bytes(Encoding.PEM, form, NoEncryption())
    pem += builder.sign(key, hashes.SHA256()).public_bytes(Encoding.PEM)
    policy = CertificatePolicy(content_type="application/x-pem-file")
    azure.certificates().import_certificate("web", pem, policy=policy)


@case("private-ip-rules", 400)
def allow_a_private_network(azure: Azure, correct: bool) -> None:
    rules = {"defaultAction": "Deny", "ipRules": [{"value": "203.0.113.0/24" if correct else "10.1.0.0/16"}]}
    azure.manage("PATCH", {"properties": {"networkAcls": rules}})


@case("protection-false", 400, "cannot be set to false")
def switch_off_purge_protection(azure: Azure, correct: bool) -> None:
    azure.manage("PATCH", {"properties": {"enablePurgeProtection": None if correct else False}})


@case("vault-required-fields", 400, "valid accessPolicies")
def omit_the_access_policies(azure: Azure, correct: bool) -> None:
    properties = {**VAULT, "enableRbacAuthorization": False, "accessPolicies": [] if correct else None}
    azure.manage("PUT", {"location": "westeurope", "properties": properties})


@case("vault-location", 409, "InvalidResourceLocation")
def move_a_vault(azure: Azure, correct: bool) -> None:
    azure.manage("PUT", {"location": "westeurope", "properties": VAULT})
    azure.manage("PUT", {"location": "West Europe" if correct else "eastus", "properties": VAULT})


@case("recovered-roles", None)
def rely_on_recovered_roles(azure: Azure, correct: bool) -> None:
    assignments = "/secrets/db-password/providers/Microsoft.Authorization/roleAssignments"
    name, secrets_user = str(uuid.uuid4()), "4633458b-17de-408a-b874-0445c86b69e6"
    assignment = {"properties": {"principalId": str(uuid.uuid4()), "roleDefinitionId": secrets_user}}
    azure.manage("PUT", assignment, f"{assignments}/{name}")
    if correct:
        azure.manage("DELETE", None, f"{assignments}/{name}")
    azure.manage("DELETE", None)
    azure.manage("PUT", {"location": "westeurope", "properties": {**VAULT, "createMode": "recover"}})
    azure.secrets(1).set_secret("db-password", VALUE)  # the vault's first administrator keeps its role
    if correct:
        azure.manage("PUT", assignment, f"{assignments}/{name}")
    if name not in [item["name"] for item in azure.manage("GET", None, assignments)["value"]]:
        raise WrongResult


@case("cross-tenant-protection", 400, "another tenant")
def move_a_protected_vault(azure: Azure, correct: bool) -> None:
    vault = azure.manage("PATCH", {"properties": {"enableCrossTenantAccessProtection": True}})
    tenant = (vault["properties"] if correct else VAULT)["tenantId"]
    vault = azure.manage("PUT", {"location": "westeurope", "properties": {**VAULT, "tenantId": tenant}})
    assert vault["properties"]["enableCrossTenantAccessProtection"] is True


@case("import-key-expiry", 403)
def slow_key_transfer(azure: Azure, correct: bool) -> None:
    kek: KeyVaultKey = azure.keys().create_rsa_key("kek", hardware_protected=True, key_operations=["import"])
    public = rsa.RSAPublicNumbers(int.from_bytes(kek.key.e), int.from_bytes(kek.key.n)).public_key()
    blob = transfer_blobs.blob(kek.id, transfer_blobs.ciphertext(public, os.urandom(32)))
    azure.administrator.advance_clock("47h" if correct else "49h")
    azure.keys().import_key("sealer", JsonWebKey(kty="oct-HSM", t=blob), hardware_protected=True)


@case("import-key-type", 400)
def transfer_with_the_wrong_curve(azure: Azure, correct: bool) -> None:
    kek: KeyVaultKey = azure.keys().create_rsa_key("kek", hardware_protected=True, key_operations=["import"])
    public = rsa.RSAPublicNumbers(int.from_bytes(kek.key.e), int.from_bytes(kek.key.n)).public_key()
    key = ec.generate_private_key(ec.SECP384R1())
    der = key.private_bytes(Encoding.DER, PrivateFormat.PKCS8, NoEncryption())
    blob = transfer_blobs.blob(kek.id, transfer_blobs.ciphertext(public, der))
    declared = JsonWebKey(kty="EC-HSM", crv="P-384" if correct else "P-256", t=blob)
    azure.keys().import_key("signer", declared, hardware_protected=True)


@case("api-version", 400)
def unpublished_version(azure: Azure, correct: bool) -> None:
    azure.secrets(api_version="2025-07-01" if correct else "2024-01-01").set_secret("db-password", VALUE)


@case("api-features", 400)
def rotate_with_an_old_version(azure: Azure, correct: bool) -> None:
    keys = azure.keys(api_version="7.3" if correct else "7.2")
    keys.create_ec_key("signer")
    keys.rotate_key("signer")


@case("data-action", 403, "ForbiddenByRbac")
def read_contacts_as_a_reader(azure: Azure, correct: bool) -> None:
    azure.send("PUT", "/certificates/contacts", {"contacts": [{"email": "team@example.com"}]})
    scope = f"/vaults/{azure.vault}"
    (own,) = azure.administrator.list_role_assignments(scope)
    azure.administrator.delete_role_assignment(own.name, scope)
    reader, officer = "21090545-7ca7-4776-b22c-e363652d74d2", "a4417e6f-fecd-4de8-b567-7b0420556985"
    azure.administrator.create_role_assignment(own.principal_id, officer if correct else reader, scope)
    azure.certificates(1).get_contacts()


@case("cbc-iv", 400, "without an iv")
def encrypt_with_cbc(azure: Azure, correct: bool) -> None:
    azure.send("POST", "/keys/aes/create", {"kty": "oct-HSM"})
    body = {"alg": "A256CBCPAD", "value": "dGV4dA"}
    if correct:
        body["iv"] = "A" * 22
    azure.send("POST", "/keys/aes/encrypt", body)


@case("required-fields", 400, "required field value")
def decrypt_an_empty_ciphertext(azure: Azure, correct: bool) -> None:
    azure.send("POST", "/keys/aes/create", {"kty": "oct-HSM"})
    encrypted = azure.send("POST", "/keys/aes/encrypt", {"alg": "A256GCM", "value": ""})
    body = {"alg": "A256GCM", "iv": encrypted["iv"], "tag": encrypted["tag"]}
    if correct:
        body["value"] = ""
    azure.send("POST", "/keys/aes/decrypt", body)
