"""The synchronous client, generated from ``async_methods.py`` by ``scripts/generate-client``."""

from __future__ import annotations

from collections.abc import Callable, Iterator, Mapping, Sequence
from contextlib import suppress
from datetime import datetime
from typing import Any, TypeVar, Unpack

from hsm_pool.client import (
    backup_calls,
    calls,
    certificate_calls,
    compat_calls,
    outages,
    role_calls,
    secret_calls,
    testing_calls,
    vault_calls,
)
from hsm_pool.client.calls import Call, VersionedBytes
from hsm_pool.client.connection import Connection
from hsm_pool.client.fields import (
    CreateCertificateFields,
    CreateKeyFields,
    CreateVaultFields,
    ImportCertificateFields,
    ImportKeyFields,
    IssuerFields,
    RoleAssignmentFields,
    RoleDefinitionFields,
    RotationPolicyFields,
    SecretFields,
    UpdateCertificateFields,
    UpdateKeyFields,
    UpdateVaultFields,
)
from hsm_pool.errors import MHSMError, VersionsDiffer
from mhsm.certificates.v1 import certificates_pb2
from mhsm.compat.v1 import compat_pb2
from mhsm.crypto.v1 import crypto_pb2
from mhsm.evidence.v1 import evidence_pb2
from mhsm.keys.v1 import keys_pb2
from mhsm.pool.v1 import pool_pb2
from mhsm.roles.v1 import roles_pb2
from mhsm.secrets.v1 import secrets_pb2
from mhsm.security_domain.v1 import security_domain_pb2
from mhsm.testing.v1 import testing_pb2
from mhsm.vaults.v1 import vaults_pb2

T = TypeVar("T")


