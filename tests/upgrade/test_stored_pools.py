"""The current program opens and uses everything that a release has stored, in the same directories.

The tests share each pool. Content that any of them changes is compared with the ``snapshot`` fixture.
"""

from __future__ import annotations

import base64
import copy
import json
import shutil
import socket
import ssl
from collections.abc import Callable, Iterator
from pathlib import Path
from types import SimpleNamespace
from typing import Any, cast

import pytest
from cryptography import x509
from cryptography.hazmat.primitives.asymmetric import rsa
from cryptography.hazmat.primitives.serialization import pkcs12
from google.protobuf.json_format import MessageToDict

from hsm_pool import __version__
from hsm_pool.client.azure import ca_bundles
from hsm_pool.client.connection import load_connection
from hsm_pool.client.payment import PaymentHost
from hsm_pool.client.pool import Pool
from hsm_pool.client.tokens import development_attestation
from hsm_pool.data_directory.development_client import object_id
from hsm_pool.errors import KeyNotUsable, KeyReleaseRefused, PermissionDenied, VaultReadOnly
from hsm_pool.partition.core.access.roles import CRYPTO_USER
from hsm_pool.pkcs11.constants import ObjectClass
from mhsm.crypto.v1 import crypto_pb2
from tests.support import pkcs11_caller
from tests.support.gateway_client import GatewayClient
from tests.support.rest_client import RestClient
from tests.support.running_pool import RunningPool, mhsm, until
from tests.support.webhook import Webhook
from tests.upgrade import control_plane_content as shop
from tests.upgrade import make_content, resource_content, token_content, vault_content
from tests.upgrade.payment_content import CHECK_DIGITS, LONG_LABEL, ask
from tests.upgrade.released import LATEST, RELEASES
from tests.upgrade.resource_content import DELETED_HSM, GROUP, HSM, KEY, LOCATION, PROVIDER, Cloud
from tests.upgrade.rest_content import Application
from tests.upgrade.stored_pool import PoolKind, StoredPool, kept, share
from tests.upgrade.vault_content import DIGEST, LEGACY, MAIN

pytestmark = [
    pytest.mark.pool,
    pytest.mark.slow,
    pytest.mark.independent(by="created"),
    pytest.mark.sampled("created.release", "created.seal"),
    pytest.mark.timeout(1200),
]

KINDS = [PoolKind(release, seal) for release in RELEASES for seal in ("attended", "platform")]
BY_DEFAULT = PoolKind(LATEST, "platform")
"""--full adds one pool of each other release, and --soak the remaining pools."""


def pools(wanted: Callable[[PoolKind], bool], others: Any = pytest.mark.full) -> pytest.MarkDecorator:
    """Run a test on some of the stored pools."""
    chosen = [
        pytest.param(kind, id=str(kind), marks=[] if kind == BY_DEFAULT else [others])
        for kind in filter(wanted, KINDS)
    ]
    return pytest.mark.parametrize("created", chosen, indirect=True, scope="module")


def has_test_controls(kind: PoolKind) -> bool:
    return kind.release.has_cloud and kind.seal == "platform"


all_pools = pools(lambda _: True)
attended_pools = pools(lambda kind: kind.seal == "attended")
platform_pools = pools(lambda kind: kind.seal == "platform")
pools_with_vaults = pools(lambda kind: kind.release.has_vaults)
pools_with_cloud = pools(lambda kind: kind.release.has_cloud)
pools_with_test_controls = pools(has_test_controls)
"""These also have resource groups and a second Managed HSM."""
pools_with_documents = pools(lambda kind: kind.release.has_documents and kind.seal == "platform")
DAY_SECONDS = 86_400


def lost(old: dict[str, Any], new: dict[str, Any]) -> dict[str, Any]:
    """Return the entries that are missing or changed."""
    return {name: (value, new.get(name)) for name, value in old.items() if not kept(value, new.get(name))}


def read_objects(stored: StoredPool) -> dict[str, Any]:
    """Read all keys, roles and vault objects, in the form of ``stored.content``."""
    with stored.client() as pool, stored.client("administrator") as administrator:
        vaults = vault_content.read(pool, administrator) if "vaults" in stored.content else {}
        return {**make_content.held(pool, administrator), "vaults": vaults}


