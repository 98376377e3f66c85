"""Builds CertificateService calls. A certificate is named vaults/{vault}/certificates/{certificate}."""

from __future__ import annotations

import json
from collections.abc import Callable, Mapping, Sequence
from typing import Any, TypeVar

from hsm_pool.client import stubs
from hsm_pool.client.calls import Call, Kind
from hsm_pool.client.declarations import client_method, paged_method
from hsm_pool.client.messages import message, named_fields, request_id_or_new
from mhsm.certificates.v1 import certificates_pb2

T = TypeVar("T")

ARGUMENTS = {
    "enabled": "Whether the version is enabled. A new version is enabled by default.",
    "keep_order": "Whether to preserve the order of the certificate chain.",
    "name": "The certificate: ``vaults/VAULT/certificates/NAME``.",
}
"""Descriptions of the arguments that several methods share."""


def _call(method: str, request: Any, kind: Kind, parse: Callable[[Any], T]) -> Call[T]:
    return Call(stubs.certificate_service, method, request, kind, parse)


def _certificate(method: str, request: Any, kind: Kind = "mutation") -> Call[certificates_pb2.Certificate]:
    return _call(method, request, kind, lambda response: response.certificate)


def _policy(policy: Mapping[str, Any] | None) -> str:
    return "" if policy is None else json.dumps(policy)


@client_method
@named_fields
def create_certificate(
    name: str,
    policy: Mapping[str, Any] | None = None,
    *,
    enabled: bool | None = None,
    tags: Mapping[str, str] | None = None,
    keep_order: bool = False,
    request_id: str | None = None,
) -> Call[certificates_pb2.CreateCertificateResponse]:
    """Create a certificate, or a new version of it.

    Args:
        policy: A policy in Azure's JSON format. If it is None, the certificate's current policy is reused.
    """
    request = message(
        certificates_pb2.CreateCertificateRequest,
        name=name,
        policy_json=_policy(policy),
        enabled=enabled,
        tags=tags,
        keep_order=keep_order,
        request_id=request_id_or_new(request_id),
    )
    return _call("CreateCertificate", request, "mutation", lambda response: response)


@client_method
@named_fields
def import_certificate(
    name: str,
    value: bytes,
    password: str = "",
    *,
    policy: Mapping[str, Any] | None = None,
    enabled: bool | None = None,
    tags: Mapping[str, str] | None = None,
    keep_order: bool = False,
    request_id: str | None = None,
) -> Call[certificates_pb2.Certificate]:
    """Import a certificate with its private key.

    Args:
        value: The contents of a PFX or PEM file.
        password: The password of the PFX file or of the encrypted private key.
        policy: A policy in Azure's JSON format. Omitted fields are derived from the certificate.
    """
    request = message(
        certificates_pb2.ImportCertificateRequest,
        name=name,
        value=value,
        password=password,
        policy_json=_policy(policy),
        enabled=enabled,
        tags=tags,
        keep_order=keep_order,
        request_id=request_id_or_new(request_id),
    )
    return _certificate("ImportCertificate", request)


@client_method
@named_fields
def merge_certificate(
    name: str,
    certificates: Sequence[bytes],
    *,
    enabled: bool | None = None,
    tags: Mapping[str, str] | None = None,
    request_id: str | None = None,
) -> Call[certificates_pb2.Certificate]:
    """Merge an externally issued certificate and its chain into the pending certificate operation.

    Args:
        certificates: The certificate and its chain, each as PEM, DER or PKCS #7.
    """
    request = message(
        certificates_pb2.MergeCertificateRequest,
        name=name,
        certificates=certificates,
        enabled=enabled,
        tags=tags,
        request_id=request_id_or_new(request_id),
    )
    return _certificate("MergeCertificate", request)


@client_method
def get_certificate(name: str) -> Call[certificates_pb2.Certificate]:
    """Get a certificate version, by default the newest.

    To get its private key, read the secret that has the same name.
    """
    return _certificate("GetCertificate", message(certificates_pb2.GetCertificateRequest, name=name), "read")


@paged_method("certificates", certificates_pb2.Certificate)
def list_certificates(
    vault: str, include_pending: bool = False, page_size: int = 0, page_token: str = ""
) -> Call[certificates_pb2.ListCertificatesResponse]:
    """Yield the newest version of each certificate in a vault, sorted by name.

    Args:
        include_pending: Whether to include certificates that have not been issued yet.
    """
    request = message(
        certificates_pb2.ListCertificatesRequest,
        vault=vault,
        include_pending=include_pending,
        page_size=page_size,
        page_token=page_token,
    )
    return _call("ListCertificates", request, "read", lambda response: response)


