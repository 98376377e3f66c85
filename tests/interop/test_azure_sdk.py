"""Azure's Python SDK and identity library, unchanged, against a real pool (G2, G8).

The programs know nothing but the environment that ``mhsm env`` prints.
"""

from __future__ import annotations

import hashlib
import json
import os
import shlex
from collections.abc import Iterator
from pathlib import Path

import pytest

pytest.importorskip("azure.keyvault.keys", reason="Azure's SDK is not installed (scripts/setup azure)")
pytest.importorskip("azure.keyvault.administration", reason="Azure's SDK is not installed, see above")
pytest.importorskip("azure.identity", reason="Azure's SDK is not installed, see above")

from azure.core.exceptions import HttpResponseError, ResourceNotFoundError
from azure.identity import ClientAssertionCredential, DefaultAzureCredential
from azure.keyvault.administration import (
    KeyVaultAccessControlClient,
    KeyVaultDataAction,
    KeyVaultPermission,
    KeyVaultRoleScope,
    KeyVaultSettingsClient,
)
from azure.keyvault.keys import KeyClient
from azure.keyvault.keys.crypto import (
    CryptographyClient,
    EncryptionAlgorithm,
    KeyWrapAlgorithm,
    SignatureAlgorithm,
)

from hsm_pool.partition.core.access.roles import CRYPTO_USER
from tests.support.running_pool import RunningPool, mhsm

pytestmark = [pytest.mark.pool, pytest.mark.slow, pytest.mark.shared_pool("clients")]


@pytest.fixture(scope="module")
def url(pool: RunningPool) -> Iterator[str]:
    """The pool's URL, in an environment as a user's shell has it."""
    exports = mhsm("env", "--data-dir", str(pool.directory)).stdout
    with pytest.MonkeyPatch.context() as environment:
        for line in shlex.split(exports):
            name, is_one, value = line.partition("=")
            if is_one:
                environment.setenv(name, value)
        yield pool.connection.rest.url  # type: ignore[union-attr]


@pytest.fixture(scope="module")
def keys(url: str) -> KeyClient:
    return KeyClient(url, DefaultAzureCredential())


def test_a_program_needs_nothing_but_its_environment(keys: KeyClient) -> None:
    """Create, sign, wrap, list, delete and purge, with DefaultAzureCredential and no options."""
    key = keys.create_ec_key("sdk-signs")
    signer = CryptographyClient(key, DefaultAzureCredential())
    digest = hashlib.sha256(b"text").digest()
    signed = signer.sign(SignatureAlgorithm.es256, digest)
    assert signer.verify(SignatureAlgorithm.es256, digest, signed.signature).is_valid
    rsa = CryptographyClient(keys.create_rsa_key("sdk-wraps"), DefaultAzureCredential())
    wrapped = rsa.wrap_key(KeyWrapAlgorithm.rsa_oaep_256, bytes(32))
    assert rsa.unwrap_key(KeyWrapAlgorithm.rsa_oaep_256, wrapped.encrypted_key).key == bytes(32)
    aes = CryptographyClient(keys.create_oct_key("sdk-encrypts", size=256), DefaultAzureCredential())
    sealed = aes.encrypt(EncryptionAlgorithm.a256_gcm, b"text", additional_authenticated_data=b"beside")
    opened = aes.decrypt(
        EncryptionAlgorithm.a256_gcm,
        sealed.ciphertext,
        iv=sealed.iv,
        authentication_tag=sealed.tag,
        additional_authenticated_data=b"beside",
    )
    assert opened.plaintext == b"text"
    assert {"sdk-signs", "sdk-wraps", "sdk-encrypts"} <= {one.name for one in keys.list_properties_of_keys()}
    keys.begin_delete_key("sdk-signs").wait()
    keys.purge_deleted_key("sdk-signs")
    with pytest.raises(ResourceNotFoundError):
        keys.get_key("sdk-signs")


def test_a_purged_key_is_restored_from_its_backup(keys: KeyClient) -> None:
    """The restored key has the same public key, and restoring it again is rejected."""
    created = keys.create_ec_key("sdk-kept")
    backup = keys.backup_key("sdk-kept")
    keys.begin_delete_key("sdk-kept").wait()
    keys.purge_deleted_key("sdk-kept")
    assert keys.restore_key_backup(backup).key.x == created.key.x
    with pytest.raises(HttpResponseError, match="exist"):
        keys.restore_key_backup(backup)


def test_roles_and_settings(url: str) -> None:
    """Create, assign, unassign and delete a custom role, then list the settings."""
    access = KeyVaultAccessControlClient(url, DefaultAzureCredential())
    permissions = [KeyVaultPermission(data_actions=[KeyVaultDataAction.READ_HSM_KEY])]
    role = access.set_role_definition(KeyVaultRoleScope.GLOBAL, role_name="sdk", permissions=permissions)
    principal = "11111111-2222-3333-4444-555555555555"
    given = access.create_role_assignment(KeyVaultRoleScope.KEYS, role.id, principal)
    assert given.name in {one.name for one in access.list_role_assignments(KeyVaultRoleScope.KEYS)}
    access.delete_role_assignment(KeyVaultRoleScope.KEYS, given.name)
    access.delete_role_definition(KeyVaultRoleScope.GLOBAL, role.name)
    assert role.name not in {one.name for one in access.list_role_definitions(KeyVaultRoleScope.GLOBAL)}
    (setting,) = KeyVaultSettingsClient(url, DefaultAzureCredential()).list_settings()
    assert setting.getboolean() is False


def test_a_program_with_its_own_identity_needs_its_own_role(
    pool: RunningPool, url: str, tmp_path: Path
) -> None:
    """It uses a token for its name as client assertion (sdks.md), and is denied without a role."""
    file = tmp_path / "alice.token"
    created = json.loads(
        mhsm(
            "token", "--as", "alice", "--output", str(file), "--data-dir", str(pool.directory), "--json"
        ).stdout
    )
    alice = created["principal_id"]
    credential = ClientAssertionCredential(os.environ["AZURE_TENANT_ID"], alice, file.read_text)
    keys = KeyClient(url, credential)
    with pytest.raises(HttpResponseError, match="AccessDenied"):
        keys.create_ec_key("of-alice")
    access = KeyVaultAccessControlClient(url, DefaultAzureCredential())
    access.create_role_assignment(KeyVaultRoleScope.KEYS, CRYPTO_USER.role_definition_id, alice)
    assert keys.create_ec_key("of-alice").name == "of-alice"