def assert_same_keys_and_roles(before: dict[str, Any], after: dict[str, Any]) -> None:
    for part in ("keys", "versions", "deleted", "policy", "roles", "assignments"):
        assert lost(before[part], after[part]) == {}, part
    for part in ("keys", "versions"):
        assert after[part].keys() == before[part].keys()


def with_moved_principals(content: dict[str, Any], source: Path, target: Path) -> dict[str, Any]:
    """Give the two built-in principals their ids in the target pool, as a restore from another pool does."""
    pool_ids = [
        json.loads((directory / "mhsm/pool.json").read_text())["pool_id"] for directory in (source, target)
    ]
    text = json.dumps(content)
    for name in ("development", "administrator"):
        old_id, new_id = (object_id(pool_id, name) for pool_id in pool_ids)
        text = text.replace(old_id, new_id)
    return json.loads(text)


def assert_same_payment_responses(stored: StoredPool) -> None:
    """Compute check values and encrypt with the keys that a host stored under the old program's LMKs."""
    before = stored.content["payment"]["responses"]
    with PaymentHost.connect(stored.data) as host:
        assert {request: ask(host, request) for request in before} == before


def opened(pool: Pool, entry: dict[str, str]) -> bytes:
    """Decrypt or unwrap an earlier output; for a signature, verify it and return what was signed."""
    key, algorithm = entry["key"], entry["algorithm"]
    given, result = base64.b64decode(entry["given"]), base64.b64decode(entry["made"])
    if entry["what"] == "sign":
        pool.verify(key, algorithm, given, result)
        return given
    if entry["what"] == "encrypt":
        return pool.decrypt(key, algorithm, crypto_pb2.Ciphertext.FromString(result))
    return pool.unwrap_key(key, algorithm, result)


@pytest.fixture(scope="module")
def snapshot(created: StoredPool) -> dict[str, Any]:
    """What the current program reads directly after the upgrade, before any test changes the pool."""
    created.upgrade()
    before, after = created.content, read_objects(created)
    if "vaults" in before:
        after["documents"] = Application(before["environment"]).documents()
        with token_content.server(created.data) as call:
            after["token_objects"] = {
                label: token_content.objects(call, token_content.log_in(call, token["slot"], before["pin"]))
                for label, token in before["tokens"].items()
            }
    if "resources" in before:
        cloud = shop.ControlPlane(created.data)
        cloud.variables = before["resources"]["variables"]  # the old output of mhsm env --proxy
        after["resources"] = cloud.documents(second_hsm="hsm" in before["resources"])
        after["secret"] = cloud.ask("GET", resource_content.SECRET)["value"]
        with created.client("administrator") as administrator:
            after["clock"] = administrator.get_clock()
        if "control_plane" in before:
            after["control_plane"] = {path: cloud.read(path) for path in before["control_plane"]["documents"]}
    return after


@pytest.fixture(scope="module")
def stored(created: StoredPool, snapshot: dict[str, Any]) -> StoredPool:
    """The pool, running with the current program."""
    return created


@pytest.fixture(scope="module")
def control_plane(stored: StoredPool) -> shop.ControlPlane:
    return shop.ControlPlane(stored.data)


@pytest.fixture
def rolled_back(stored: StoredPool) -> Iterator[None]:
    with stored.rolled_back():
        yield


@all_pools
def test_the_current_version_starts_the_pool(created: StoredPool) -> None:
    created.upgrade()
    with created.client() as pool:
        pool.sign("keys/p-256", "ES256", bytes(32))
    assert (created.data / "last-version").read_text() == f"{__version__}\n"


@all_pools
def test_keys_versions_and_roles_are_unchanged(stored: StoredPool, snapshot: dict[str, Any]) -> None:
    assert_same_keys_and_roles(stored.content, snapshot)


@pools_with_vaults
def test_vaults_secrets_and_certificates_are_unchanged(stored: StoredPool, snapshot: dict[str, Any]) -> None:
    before, after = stored.content["vaults"], snapshot["vaults"]
    kinds = "vault secret value certificate policy operation key issuer contact deleted"
    assert {name.split()[0] for name in before} == set(kinds.split())
    with stored.client() as pool:
        pool.verify(
            f"{MAIN}/keys/orders", "ES256", DIGEST, (stored.directory / "orders.signature").read_bytes()
        )
    assert lost(before, after) == {}
    assert after.keys() == before.keys()