class Methods:
    """The pool's operations. Subclasses implement how a call is sent and retried."""

    connection: Connection
    _pinned: int | None

    def _control_regions(self, control: Callable[[Connection], None]) -> None:
        """Run a blocking function of :mod:`hsm_pool.client.region_pair`."""
        raise NotImplementedError

    def _run(self, call: Call[T]) -> T:
        """Send a call, with retries and failover between partitions."""
        raise NotImplementedError

    def _once(self, call: Call[T], index: int, seconds: float) -> T:
        """Send a call to one partition, without retries."""
        raise NotImplementedError

    def _at(self, call: Call[T], index: int) -> T:
        """Send a call to one partition, without failover."""
        raise NotImplementedError

    def _pages(self, page: Callable[[str], Call[Any]], items: str) -> Iterator[Any]:
        """Yield the results of a paginated list call, fetching each page only when it is needed.

        ``page`` builds the call for a page token. ``items`` names the response field that holds the results.
        """
        token = ""
        while True:
            response = self._run(page(token))
            yield from getattr(response, items)
            token = response.next_page_token
            if not token:
                return

    def create_key(self, key_id: str, **fields: Unpack[CreateKeyFields]) -> keys_pb2.Key:
        """Create a key or a new key version.

        For the keyword arguments, see :func:`hsm_pool.client.calls.create_key`.
        """
        return self._run(calls.create_key(key_id, **fields))

    def import_key(self, key_id: str, **fields: Unpack[ImportKeyFields]) -> keys_pb2.Key:
        """Import key material.

        For the keyword arguments, see :func:`hsm_pool.client.calls.import_key`.
        """
        return self._run(calls.import_key(key_id, **fields))

    def get_key(self, name: str) -> keys_pb2.Key:
        """Get the key version that ``name`` specifies, or the newest version if it specifies only a key."""
        return self._run(calls.get_key(name))

    def list_keys(self, page_size: int = 0, *, vault: str = "") -> Iterator[keys_pb2.Key]:
        """Yield the newest version of each key in the Managed HSM or a vault, sorted by name."""
        return self._pages(lambda token: calls.list_keys(page_size, token, vault), "keys")

    def list_key_versions(self, name: str, page_size: int = 0) -> Iterator[keys_pb2.Key]:
        """Yield all versions of a key, oldest first."""
        return self._pages(lambda token: calls.list_key_versions(name, page_size, token), "keys")

    def list_deleted_keys(self, page_size: int = 0, *, vault: str = "") -> Iterator[keys_pb2.DeletedKey]:
        """Yield the soft-deleted keys in the Managed HSM or a vault, sorted by name."""
        return self._pages(lambda token: calls.list_deleted_keys(page_size, token, vault), "deleted_keys")

    def update_key(self, name: str, **fields: Unpack[UpdateKeyFields]) -> keys_pb2.Key:
        """Update a key version's properties.

        For the keyword arguments, see :func:`hsm_pool.client.calls.update_key`.
        """
        return self._run(calls.update_key(name, **fields))

    def delete_key(self, name: str, request_id: str | None = None) -> keys_pb2.DeletedKey:
        """Soft-delete a key."""
        return self._run(calls.delete_key(name, request_id))

    def get_deleted_key(self, name: str) -> keys_pb2.DeletedKey:
        """Read a soft-deleted key."""
        return self._run(calls.get_deleted_key(name))

    def recover_deleted_key(self, name: str, request_id: str | None = None) -> keys_pb2.Key:
        """Recover a soft-deleted key."""
        return self._run(calls.recover_deleted_key(name, request_id))

    def purge_deleted_key(self, name: str, request_id: str | None = None) -> None:
        """Permanently delete a soft-deleted key."""
        self._run(calls.purge_deleted_key(name, request_id))

    def release_key(
        self, name: str, target_attestation_token: str, encryption_algorithm: str = "", nonce: str = ""
    ) -> str:
        """Release an exportable key version to an attested environment.

        Return a signed token (JWS) that contains the encrypted key.
        """
        return self._run(calls.release_key(name, target_attestation_token, encryption_algorithm, nonce))

    def get_key_attestation(self, name: str) -> keys_pb2.GetKeyAttestationResponse:
        """Get a key version with its attestation. The attestation is not verified."""
        return self._run(calls.get_key_attestation(name))

    def rotate_key(self, name: str, request_id: str | None = None) -> keys_pb2.Key:
        """Create a new key version of the same type and size; the key must have a rotation policy."""
        return self._run(calls.rotate_key(name, request_id))

    def get_key_rotation_policy(self, name: str) -> keys_pb2.KeyRotationPolicy:
        """Get a key's rotation policy; the policy is empty if none is set."""
        return self._run(calls.get_key_rotation_policy(name))

    def update_key_rotation_policy(
        self, name: str, **fields: Unpack[RotationPolicyFields]
    ) -> keys_pb2.KeyRotationPolicy:
        """Set a rotation policy.

        For the keyword arguments, see :func:`hsm_pool.client.calls.update_key_rotation_policy`.
        """
        return self._run(calls.update_key_rotation_policy(name, **fields))

    def sign(self, name: str, algorithm: str, digest: bytes) -> VersionedBytes:
        """Sign a digest."""
        return (self._run(calls.sign_batch(name, algorithm, [digest])))[0]

    def sign_batch(self, name: str, algorithm: str, digests: Sequence[bytes]) -> list[VersionedBytes]:
        """Sign several digests in one request."""
        return self._run(calls.sign_batch(name, algorithm, digests))

    def verify(self, name: str, algorithm: str, digest: bytes, signature: bytes) -> None:
        """Verify a signature; raises SignatureInvalid if it does not match."""
        self._run(calls.verify(name, algorithm, digest, signature))

    def verify_batch(self, name: str, algorithm: str, items: Sequence[tuple[bytes, bytes]]) -> list[bool]:
        """Verify (digest, signature) pairs and return whether each is valid."""
        return self._run(calls.verify_batch(name, algorithm, items))

    def encrypt(
        self,
        name: str,
        algorithm: str,
        plaintext: bytes,
        additional_data: bytes = b"",
        initialization_vector: bytes = b"",
    ) -> crypto_pb2.Ciphertext:
        """Encrypt data with the key ``name``.

        The caller may supply a 16-byte IV only for AES-CBC. For other algorithms that need an IV, the pool
        generates it.
        """
        return self._run(calls.encrypt(name, algorithm, plaintext, additional_data, initialization_vector))

    def encrypt_batch(
        self, name: str, algorithm: str, items: Sequence[tuple[bytes, bytes] | tuple[bytes, bytes, bytes]]
    ) -> list[crypto_pb2.Ciphertext]:
        """Encrypt several plaintexts in one request.

        Each item is a tuple of the plaintext and the additional authenticated data. For AES-CBC, the tuple
        may have the IV as a third element.
        """
        return self._run(calls.encrypt_batch(name, algorithm, items))

    def decrypt(self, name: str, algorithm: str, ciphertext: crypto_pb2.Ciphertext) -> bytes:
        """Decrypt a ciphertext returned by :meth:`encrypt`."""
        return (self._run(calls.decrypt_batch(name, algorithm, [ciphertext])))[0]

    def decrypt_batch(self, name: str, algorithm: str, items: Sequence[crypto_pb2.Ciphertext]) -> list[bytes]:
        """Decrypt several ciphertexts in one request."""
        return self._run(calls.decrypt_batch(name, algorithm, items))

    def wrap_key(self, name: str, algorithm: str, key: bytes) -> VersionedBytes:
        """Wrap a key."""
        return (self._run(calls.wrap_batch(name, algorithm, [key])))[0]

    def unwrap_key(self, name: str, algorithm: str, wrapped_key: bytes) -> bytes:
        """Unwrap a key."""
        return (self._run(calls.unwrap_batch(name, algorithm, [wrapped_key])))[0]

    def wrap_key_batch(self, name: str, algorithm: str, keys: Sequence[bytes]) -> list[VersionedBytes]:
        """Wrap several keys."""
        return self._run(calls.wrap_batch(name, algorithm, keys))

    def unwrap_key_batch(self, name: str, algorithm: str, wrapped_keys: Sequence[bytes]) -> list[bytes]:
        """Unwrap several keys."""
        return self._run(calls.unwrap_batch(name, algorithm, wrapped_keys))

    def secure_wrap_key(self, name: str, algorithm: str) -> VersionedBytes:
        """Generate a 256-bit AES key in the pool and return it only in wrapped form."""
        return self._run(calls.secure_wrap_key(name, algorithm))

    def secure_unwrap_key(
        self, name: str, algorithm: str, wrapped_key: bytes, target_attestation_token: str
    ) -> str:
        """Release a key that :meth:`secure_wrap_key` generated to an attested environment.

        Return a signed token (JWS) that contains the key, encrypted for that environment.
        """
        return self._run(calls.secure_unwrap_key(name, algorithm, wrapped_key, target_attestation_token))

    def random_bytes(self, count: int) -> bytes:
        """Return 1 to 128 random bytes generated by the pool."""
        return self._run(calls.random_bytes(count))

    def create_role_definition(
        self, role_name: str, data_actions: Sequence[str], **fields: Unpack[RoleDefinitionFields]
    ) -> roles_pb2.RoleDefinition:
        """Create a custom role.

        For the keyword arguments, see :func:`hsm_pool.client.role_calls.create_role_definition`.
        """
        return self._run(role_calls.create_role_definition(role_name, data_actions, **fields))

    def get_role_definition(self, role_definition_id: str) -> roles_pb2.RoleDefinition:
        """Get a role definition."""
        return self._run(role_calls.get_role_definition(role_definition_id))

    def list_role_definitions(self, page_size: int = 0) -> Iterator[roles_pb2.RoleDefinition]:
        """Yield all roles, the built-in ones first."""
        return self._pages(
            lambda token: role_calls.list_role_definitions(page_size, token), "role_definitions"
        )

    def delete_role_definition(
        self, role_definition_id: str, request_id: str | None = None
    ) -> roles_pb2.RoleDefinition:
        """Delete a custom role. Its assignments remain but grant no permissions."""
        return self._run(role_calls.delete_role_definition(role_definition_id, request_id))

    def create_role_assignment(
        self,
        principal_id: str,
        role_definition_id: str,
        scope: str = "/",
        **fields: Unpack[RoleAssignmentFields],
    ) -> roles_pb2.RoleAssignment:
        """Assign a role to a principal at a scope."""
        return self._run(role_calls.create_role_assignment(principal_id, role_definition_id, scope, **fields))

    def get_role_assignment(self, name: str, scope: str = "/") -> roles_pb2.RoleAssignment:
        """Read a role assignment."""
        return self._run(role_calls.get_role_assignment(name, scope))

    def list_role_assignments(
        self, scope: str = "/", principal_id: str = "", page_size: int = 0
    ) -> Iterator[roles_pb2.RoleAssignment]:
        """Yield the role assignments at ``scope``, or at all scopes if ``scope`` is "".

        If ``principal_id`` is given, only that principal's assignments are included.
        """
        return self._pages(
            lambda token: role_calls.list_role_assignments(scope, principal_id, page_size, token),
            "role_assignments",
        )

    def delete_role_assignment(
        self, name: str, scope: str = "/", request_id: str | None = None
    ) -> roles_pb2.RoleAssignment:
        """Delete a role assignment. After this returns, it grants no access on any partition."""
        return self._run(role_calls.delete_role_assignment(name, scope, request_id))

    def create_vault(self, name: str, **fields: Unpack[CreateVaultFields]) -> vaults_pb2.Vault:
        """Create a vault.

        For the keyword arguments, see :func:`hsm_pool.client.vault_calls.create_vault`.
        """
        return self._run(vault_calls.create_vault(name, **fields))

    def get_vault(self, name: str) -> vaults_pb2.Vault:
        """Get a vault, even if it is soft-deleted."""
        return self._run(vault_calls.get_vault(name))

    def list_vaults(self, deleted: bool = False, page_size: int = 0) -> Iterator[vaults_pb2.Vault]:
        """Yield the active vaults, sorted by name. If ``deleted`` is true, yield the soft-deleted ones."""
        return self._pages(lambda token: vault_calls.list_vaults(deleted, page_size, token), "vaults")

    def update_vault(self, name: str, **fields: Unpack[UpdateVaultFields]) -> vaults_pb2.Vault:
        """Update a vault's settings.

        For the keyword arguments, see :func:`hsm_pool.client.vault_calls.update_vault`.
        """
        return self._run(vault_calls.update_vault(name, **fields))

    def delete_vault(self, name: str, request_id: str | None = None) -> vaults_pb2.Vault:
        """Soft-delete a vault and its contents."""
        return self._run(vault_calls.delete_vault(name, request_id))

    def recover_deleted_vault(self, name: str, request_id: str | None = None) -> vaults_pb2.Vault:
        """Recover a soft-deleted vault."""
        return self._run(vault_calls.recover_deleted_vault(name, request_id))

    def purge_deleted_vault(self, name: str, request_id: str | None = None) -> None:
        """Permanently delete a soft-deleted vault and its contents."""
        self._run(vault_calls.purge_deleted_vault(name, request_id))

    def set_secret(self, name: str, value: str | bytes, **fields: Unpack[SecretFields]) -> secrets_pb2.Secret:
        """Create a secret, or add a new version to it. ``name`` has the form vaults/VAULT/secrets/NAME.

        For the keyword arguments, see :func:`hsm_pool.client.secret_calls.set_secret`.
        """
        return self._run(secret_calls.set_secret(name, value, **fields))

    def get_secret(self, name: str) -> secrets_pb2.GetSecretResponse:
        """Get a secret with its value. If ``name`` does not specify a version, get the newest one."""
        return self._run(secret_calls.get_secret(name))

    def list_secrets(self, vault: str, page_size: int = 0) -> Iterator[secrets_pb2.Secret]:
        """Yield the newest version of each secret in a vault, sorted by name, without values."""
        return self._pages(lambda token: secret_calls.list_secrets(vault, page_size, token), "secrets")

    def list_secret_versions(self, name: str, page_size: int = 0) -> Iterator[secrets_pb2.Secret]:
        """Yield all versions of a secret, oldest first, without values."""
        return self._pages(lambda token: secret_calls.list_secret_versions(name, page_size, token), "secrets")

    def update_secret(self, name: str, **fields: Unpack[SecretFields]) -> secrets_pb2.Secret:
        """Update a secret version.

        For the keyword arguments, see :func:`hsm_pool.client.secret_calls.update_secret`.
        """
        return self._run(secret_calls.update_secret(name, **fields))

    def delete_secret(self, name: str, request_id: str | None = None) -> secrets_pb2.DeletedSecret:
        """Soft-delete a secret."""
        return self._run(secret_calls.delete_secret(name, request_id))

    def get_deleted_secret(self, name: str) -> secrets_pb2.DeletedSecret:
        """Read a soft-deleted secret, without its value."""
        return self._run(secret_calls.get_deleted_secret(name))

    def list_deleted_secrets(self, vault: str, page_size: int = 0) -> Iterator[secrets_pb2.DeletedSecret]:
        """Yield the soft-deleted secrets in a vault, sorted by name."""
        return self._pages(
            lambda token: secret_calls.list_deleted_secrets(vault, page_size, token), "deleted_secrets"
        )

    def recover_deleted_secret(self, name: str, request_id: str | None = None) -> secrets_pb2.Secret:
        """Recover a soft-deleted secret."""
        return self._run(secret_calls.recover_deleted_secret(name, request_id))

    def purge_deleted_secret(self, name: str, request_id: str | None = None) -> None:
        """Permanently delete a soft-deleted secret."""
        self._run(secret_calls.purge_deleted_secret(name, request_id))

    def backup_secret(self, name: str) -> bytes:
        """Return a backup of a secret and all its versions, encrypted with a key from the security domain."""
        return self._run(secret_calls.backup_secret(name))

    def restore_secret(self, vault: str, backup: bytes, request_id: str | None = None) -> secrets_pb2.Secret:
        """Restore a secret from a backup into ``vault``, which must not have a secret with the same name.

        The backup may have been made in a different vault.
        """
        return self._run(secret_calls.restore_secret(vault, backup, request_id))

    def create_certificate(
        self, name: str, policy: Mapping[str, Any] | None = None, **fields: Unpack[CreateCertificateFields]
    ) -> certificates_pb2.CreateCertificateResponse:
        """Create a certificate, or a new version of it, from a policy in Azure's JSON format.

        ``name`` has the form vaults/VAULT/certificates/NAME.

        For the keyword arguments, see :func:`hsm_pool.client.certificate_calls.create_certificate`.
        """
        return self._run(certificate_calls.create_certificate(name, policy, **fields))

    def import_certificate(
        self, name: str, value: bytes, password: str = "", **fields: Unpack[ImportCertificateFields]
    ) -> certificates_pb2.Certificate:
        """Import a certificate from a PFX file, or from PEM that includes the private key.

        For the keyword arguments, see :func:`hsm_pool.client.certificate_calls.import_certificate`.
        """
        return self._run(certificate_calls.import_certificate(name, value, password, **fields))

    def merge_certificate(
        self, name: str, certificates: Sequence[bytes], **fields: Unpack[UpdateCertificateFields]
    ) -> certificates_pb2.Certificate:
        """Merge an externally issued certificate and its chain into the pending certificate operation."""
        return self._run(certificate_calls.merge_certificate(name, certificates, **fields))

    def get_certificate(self, name: str) -> certificates_pb2.Certificate:
        """Get a certificate version, by default the newest.

        To get its private key, read the secret that has the same name.
        """
        return self._run(certificate_calls.get_certificate(name))

    def list_certificates(
        self, vault: str, include_pending: bool = False, page_size: int = 0
    ) -> Iterator[certificates_pb2.Certificate]:
        """Yield the newest version of each certificate in a vault, sorted by name."""
        return self._pages(
            lambda token: certificate_calls.list_certificates(vault, include_pending, page_size, token),
            "certificates",
        )

    def list_certificate_versions(
        self, name: str, page_size: int = 0
    ) -> Iterator[certificates_pb2.Certificate]:
        """Yield all versions of a certificate, oldest first."""
        return self._pages(
            lambda token: certificate_calls.list_certificate_versions(name, page_size, token), "certificates"
        )

    def update_certificate(
        self, name: str, **fields: Unpack[UpdateCertificateFields]
    ) -> certificates_pb2.Certificate:
        """Enable or disable a certificate version, or replace its tags."""
        return self._run(certificate_calls.update_certificate(name, **fields))

    def get_certificate_policy(self, name: str) -> dict[str, Any]:
        """Get the policy that will be used to issue the certificate's next version."""
        return self._run(certificate_calls.get_certificate_policy(name))

    def update_certificate_policy(
        self, name: str, policy: Mapping[str, Any], request_id: str | None = None
    ) -> dict[str, Any]:
        """Update a certificate's policy; omitted fields are unchanged."""
        return self._run(certificate_calls.update_certificate_policy(name, policy, request_id))

    def get_certificate_operation(self, name: str) -> certificates_pb2.CertificateOperation:
        """Get the status of the certificate's most recent creation operation, including its CSR."""
        return self._run(certificate_calls.get_certificate_operation(name))

    def cancel_certificate_operation(
        self, name: str, request_id: str | None = None
    ) -> certificates_pb2.CertificateOperation:
        """Cancel a pending certificate operation."""
        return self._run(certificate_calls.cancel_certificate_operation(name, request_id))

    def delete_certificate_operation(self, name: str, request_id: str | None = None) -> None:
        """Delete a certificate's creation operation."""
        self._run(certificate_calls.delete_certificate_operation(name, request_id))

    def delete_certificate(
        self, name: str, request_id: str | None = None
    ) -> certificates_pb2.DeletedCertificate:
        """Soft-delete a certificate with its key and its secret."""
        return self._run(certificate_calls.delete_certificate(name, request_id))

    def get_deleted_certificate(self, name: str) -> certificates_pb2.DeletedCertificate:
        """Read a soft-deleted certificate."""
        return self._run(certificate_calls.get_deleted_certificate(name))

    def list_deleted_certificates(
        self, vault: str, page_size: int = 0
    ) -> Iterator[certificates_pb2.DeletedCertificate]:
        """Yield the soft-deleted certificates in a vault, sorted by name."""
        return self._pages(
            lambda token: certificate_calls.list_deleted_certificates(vault, page_size, token),
            "deleted_certificates",
        )

    def recover_deleted_certificate(
        self, name: str, request_id: str | None = None
    ) -> certificates_pb2.Certificate:
        """Recover a soft-deleted certificate."""
        return self._run(certificate_calls.recover_deleted_certificate(name, request_id))

    def purge_deleted_certificate(self, name: str, request_id: str | None = None) -> None:
        """Permanently delete a soft-deleted certificate."""
        self._run(certificate_calls.purge_deleted_certificate(name, request_id))

    def backup_certificate(self, name: str) -> bytes:
        """Return a backup of a certificate, its key and its secret, encrypted with a security domain key."""
        return self._run(certificate_calls.backup_certificate(name))

    def restore_certificate(
        self, vault: str, backup: bytes, request_id: str | None = None
    ) -> certificates_pb2.Certificate:
        """Restore a certificate from a backup into ``vault``, where its name must not be in use.

        The backup may have been made in a different vault.
        """
        return self._run(certificate_calls.restore_certificate(vault, backup, request_id))

    def get_certificate_contacts(self, vault: str) -> list[certificates_pb2.Contact]:
        """Get the vault's contacts for certificate expiry notifications."""
        return self._run(certificate_calls.get_certificate_contacts(vault))

    def set_certificate_contacts(
        self, vault: str, contacts: Sequence[certificates_pb2.Contact], request_id: str | None = None
    ) -> list[certificates_pb2.Contact]:
        """Replace all of a vault's certificate contacts."""
        return self._run(certificate_calls.set_certificate_contacts(vault, contacts, request_id))

    def list_certificate_issuers(self, vault: str) -> list[certificates_pb2.Issuer]:
        """Return a vault's certificate issuers, sorted by name."""
        return self._run(certificate_calls.list_certificate_issuers(vault))

    def get_certificate_issuer(self, name: str) -> certificates_pb2.Issuer:
        """Get the certificate issuer named vaults/VAULT/issuers/NAME."""
        return self._run(certificate_calls.get_certificate_issuer(name))

    def set_certificate_issuer(self, name: str, **fields: Unpack[IssuerFields]) -> certificates_pb2.Issuer:
        """Create or update a certificate issuer.

        For the keyword arguments, see :func:`hsm_pool.client.certificate_calls.set_certificate_issuer`.
        """
        return self._run(certificate_calls.set_certificate_issuer(name, **fields))

    def delete_certificate_issuer(self, name: str, request_id: str | None = None) -> None:
        """Delete a certificate issuer; the certificates that it issued are unaffected."""
        self._run(certificate_calls.delete_certificate_issuer(name, request_id))

    def backup_key(self, name: str) -> bytes:
        """Return a backup of a key and all its versions, encrypted with a key from the security domain."""
        return self._run(backup_calls.backup_key(name))

    def restore_key(self, backup: bytes, request_id: str | None = None, *, vault: str = "") -> keys_pb2.Key:
        """Restore a key from a backup. The key must not exist in the destination.

        A vault key can be restored to any ``vault``. For a Managed HSM key, leave ``vault`` empty.
        """
        return self._run(backup_calls.restore_key(backup, request_id, vault))

    def call(self, call: Call[T], partition: int | None = None) -> T:
        """Send a prepared call to ``partition``, or to any partition if that is None.

        Modules such as :mod:`hsm_pool.client.backup_calls` build these calls.
        """
        if partition is None:
            return self._run(call)
        return self._at(call, partition)

    def compat_findings(self, since: datetime | None = None) -> list[compat_pb2.Finding]:
        """Return the REST requests that this pool received and that Azure would have rejected.

        If ``since`` is given, earlier requests are omitted.
        """
        return list((self.compat_report(since)).findings)

    def compat_report(self, since: datetime | None = None) -> compat_pb2.ListFindingsResponse:
        """Return a report on the REST requests that this pool received and that Azure would have rejected.

        The report has the same findings as :meth:`compat_findings`. It also lists the Azure restrictions that
        the pool enforces, and the partitions that did not respond.
        """
        return self._run(compat_calls.list_findings(since))

    def clear_compat_findings(self) -> list[int]:
        """Clear each partition's record of the requests that Azure would have rejected.

        Return the indexes of the partitions that did not respond.
        """
        return self._run(compat_calls.clear_findings())

    def partition_status(self, index: int) -> pool_pb2.GetPartitionStatusResponse:
        """Return the status of one partition."""
        return self._at(calls.partition_status(), index)

    def choose_partition(self, partition: int | None = None) -> int:
        """Return the partition for a new ceremony or backup: the first one that is in service.

        ``partition``, or else the one that this client is restricted to, is returned without a check. If no
        partition responds, the result is 0, so that the next call reports the cause.
        """
        if partition is not None:
            return partition
        if self._pinned is not None:
            return self._pinned
        ranks: dict[int, int] = {}
        for entry in self.connection.partitions:
            with suppress(MHSMError):
                status = self._once(calls.partition_status(), entry.index, calls.ATTEMPT_SECONDS["read"])
                ranks[entry.index] = outages.rank(status, disk_lost=entry.store_disk_lost)
                if ranks[entry.index] == outages.READY:
                    break
        return min(ranks, key=lambda index: ranks[index], default=0)

    def evidence(self, index: int, nonce: bytes) -> evidence_pb2.Evidence:
        """Return a partition's attestation evidence for a nonce of 16 to 64 bytes, without verifying it."""
        return self._at(calls.evidence(nonce), index)

    def download_security_domain(
        self,
        certificates_der: Sequence[bytes],
        required: int,
        request_id: str | None = None,
        partition: int | None = None,
    ) -> security_domain_pb2.Ceremony:
        """Start the ceremony that creates the security domain and activates the pool.

        ``certificates_der`` holds the officers' certificates, and ``required`` is the quorum. The pool
        becomes active once every officer has submitted a share.
        """
        call = calls.download_security_domain(certificates_der, required, request_id)
        return self._at(call, self.choose_partition(partition))

    def init_recovery(self, partition: int | None = None, file: bytes = b"") -> security_domain_pb2.Ceremony:
        """Start a ceremony that unlocks this pool, or that recovers a lost pool's security domain into it.

        For a recovery, pass the contents of the lost pool's security-domain file as ``file``.
        """
        return self._at(calls.init_recovery(file), self.choose_partition(partition))

    def verify_security_domain(self, partition: int | None = None) -> security_domain_pb2.Ceremony:
        """Start a ceremony that proves that a quorum of officers can open the security domain."""
        return self._at(calls.verify_security_domain(), self.choose_partition(partition))

    def rotate_shares(
        self, certificates_der: Sequence[bytes], required: int, partition: int | None = None
    ) -> security_domain_pb2.Ceremony:
        """Start a ceremony that splits the security domain's secret among a new set of officers."""
        return self._at(calls.rotate_shares(certificates_der, required), self.choose_partition(partition))

    def new_generation(
        self, certificates_der: Sequence[bytes], required: int, partition: int | None = None
    ) -> security_domain_pb2.Ceremony:
        """Start a ceremony that replaces the security domain with a newly generated one.

        Once the ceremony completes, the old security domain cannot decrypt newly written data.
        """
        return self._at(calls.new_generation(certificates_der, required), self.choose_partition(partition))

    def rotate_key_encryption_key(self, partition: int | None = None) -> int:
        """Replace the key that encrypts the pool's stored records.

        Return the new key's sequence number, which is called its epoch.
        """
        return self._at(calls.rotate_key_encryption_key(), self.choose_partition(partition))

    def submit_share(
        self, partition: int, attempt_id: bytes, submission: bytes
    ) -> security_domain_pb2.Ceremony:
        """Submit one officer's share to the partition that runs the ceremony."""
        return self._at(calls.submit_share(attempt_id, submission), partition)

    def upload_restore_blob(
        self, partition: int, attempt_id: bytes, restore_blob: bytes
    ) -> security_domain_pb2.Ceremony:
        """Complete a security domain recovery by uploading a restore blob in Azure's format.

        A restore blob is the security domain, encrypted to the partition's exchange certificate.
        """
        return self._at(calls.upload_restore_blob(attempt_id, restore_blob), partition)

    def get_ceremony(self, partition: int | None = None) -> security_domain_pb2.Ceremony | None:
        """Return the ceremony in progress on a partition, or None.

        Without ``partition``, return the newest ceremony on any partition that is in service.
        """
        if partition is not None or self._pinned is not None:
            return self._at(calls.get_ceremony(), self.choose_partition(partition))
        ceremonies = []
        partitions = outages.Outages(entry.index for entry in self.connection.partitions)
        for index in partitions.available:
            with partitions.tolerate(index):
                self.partition_status(index)  # its short timeout detects a paused partition
                if ceremony := self._at(calls.get_ceremony(), index):
                    ceremonies.append(ceremony)
        return max(ceremonies, key=lambda ceremony: ceremony.expires.ToMilliseconds(), default=None)

    def cancel_ceremony(self, partition: int, attempt_id: bytes) -> None:
        """Cancel a ceremony and discard the shares submitted so far."""
        self._at(calls.cancel_ceremony(attempt_id), partition)

    def get_clock(self) -> testing_pb2.Clock:
        """Return a testing pool's simulated time, and how far it is ahead of real time.

        This clock decides when keys, secrets and certificates expire.
        """
        return self._run(testing_calls.get_clock())

    def advance_clock(
        self,
        duration: testing_calls.Duration,
        request_id: str | None = None,
        on_progress: Callable[[int], None] | None = None,
    ) -> testing_pb2.Clock:
        """Advance a testing pool's clock, and wait for the rotations, renewals and purges that become due.

        With a second region, also wait for the changes that become due, unless replication was interrupted.

        Args:
            duration: A timedelta, or a string such as "31d".
            request_id: The idempotency key.
            on_progress: If the wait takes more than a few seconds, this function is called with the number of
                rotations, renewals and purges that remain.
        """
        from hsm_pool.client import region_pair  # most programs do not need its stubs

        response = self._run(testing_calls.advance_clock(duration, request_id))
        pending: list[int] = []
        while response.pending_actions:
            pending.append(response.pending_actions)
            testing_calls.check_progress(pending)
            if on_progress:
                on_progress(response.pending_actions)
            response = self._run(testing_calls.advance_clock("0s"))
        self._control_regions(region_pair.after_advance)
        return response.clock

    def set_role_delay(self, duration: testing_calls.Duration, request_id: str | None = None) -> None:
        """Make a testing pool's new role assignments take effect only after a delay on its clock.

        The delay is at most "10m", and "0s" turns it off. A change puts pending assignments into effect.
        """
        self._run(testing_calls.set_role_delay(duration, request_id))

    def add_fault(self, **fields: Unpack[testing_calls.FaultFields]) -> testing_pb2.Fault:
        """Make a pool that was created with --testing inject a fault, such as an error, into requests.

        For the keyword arguments, see :func:`hsm_pool.client.testing_calls.add_fault`.
        """
        fault = self._run(testing_calls.add_fault(**fields))
        if (fields.get("skip") or fields.get("name")) and not (fault.skip or fault.name):
            # Older firmware dropped the fields, so the fault selects too many requests.
            self.clear_faults(fault.id)
            raise VersionsDiffer("the pool does not support a fault's skip and name: upgrade it first")
        return fault

    def fail_over_vault(self, name: str, request_id: str | None = None) -> testing_pb2.Fault:
        """Make a vault of a testing pool read-only, as after a regional failover, and return that fault."""
        return self._run(testing_calls.add_fault(failover=True, vault=name, request_id=request_id))

    def fail_back_vault(self, name: str) -> bool:
        """Make a vault writable again, and return whether it was failed over."""
        for fault in self.list_faults():
            if fault.failover and fault.vault == name.lower():
                self.clear_faults(fault.id)
                return True
        return False

    def list_faults(self) -> list[testing_pb2.Fault]:
        """Return a testing pool's faults, oldest first, with the number of requests that each affected."""
        return self._run(testing_calls.list_faults())

    def clear_faults(
        self, fault_id: int | None = None, request_id: str | None = None
    ) -> list[testing_pb2.Fault]:
        """Remove the injected fault with the id ``fault_id``, or all injected faults if it is None.

        Return the faults that were removed. It is not an error if no fault has that id.
        """
        return self._run(testing_calls.clear_faults(fault_id, request_id))

    def reset(self, request_id: str | None = None, on_progress: Callable[[int], None] | None = None) -> None:
        """Return a testing pool to the state that its seed files declare. If it has no seed files, empty it.

        With a second region, also restore the link, start stopped regions, and wait for the refill.

        Args:
            request_id: The idempotency key.
            on_progress: If the reset takes more than a few seconds, this function is called with the
                approximate number of objects that are still in the pool.
        """
        from hsm_pool.client import region_pair  # most programs do not need its stubs

        self._control_regions(region_pair.before_reset)
        call, sent = testing_calls.reset(request_id), 0
        while remaining := self._run(call):
            sent += 1
            testing_calls.check_reset_progress(sent)
            if on_progress:
                on_progress(remaining)
        self._control_regions(region_pair.settle)