@paged_method("certificates", certificates_pb2.Certificate)
def list_certificate_versions(
    name: str, page_size: int = 0, page_token: str = ""
) -> Call[certificates_pb2.ListCertificateVersionsResponse]:
    """Yield all versions of a certificate, oldest first."""
    request = message(
        certificates_pb2.ListCertificateVersionsRequest, name=name, page_size=page_size, page_token=page_token
    )
    return _call("ListCertificateVersions", request, "read", lambda response: response)


@client_method
@named_fields
def update_certificate(
    name: str,
    *,
    enabled: bool | None = None,
    tags: Mapping[str, str] | None = None,
    request_id: str | None = None,
) -> Call[certificates_pb2.Certificate]:
    """Enable or disable a certificate version, or replace its tags."""
    request = message(
        certificates_pb2.UpdateCertificateRequest,
        name=name,
        enabled=enabled,
        replace_tags=tags is not None,
        tags=tags or {},
        request_id=request_id_or_new(request_id),
    )
    return _certificate("UpdateCertificate", request)


@client_method
def get_certificate_policy(name: str) -> Call[dict[str, Any]]:
    """Get the policy that will be used to issue the certificate's next version."""
    request = message(certificates_pb2.GetCertificatePolicyRequest, name=name)
    return _call("GetCertificatePolicy", request, "read", lambda response: json.loads(response.policy_json))


@client_method
def update_certificate_policy(
    name: str, policy: Mapping[str, Any], request_id: str | None = None
) -> Call[dict[str, Any]]:
    """Update a certificate's policy; omitted fields are unchanged.

    Args:
        policy: The fields to change, in Azure's JSON format.
    """
    request = message(
        certificates_pb2.UpdateCertificatePolicyRequest,
        name=name,
        policy_json=_policy(policy),
        request_id=request_id_or_new(request_id),
    )
    return _call(
        "UpdateCertificatePolicy", request, "mutation", lambda response: json.loads(response.policy_json)
    )


@client_method
def get_certificate_operation(name: str) -> Call[certificates_pb2.CertificateOperation]:
    """Get the status of the certificate's most recent creation operation, including its CSR."""
    request = message(certificates_pb2.GetCertificateOperationRequest, name=name)
    return _call("GetCertificateOperation", request, "read", lambda response: response.operation)


@client_method
def cancel_certificate_operation(
    name: str, request_id: str | None = None
) -> Call[certificates_pb2.CertificateOperation]:
    """Cancel a pending certificate operation."""
    request = message(
        certificates_pb2.UpdateCertificateOperationRequest,
        name=name,
        cancellation_requested=True,
        request_id=request_id_or_new(request_id),
    )
    return _call("UpdateCertificateOperation", request, "mutation", lambda response: response.operation)


@client_method
def delete_certificate_operation(name: str, request_id: str | None = None) -> Call[None]:
    """Delete a certificate's creation operation."""
    request = message(
        certificates_pb2.DeleteCertificateOperationRequest,
        name=name,
        request_id=request_id_or_new(request_id),
    )
    return _call("DeleteCertificateOperation", request, "mutation", lambda _: None)


@client_method
def delete_certificate(name: str, request_id: str | None = None) -> Call[certificates_pb2.DeletedCertificate]:
    """Soft-delete a certificate with its key and its secret."""
    request = message(
        certificates_pb2.DeleteCertificateRequest, name=name, request_id=request_id_or_new(request_id)
    )
    return _call("DeleteCertificate", request, "mutation", lambda response: response.deleted_certificate)


@client_method
def get_deleted_certificate(name: str) -> Call[certificates_pb2.DeletedCertificate]:
    """Read a soft-deleted certificate."""
    request = message(certificates_pb2.GetDeletedCertificateRequest, name=name)
    return _call("GetDeletedCertificate", request, "read", lambda response: response.deleted_certificate)


@paged_method("deleted_certificates", certificates_pb2.DeletedCertificate)
def list_deleted_certificates(
    vault: str, page_size: int = 0, page_token: str = ""
) -> Call[certificates_pb2.ListDeletedCertificatesResponse]:
    """Yield the soft-deleted certificates in a vault, sorted by name."""
    request = message(
        certificates_pb2.ListDeletedCertificatesRequest,
        vault=vault,
        page_size=page_size,
        page_token=page_token,
    )
    return _call("ListDeletedCertificates", request, "read", lambda response: response)


@client_method
def recover_deleted_certificate(
    name: str, request_id: str | None = None
) -> Call[certificates_pb2.Certificate]:
    """Recover a soft-deleted certificate."""
    request = message(
        certificates_pb2.RecoverDeletedCertificateRequest, name=name, request_id=request_id_or_new(request_id)
    )
    return _certificate("RecoverDeletedCertificate", request)