@pools_with_test_controls
def test_resource_groups_tags_and_resources_are_unchanged(
    stored: StoredPool, snapshot: dict[str, Any]
) -> None:
    # The type of a deleted Managed HSM now has Azure's letter case.
    before = json.dumps(stored.content["resources"]["documents"])
    before = before.replace(
        '"Microsoft.KeyVault/deletedManagedHSMs"', '"Microsoft.Keyvault/deletedManagedHSMs"'
    )
    assert lost(json.loads(before), snapshot["resources"]) == {}
    assert snapshot["secret"] == "stored before"


@pools_with_documents
def test_resources_deployments_and_directory_objects_are_unchanged(
    stored: StoredPool, snapshot: dict[str, Any]
) -> None:
    before = stored.content["control_plane"]["documents"]
    assert len(before) > 30
    assert lost(before, snapshot["control_plane"]) == {}


@pools_with_documents
def test_a_web_app_keeps_its_readers_its_identity_and_its_lock(
    stored: StoredPool, control_plane: shop.ControlPlane, monkeypatch: pytest.MonkeyPatch
) -> None:
    """The readers sign in with stored credentials, and get their roles from a group."""
    allowed = (shop.SECRET, control_plane.subscription + shop.SITE)
    denied = ("https://main.vault.azure.net/secrets/password", control_plane.subscription + shop.ACCOUNT)
    for credential in stored.content["control_plane"]["credentials"]:
        assert [control_plane.status_as(credential, url) for url in allowed + denied] == [200, 200, 403, 403]

    monkeypatch.setenv("PASSWORD", f"@Microsoft.KeyVault(SecretUri={shop.SECRET})")
    run = mhsm("run", "--data-dir", str(stored.data), "--identity", "storefront", "printenv", "PASSWORD")
    assert run.stdout == "deployed\n"

    reply = control_plane.call("DELETE", control_plane.subscription + shop.SITE)
    assert (reply.status, reply.value["error"]["code"]) == (409, "ScopeLocked")
    control_plane.ask("DELETE", shop.LOCK)
    control_plane.ask("DELETE", shop.SITE)


@pools_with_documents
def test_a_failover_still_blocks_changes(stored: StoredPool) -> None:
    with stored.client() as pool, pytest.raises(VaultReadOnly):
        pool.set_secret("vaults/standby/secrets/password", "value")


@pytest.mark.full
@pytest.mark.needs("azurite")
@pools_with_documents
def test_blobs_are_unchanged(control_plane: shop.ControlPlane) -> None:
    assert control_plane.blob("GET", shop.BLOB).value == [1, 2]


@pytest.mark.full
@pools(has_test_controls, others=pytest.mark.soak)  # with this test, a pool's whole group needs two slots
@pytest.mark.pool(count=2)
def test_a_deleted_managed_hsm_recovers_with_its_keys(stored: StoredPool) -> None:
    before, cloud = stored.content["resources"], Cloud(stored.data)
    check_name = f"{PROVIDER}/checkMhsmNameAvailability"
    assert not cloud.ask("POST", check_name, {"name": "second"})["nameAvailable"]
    cloud.ask("PUT", GROUP, LOCATION)  # another test deletes the group
    cloud.ask("PUT", HSM, {**LOCATION, "properties": {"createMode": "recover"}})
    hsm = copy.deepcopy(before["hsm"])
    hsm.get("systemData", {}).pop("lastModifiedAt", None)  # the recovery is a write
    assert lost(hsm, cloud.wait_for_hsm("Active")) == {}
    assert lost(before["key"], cloud.ask("GET", KEY)) == {}
    signed = {"alg": "ES256", "digest": resource_content.DIGEST, "value": before["signature"]}
    assert cloud.ask("POST", f"{KEY}/verify", signed)["value"] is True
    cloud.ask("DELETE", HSM)
    cloud.ask("POST", f"{DELETED_HSM}/purge")
    assert cloud.ask("POST", check_name, {"name": "second"})["nameAvailable"]


@pools_with_test_controls
def test_a_stored_resource_group_is_updated_and_deleted_with_its_vault(stored: StoredPool) -> None:
    cloud = Cloud(stored.data)
    registered = cloud.ask("POST", f"{PROVIDER}/register")
    assert registered == cloud.ask("GET", PROVIDER)
    assert registered in cloud.ask("GET", "/providers")["value"]
    assert cloud.ask("PATCH", GROUP, {"tags": {"team": "audit"}})["tags"] == {"team": "audit"}
    assert cloud.ask("PUT", GROUP, LOCATION)["name"] == "Bank"
    cloud.ask("HEAD", GROUP)
    cloud.ask("DELETE", GROUP)
    assert cloud.call("HEAD", cloud.subscription + GROUP).status == 404
    assert "ledger" in {vault["name"] for vault in cloud.ask("GET", f"{PROVIDER}/deletedVaults")["value"]}


@pools_with_cloud
def test_a_role_condition_decides_as_before(stored: StoredPool) -> None:
    """The role is assigned on the whole vault, with a condition that names one secret."""
    with stored.client("conditional") as conditional:
        assert conditional.get_secret(f"{MAIN}/secrets/password").value.decode() == "zweites Paßwort\n"
        with pytest.raises(PermissionDenied):
            conditional.get_secret(f"{MAIN}/secrets/default")


@pools_with_cloud
def test_lmks_ceremonies_and_key_blocks_are_unchanged(stored: StoredPool) -> None:
    (status,) = stored.commands("mhsm payment status --json")
    assert lost(stored.content["payment"]["status"], json.loads(status)) == {}
    assert_same_payment_responses(stored)


@pools_with_cloud
def test_old_key_blocks_are_imported_exported_and_translated(stored: StoredPool) -> None:
    """The officers' old authorization allows the import and the export."""
    before = stored.content["payment"]
    zone_key, exported, old = before["zone_key"], before["exported"], before["under_old_lmk"]
    with PaymentHost.connect(stored.data) as host:
        for request in (
            f"A6FFF{zone_key}{exported[:-CHECK_DIGITS]}S",
            f"A8FFF{zone_key}{before['labelled']}R",
        ):
            response = ask(host, request)
            assert LONG_LABEL in response
            assert response[-CHECK_DIGITS:] == exported[-CHECK_DIGITS:]
        translated = ask(host, f"BWFFF{old[:-CHECK_DIGITS]}")
        assert ask(host, f"BUFFF{translated}") == old[-CHECK_DIGITS:]


@pools_with_vaults
def test_the_gateway_serves_the_stored_keys_and_vaults(stored: StoredPool) -> None:
    """A pool from before the gateway gains one."""
    client = GatewayClient(stored.data)
    assert client.call("GET", "https://contoso.managedhsm.azure.net/keys/p-256").status == 200
    assert client.call("GET", "https://main.vault.azure.net/keys/orders").status == 200
    vaults = client.call("GET", f"{client.subscription}/providers/Microsoft.KeyVault/vaults").value["value"]
    assert "https://main.vault.azure.net/" in {vault["properties"]["vaultUri"] for vault in vaults}


@pools_with_vaults
def test_rest_works_with_the_old_output_of_mhsm_env(stored: StoredPool, snapshot: dict[str, Any]) -> None:
    """The URL, the credentials and the CA bundle still work, and the responses keep their fields."""
    environment = stored.content["environment"]
    application = Application(environment)
    # A vault without a tenant showed the subscription in the request's path. It now shows the pool's tenant.
    tenant = application.request("GET", "/tenants")[1]["value"][0]["tenantId"]
    before = json.dumps(stored.content["documents"]).replace('"tenantId": "any"', f'"tenantId": "{tenant}"')
    assert lost(json.loads(before), snapshot["documents"]) == {}
    assert application.request("PUT", "/secrets/later", {"value": "new"}, vault="main")[0] == 200
    assert application.request("GET", "/secrets", vault="firewalled")[0] == 403, "only 10.0.0.0/8"
    (printed,) = stored.commands("mhsm env --json")
    # A trust variable may name another file, which adds the CAs of this machine's own variables.
    pool_ca = (stored.data / "pki/client-ca.crt").read_text()
    for name, (_, bundle) in lost(environment, json.loads(printed)).items():
        assert name in ca_bundles.VARIABLES
        assert pool_ca in Path(bundle).read_text()