@client_method
def purge_deleted_certificate(name: str, request_id: str | None = None) -> Call[None]:
    """Permanently delete a soft-deleted certificate."""
    request = message(
        certificates_pb2.PurgeDeletedCertificateRequest, name=name, request_id=request_id_or_new(request_id)
    )
    return _call("PurgeDeletedCertificate", request, "mutation", lambda _: None)


@client_method
def backup_certificate(name: str) -> Call[bytes]:
    """Return a backup of a certificate, its key and its secret, encrypted with a security domain key."""
    request = message(certificates_pb2.BackupCertificateRequest, name=name)
    return _call("BackupCertificate", request, "read", lambda response: response.backup)


@client_method
def restore_certificate(
    vault: str, backup: bytes, request_id: str | None = None
) -> Call[certificates_pb2.Certificate]:
    """Restore a certificate from a backup into ``vault``, where its name must not be in use.

    The backup may have been made in a different vault.

    Args:
        backup: The result of :meth:`backup_certificate`.
    """
    request = message(
        certificates_pb2.RestoreCertificateRequest,
        vault=vault,
        backup=backup,
        request_id=request_id_or_new(request_id),
    )
    return _certificate("RestoreCertificate", request)


@client_method
def get_certificate_contacts(vault: str) -> Call[list[certificates_pb2.Contact]]:
    """Get the vault's contacts for certificate expiry notifications."""
    request = message(certificates_pb2.GetContactsRequest, vault=vault)
    return _call("GetContacts", request, "read", lambda response: list(response.contacts))


@client_method
def set_certificate_contacts(
    vault: str, contacts: Sequence[certificates_pb2.Contact], request_id: str | None = None
) -> Call[list[certificates_pb2.Contact]]:
    """Replace all of a vault's certificate contacts.

    Args:
        contacts: The new contacts. An empty list deletes all contacts.
    """
    if not contacts:
        none = message(
            certificates_pb2.DeleteContactsRequest, vault=vault, request_id=request_id_or_new(request_id)
        )
        return _call("DeleteContacts", none, "mutation", lambda _: [])
    request = message(
        certificates_pb2.SetContactsRequest,
        vault=vault,
        contacts=contacts,
        request_id=request_id_or_new(request_id),
    )
    return _call("SetContacts", request, "mutation", lambda response: list(response.contacts))


@client_method
def list_certificate_issuers(vault: str) -> Call[list[certificates_pb2.Issuer]]:
    """Return a vault's certificate issuers, sorted by name."""
    request = message(certificates_pb2.ListIssuersRequest, vault=vault)
    return _call("ListIssuers", request, "read", lambda response: list(response.issuers))


@client_method
def get_certificate_issuer(name: str) -> Call[certificates_pb2.Issuer]:
    """Get a certificate issuer.

    Args:
        name: The issuer: ``vaults/VAULT/issuers/NAME``.
    """
    request = message(certificates_pb2.GetIssuerRequest, name=name)
    return _call("GetIssuer", request, "read", lambda response: response.issuer)


@client_method
@named_fields
def set_certificate_issuer(
    name: str,
    *,
    provider: str = "",
    account_id: str = "",
    organization_id: str = "",
    administrators: Sequence[certificates_pb2.IssuerAdministrator] = (),
    enabled: bool | None = None,
    request_id: str | None = None,
) -> Call[certificates_pb2.Issuer]:
    """Create or update a certificate issuer. Omitted fields are unchanged.

    Args:
        name: The issuer: ``vaults/VAULT/issuers/NAME``.
        provider: "Test", the default for a new issuer, selects the vault's built-in CA. Other providers are
            stored but never contacted.
        account_id: The account at the provider.
        organization_id: The organization at the provider.
        administrators: The organization's administrators.
        enabled: Whether the issuer can issue certificates. A new issuer is enabled by default.
    """
    issuer = message(
        certificates_pb2.Issuer,
        name=name,
        provider=provider,
        account_id=account_id,
        organization_id=organization_id,
        administrators=administrators,
        enabled=enabled,
    )
    request = message(
        certificates_pb2.SetIssuerRequest, issuer=issuer, request_id=request_id_or_new(request_id)
    )
    return _call("SetIssuer", request, "mutation", lambda response: response.issuer)


@client_method
def delete_certificate_issuer(name: str, request_id: str | None = None) -> Call[None]:
    """Delete a certificate issuer; the certificates that it issued are unaffected.

    Args:
        name: The issuer: ``vaults/VAULT/issuers/NAME``.
    """
    request = message(
        certificates_pb2.DeleteIssuerRequest, name=name, request_id=request_id_or_new(request_id)
    )
    return _call("DeleteIssuer", request, "mutation", lambda _: None)