@pools_with_vaults
def test_pkcs11_slots_pins_and_objects_are_unchanged(stored: StoredPool, snapshot: dict[str, Any]) -> None:
    with token_content.server(stored.data) as call:
        for label in token_content.TOKENS:
            before = stored.content["tokens"][label]
            session = token_content.log_in(call, before["slot"], stored.content["pin"])
            assert set(before["objects"]) - set(snapshot["token_objects"][label]) == set()
            (public,), (private,), (_,) = (
                pkcs11_caller.found(call, session, label=token_content.LABEL, **{"class": kind})
                for kind in (ObjectClass.PUBLIC_KEY, ObjectClass.PRIVATE_KEY, ObjectClass.CERTIFICATE)
            )
            for signature in (bytes.fromhex(before["signature"]), pkcs11_caller.sign(call, session, private)):
                pkcs11_caller.verify(call, session, public, signature)
            if label == "managed-hsm":
                (key,) = pkcs11_caller.found(call, session, label=b"token-aes")
                call("DecryptInit", session, token_content.GCM_WITHOUT_IV, key)
                ciphertext = bytes.fromhex(before["ciphertext"])
                assert call("Decrypt", session, ciphertext, pkcs11_caller.SPACE) == pkcs11_caller.TEXT


@pools_with_vaults
def test_vault_roles_and_access_policies_decide_as_before(stored: StoredPool) -> None:
    with stored.client("reports") as reports:
        assert reports.get_secret(f"{MAIN}/secrets/password").value.decode() == "zweites Paßwort\n"
        assert reports.get_secret(f"{LEGACY}/secrets/password").value.decode() == LEGACY
        with pytest.raises(PermissionDenied):
            reports.get_secret(f"{MAIN}/secrets/default")
        with pytest.raises(PermissionDenied):
            list(reports.list_secrets("legacy"))
        for vault in (MAIN, LEGACY):
            with pytest.raises(PermissionDenied):
                reports.set_secret(f"{vault}/secrets/password", "changed")


@pools_with_vaults
def test_deleted_vault_objects_recover_and_their_backups_restore(stored: StoredPool) -> None:
    with stored.client() as pool, stored.client("administrator") as administrator:
        administrator.recover_deleted_vault("removed")
        assert pool.get_secret("vaults/removed/secrets/password").value == b"vaults/removed"
        pool.recover_deleted_secret(f"{MAIN}/secrets/deleted-secret")
        pool.restore_secret("main", (stored.directory / "secret.backup").read_bytes())
        pool.recover_deleted_certificate(f"{MAIN}/certificates/deleted")
        pool.restore_certificate("main", (stored.directory / "certificate.backup").read_bytes())
        pool.restore_secret("removed", (stored.directory / "secret.backup").read_bytes())
        assert pool.get_secret("vaults/removed/secrets/saved-secret").value == b"saved-secret"
        pool.restore_certificate("removed", (stored.directory / "certificate.backup").read_bytes())
        pool.sign("vaults/removed/keys/saved", "ES256", DIGEST)
        for name in ("deleted", "saved"):
            assert pool.get_secret(f"{MAIN}/secrets/{name}-secret").value.decode() == f"{name}-secret"
            pfx = pkcs12.load_pkcs12(base64.b64decode(pool.get_secret(f"{MAIN}/secrets/{name}").value), None)
            assert pfx.key
            assert pfx.cert
            assert pfx.cert.certificate.subject.rfc4514_string() == f"CN={name}"
            pool.sign(f"{MAIN}/keys/{name}", "ES256", DIGEST)


@pools_with_vaults
def test_stored_policies_issue_equivalent_certificates(stored: StoredPool) -> None:
    """A new version has the old subject, issuer and usages; a reused key and the vault's CA stay the same."""

    def chain(name: str) -> list[x509.Certificate]:
        return x509.load_pem_x509_certificates(pool.get_secret(f"{MAIN}/secrets/{name}").value)

    with stored.client() as pool:
        for name in ("detailed", "issued"):
            old, *old_issuers = chain(name)
            pool.create_certificate(f"{MAIN}/certificates/{name}")
            new, *new_issuers = chain(name)
            assert new.serial_number != old.serial_number
            assert (new.subject, new.issuer, new_issuers) == (old.subject, old.issuer, old_issuers)
            assert (new.public_key() == old.public_key()) == (name == "detailed")
            changing = x509.SubjectKeyIdentifier
            assert {e for e in old.extensions if not isinstance(e.value, changing)} <= set(new.extensions)
            new.verify_directly_issued_by(old_issuers[0] if old_issuers else new)
        for name in (f"{MAIN}/certificates/{name}" for name in ("default", "detailed", "imported")):
            policy = pool.get_certificate_policy(name)
            policy["x509_props"]["validity_months"] = 18
            assert pool.update_certificate_policy(name, policy) == policy


@pools_with_vaults
def test_pending_and_imported_certificates_are_completed(stored: StoredPool) -> None:
    with stored.client() as pool:
        pool.create_certificate(f"{MAIN}/certificates/imported")  # a new request from the stored policy
        for name in ("pending", "imported"):
            merged = vault_content.merge(pool, f"{MAIN}/certificates/{name}")
            assert pool.get_certificate(f"{MAIN}/certificates/{name}").certificate_der == merged
            pool.sign(f"{MAIN}/keys/{name}", "ES256", DIGEST)


@pytest.fixture(scope="module")
def recovered_key_tags(stored: StoredPool) -> list[dict[str, str]]:
    """Recover a key and restore another one; return their tags."""
    backup = (stored.directory / "saved.backup").read_bytes()
    with stored.client() as pool:
        return [dict(key.tags) for key in (pool.recover_deleted_key("keys/gone"), pool.restore_key(backup))]


@all_pools
def test_deleted_keys_recover_and_a_key_backup_restores(recovered_key_tags: list[dict[str, str]]) -> None:
    assert recovered_key_tags == [{"state": "gone"}, {"state": "saved"}]


@pytest.mark.usefixtures("recovered_key_tags")
@all_pools
def test_old_signatures_verify_and_old_ciphertexts_decrypt(stored: StoredPool) -> None:
    entries = [entry for entry in stored.content["made"] if entry["what"] != "secure_wrap"]
    assert len(entries) > 40
    with stored.client() as pool:
        for entry in entries:
            assert opened(pool, entry) == base64.b64decode(entry["given"]), entry


@all_pools
def test_a_new_vault_is_reachable_by_its_host_name(stored: StoredPool) -> None:
    """The old partitions' certificates did not include vault host names."""
    with stored.client("administrator") as administrator, stored.client() as pool:
        administrator.create_vault("younger", administrators=["client/application"])
        pool.set_secret("vaults/younger/secrets/one", "value")
        assert pool.get_secret("vaults/younger/secrets/one").value == b"value"
        administrator.delete_vault("younger")
        administrator.purge_deleted_vault("younger")
    connection = load_connection(stored.data)
    endpoint = connection.partitions[0].endpoint
    host, _, port = endpoint.rpartition(":")
    context = ssl.create_default_context(cafile=connection.client_ca_file)
    identity = connection.clients["application"]
    context.load_cert_chain(identity.certificate_file, identity.key_file)
    context.set_alpn_protocols(["h2"])
    with socket.create_connection((host, int(port)), timeout=60) as plain:
        context.wrap_socket(plain, server_hostname="younger.vault.localhost").close()


@all_pools
def test_rest_works_immediately_after_the_upgrade(stored: StoredPool) -> None:
    """A key created before REST existed signs over REST, but only for a caller with a role."""
    running = cast("RunningPool", SimpleNamespace(connection=load_connection(stored.data)))
    user = RestClient(running, name="younger")
    value = base64.urlsafe_b64encode(bytes(32)).rstrip(b"=").decode()
    body = {"alg": "ES256", "value": value}
    assert user.call("POST", "/keys/p-256/sign", body).status == 403
    with stored.client("administrator") as administrator:
        given = administrator.create_role_assignment(user.principal, CRYPTO_USER.role_definition_id, "/keys")
        signed = user.call("POST", "/keys/p-256/sign", body)
        administrator.delete_role_assignment(given.name, given.scope)
    assert signed.status == 200, signed.value
    with stored.client() as pool:
        signature = base64.urlsafe_b64decode(signed.value["value"] + "==")
        pool.verify("keys/p-256", "ES256", bytes(32), signature)


@all_pools
def test_attributes_roles_and_rotation_policy_decide_as_before(stored: StoredPool) -> None:
    with stored.client() as pool:
        for name in ("later", "expired"):
            with pytest.raises(KeyNotUsable):
                pool.sign(f"keys/{name}", "ES256", bytes(32))
        with pytest.raises(KeyNotUsable):
            pool.encrypt("keys/disabled", "A256GCM", b"text")
        assert pool.rotate_key("keys/p-256").attributes.HasField("expires")
    with stored.client("reports") as reports:
        reports.sign("keys/p-256", "ES256", bytes(32))
        for refused in ("keys/p-256k", "keys/gone"):
            with pytest.raises(PermissionDenied):
                reports.sign(refused, "ES256", bytes(32))
        with pytest.raises(PermissionDenied):
            reports.delete_key("keys/p-256")


@all_pools
def test_keys_are_released_to_attested_environments_as_before(stored: StoredPool) -> None:
    """The stored release policies apply to an exportable key and to a securely wrapped one."""
    (wrapped,) = (entry for entry in stored.content["made"] if entry["what"] == "secure_wrap")
    # The examples of the released docs add versions to these keys.
    versions = {name.split("/")[1]: name for name in stored.content["keys"]}
    payload, wrapping = versions["payload"], versions["wrapping"]
    environment = rsa.generate_private_key(65537, 2048).public_key().public_numbers()
    modulus = base64.urlsafe_b64encode(environment.n.to_bytes(256, "big")).rstrip(b"=").decode()
    key = {"kty": "RSA", "kid": "environment", "key_ops": ["encrypt"], "n": modulus, "e": "AQAB"}
    with stored.client() as pool:
        good, bad = (
            development_attestation(pool.connection, {"tee": claim}, [key])["attestation_token"]
            for claim in ("good", "bad")
        )
        assert pool.release_key(payload, good).count(".") == 2
        blob = base64.b64decode(wrapped["made"])
        assert pool.secure_unwrap_key(wrapping, "A256KW", blob, good).count(".") == 2
        with pytest.raises(KeyReleaseRefused):
            pool.release_key(payload, bad)


@all_pools
def test_old_and_new_audit_records_verify_together(stored: StoredPool) -> None:
    """The running pool's logs verify against the old backup's checkpoints, as do the exported files."""
    root = "--owner-root mhsm/nodes/0/owner/root.crt"
    stored.commands(
        "mhsm audit verify --anchor backup/manifest.json",
        f"mhsm audit verify audit --anchor backup/manifest.json {root}",
        f"mhsm audit verify-proof proof.json {root}",
        "mhsm key verify-attestation key-attestation.json",
    )


@all_pools
def test_an_old_export_has_a_history_that_claims_nothing_about_keys(stored: StoredPool) -> None:
    (output,) = stored.commands(
        "mhsm audit verify audit --owner-root audit/owner-root.crt --key payload --json"
    )
    history = json.loads(output)["history"]
    assert {"earlier_release", "unsealed_export"} <= {gap["kind"] for gap in history["gaps"]}
    assert (history["ceremonies"], history["keys"][0]["exportable"]) == ([], "unknown")


@pools_with_test_controls
def test_the_clock_is_unchanged(snapshot: dict[str, Any]) -> None:
    assert snapshot["clock"].offset_seconds == 3 * DAY_SECONDS


@pools_with_documents
def test_a_subscription_delivers_its_pending_event_and_new_ones(
    stored: StoredPool, control_plane: shop.ControlPlane
) -> None:
    """The new events are filtered before the subscription is rewritten with another webhook."""
    for name in ("filtered", "db-after"):
        control_plane.ask("PUT", f"{shop.VAULT_URL}/secrets/{name}", {"value": "v"})
    until(lambda: control_plane.ask("GET", shop.SUBSCRIPTION)["delivery"]["pending"] == 2, 60, "two events")
    with Webhook() as webhook, stored.client("administrator") as administrator:
        control_plane.ask("PATCH", shop.SUBSCRIPTION, webhook.properties())
        administrator.advance_clock("12h")  # the longest delay between two attempts
        events = {event["subject"]: event for event in (webhook.next().event, webhook.next().event)}
    assert events.keys() == {"db-before", "db-after"}
    assert events["db-before"] == stored.content["control_plane"]["pending_event"]


@pools_with_documents
def test_stored_root_keys_depend_on_their_customer_managed_key(
    stored: StoredPool, control_plane: shop.ControlPlane
) -> None:
    def enable_key(enabled: bool) -> None:
        control_plane.ask("PATCH", f"{shop.VAULT_URL}/keys/protector/", {"attributes": {"enabled": enabled}})
        with stored.client("administrator") as administrator:
            administrator.advance_clock("2h")

    try:
        for enabled, status in ((True, "Online"), (False, "Inaccessible")):
            enable_key(enabled)
            assert control_plane.read(shop.DATABASE)["properties"]["status"] == status
            assert bool(control_plane.read(shop.DISKS)["properties"].get("autoKeyRotationError")) != enabled
        denied = control_plane.blob("HEAD", shop.BLOB)
        assert denied.headers["x-ms-error-code"] == "KeyVaultEncryptionKeyNotFound"
    finally:
        enable_key(True)


@pytest.mark.full
@pytest.mark.usefixtures("rolled_back")
@pools_with_test_controls
def test_the_faults_and_baseline_are_unchanged(stored: StoredPool) -> None:
    secret, client = "vaults/seeded/secrets/password", GatewayClient(stored.data)
    assert client.call("PUT", "https://seeded.vault.azure.net/secrets/new", {"value": "v"}).status == 429
    with stored.client() as pool, stored.client("administrator") as administrator:
        assert pool.get_secret(secret).value == b"changed"
        administrator.reset()
        assert administrator.get_clock().offset_seconds == 2 * DAY_SECONDS
        seeded = {"secret": pool.get_secret(secret), "key": pool.get_key("vaults/seeded/keys/signer")}
        assert lost(stored.content["baseline"], {name: MessageToDict(seeded[name]) for name in seeded}) == {}
        assert (administrator.list_faults(), list(pool.list_keys())) == ([], [])
    assert_same_payment_responses(stored)
    if before := stored.content.get("control_plane"):
        identity = client.call("GET", client.subscription + shop.IDENTITY).value
        assert lost(before["documents"][shop.IDENTITY], identity) == {}
        assert client.call("GET", client.subscription + shop.ACCOUNT).status == 404


@attended_pools
def test_the_transcript_verifies(stored: StoredPool) -> None:
    stored.commands(
        "mhsm ceremony verify transcript.json --ca-file mhsm/pki/client-ca.crt --file security-domain.json",
        "mhsm audit verify --anchor transcript.json",
    )


def assert_recovered(created: StoredPool, new: StoredPool) -> None:
    restored = read_objects(new)
    expected = with_moved_principals(created.content, created.directory, new.directory)
    assert_same_keys_and_roles(expected, restored)
    assert lost(expected.get("vaults", {}), restored["vaults"]) == {}
    if "payment" in new.content:
        assert_same_payment_responses(new)
    with new.client() as pool:
        for entry in new.content["made"]:
            if entry["what"] in ("encrypt", "wrap"):
                assert opened(pool, entry) == base64.b64decode(entry["given"]), entry


@pytest.mark.full
@all_pools
def test_one_disk_recovers_in_a_new_pool(created: StoredPool, tmp_path: Path) -> None:
    own_officers = created.data / "own-officers"
    officers = own_officers if (own_officers / "officer-1.key").exists() else created.directory / "officers"
    shutil.copytree(officers, tmp_path / "officers")
    shutil.copy(created.directory / "content.json", tmp_path)
    new = StoredPool(tmp_path)
    try:
        new.commands(
            f"mhsm up --recover-from {created.released_disk}" + " --payment" * ("payment" in new.content),
            "mhsm security-domain init-recovery --output new.json",
            "mhsm security-domain fetch-file --output security-domain.json",
            share("new.json", 2),
            share("new.json", 3),
        )
        assert_recovered(created, new)
    finally:
        new.end()


@pytest.mark.full
@attended_pools
def test_the_full_backup_restores_in_a_new_pool(
    created: StoredPool, tmp_path: Path, request: pytest.FixtureRequest
) -> None:
    """The new pool gets only the backup, the security-domain file and a quorum of officers."""
    kept_files = ("backup", "officers", "security-domain.json", "content.json")
    for name in kept_files:
        source = created.directory / name
        (shutil.copytree if source.is_dir() else shutil.copy)(source, tmp_path / name)
    new = StoredPool(tmp_path)
    kind: PoolKind = request.node.callspec.params["created"]
    try:
        *_, restored = new.commands(
            "mhsm up --attended" + " --payment" * ("payment" in new.content),
            "mhsm security-domain init-recovery --security-domain security-domain.json --output new.json",
            share("new.json", 2),
            share("new.json", 3),
            "mhsm backup check --from backup"
            + " --accept-exceptions" * (not kind.release.has_backup_settings),
            "mhsm backup restore --from backup --yes --json",
        )
        exceptions = json.loads(restored)["exceptions"]
        unknown = ["does not record its pool's settings" in each for each in exceptions]
        assert unknown == ([] if kind.release.has_backup_settings else [True])
        account = json.loads(restored)["account"]
        assert account["content_digest"] in {None, account["restored_digest"]}
        kinds = {difference["kind"] for difference in account["differences"]}
        assert ("unknown-settings" in kinds) == bool(unknown)
        assert_recovered(created, new)
    finally:
        new.end()
