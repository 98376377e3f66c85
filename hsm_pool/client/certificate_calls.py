"""Builds CertificateService calls. A certificate is named vaults/{vault}/certificates/{certificate}."""

from __future__ import annotations

import json
from collections.abc import Callable, Mapping, Sequence
from typing import Any, TypeVar

from hsm_pool.client import stubs
from hsm_pool.client.calls import Call, Kind
from hsm_pool.client.messages import message, named_fields, request_id_or_new
from mhsm.certificates.v1 import certificates_pb2

T = TypeVar("T")


def _call(method: str, request: Any, kind: Kind, parse: Callable[[Any], T]) -> Call[T]:
    return Call(stubs.certificate_service, method, request, kind, parse)


def _certificate(method: str, request: Any, kind: Kind = "mutation") -> Call[certificates_pb2.Certificate]:
    return _call(method, request, kind, lambda response: response.certificate)


def _policy(policy: Mapping[str, Any] | None) -> str:
    return "" if policy is None else json.dumps(policy)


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
    """Build a CreateCertificate call.

    ``policy`` is in Azure's JSON format. If it is None, the certificate's current policy is reused.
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
    """Build an ImportCertificate call. ``value`` is a PFX file, or PEM that includes the private key."""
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


@named_fields
def merge_certificate(
    name: str,
    certificates: Sequence[bytes],
    *,
    enabled: bool | None = None,
    tags: Mapping[str, str] | None = None,
    request_id: str | None = None,
) -> Call[certificates_pb2.Certificate]:
    """Build a MergeCertificate call; each certificate is PEM, DER or PKCS #7."""
    request = message(
        certificates_pb2.MergeCertificateRequest,
        name=name,
        certificates=certificates,
        enabled=enabled,
        tags=tags,
        request_id=request_id_or_new(request_id),
    )
    return _certificate("MergeCertificate", request)


def get_certificate(name: str) -> Call[certificates_pb2.Certificate]:
    return _certificate("GetCertificate", message(certificates_pb2.GetCertificateRequest, name=name), "read")


def list_certificates(
    vault: str, include_pending: bool, page_size: int, page_token: str
) -> Call[certificates_pb2.ListCertificatesResponse]:
    request = message(
        certificates_pb2.ListCertificatesRequest,
        vault=vault,
        include_pending=include_pending,
        page_size=page_size,
        page_token=page_token,
    )
    return _call("ListCertificates", request, "read", lambda response: response)


def list_certificate_versions(
    name: str, page_size: int, page_token: str
) -> Call[certificates_pb2.ListCertificateVersionsResponse]:
    request = message(
        certificates_pb2.ListCertificateVersionsRequest, name=name, page_size=page_size, page_token=page_token
    )
    return _call("ListCertificateVersions", request, "read", lambda response: response)


@named_fields
def update_certificate(
    name: str,
    *,
    enabled: bool | None = None,
    tags: Mapping[str, str] | None = None,
    request_id: str | None = None,
) -> Call[certificates_pb2.Certificate]:
    """Build an UpdateCertificate call; fields that are None are unchanged."""
    request = message(
        certificates_pb2.UpdateCertificateRequest,
        name=name,
        enabled=enabled,
        replace_tags=tags is not None,
        tags=tags or {},
        request_id=request_id_or_new(request_id),
    )
    return _certificate("UpdateCertificate", request)


def get_certificate_policy(name: str) -> Call[dict[str, Any]]:
    request = message(certificates_pb2.GetCertificatePolicyRequest, name=name)
    return _call("GetCertificatePolicy", request, "read", lambda response: json.loads(response.policy_json))


def update_certificate_policy(
    name: str, policy: Mapping[str, Any], request_id: str | None = None
) -> Call[dict[str, Any]]:
    """Build an UpdateCertificatePolicy call; omitted policy fields are unchanged."""
    request = message(
        certificates_pb2.UpdateCertificatePolicyRequest,
        name=name,
        policy_json=_policy(policy),
        request_id=request_id_or_new(request_id),
    )
    return _call(
        "UpdateCertificatePolicy", request, "mutation", lambda response: json.loads(response.policy_json)
    )


def get_certificate_operation(name: str) -> Call[certificates_pb2.CertificateOperation]:
    request = message(certificates_pb2.GetCertificateOperationRequest, name=name)
    return _call("GetCertificateOperation", request, "read", lambda response: response.operation)


def cancel_certificate_operation(
    name: str, request_id: str | None = None
) -> Call[certificates_pb2.CertificateOperation]:
    request = message(
        certificates_pb2.UpdateCertificateOperationRequest,
        name=name,
        cancellation_requested=True,
        request_id=request_id_or_new(request_id),
    )
    return _call("UpdateCertificateOperation", request, "mutation", lambda response: response.operation)


def delete_certificate_operation(name: str, request_id: str | None = None) -> Call[None]:
    request = message(
        certificates_pb2.DeleteCertificateOperationRequest,
        name=name,
        request_id=request_id_or_new(request_id),
    )
    return _call("DeleteCertificateOperation", request, "mutation", lambda _: None)


def delete_certificate(name: str, request_id: str | None = None) -> Call[certificates_pb2.DeletedCertificate]:
    request = message(
        certificates_pb2.DeleteCertificateRequest, name=name, request_id=request_id_or_new(request_id)
    )
    return _call("DeleteCertificate", request, "mutation", lambda response: response.deleted_certificate)


def get_deleted_certificate(name: str) -> Call[certificates_pb2.DeletedCertificate]:
    request = message(certificates_pb2.GetDeletedCertificateRequest, name=name)
    return _call("GetDeletedCertificate", request, "read", lambda response: response.deleted_certificate)


def list_deleted_certificates(
    vault: str, page_size: int, page_token: str
) -> Call[certificates_pb2.ListDeletedCertificatesResponse]:
    request = message(
        certificates_pb2.ListDeletedCertificatesRequest,
        vault=vault,
        page_size=page_size,
        page_token=page_token,
    )
    return _call("ListDeletedCertificates", request, "read", lambda response: response)


def recover_deleted_certificate(
    name: str, request_id: str | None = None
) -> Call[certificates_pb2.Certificate]:
    request = message(
        certificates_pb2.RecoverDeletedCertificateRequest, name=name, request_id=request_id_or_new(request_id)
    )
    return _certificate("RecoverDeletedCertificate", request)


def purge_deleted_certificate(name: str, request_id: str | None = None) -> Call[None]:
    request = message(
        certificates_pb2.PurgeDeletedCertificateRequest, name=name, request_id=request_id_or_new(request_id)
    )
    return _call("PurgeDeletedCertificate", request, "mutation", lambda _: None)


def backup_certificate(name: str) -> Call[bytes]:
    request = message(certificates_pb2.BackupCertificateRequest, name=name)
    return _call("BackupCertificate", request, "read", lambda response: response.backup)


def restore_certificate(
    vault: str, backup: bytes, request_id: str | None = None
) -> Call[certificates_pb2.Certificate]:
    request = message(
        certificates_pb2.RestoreCertificateRequest,
        vault=vault,
        backup=backup,
        request_id=request_id_or_new(request_id),
    )
    return _certificate("RestoreCertificate", request)


def get_certificate_contacts(vault: str) -> Call[list[certificates_pb2.Contact]]:
    request = message(certificates_pb2.GetContactsRequest, vault=vault)
    return _call("GetContacts", request, "read", lambda response: list(response.contacts))


def set_certificate_contacts(
    vault: str, contacts: Sequence[certificates_pb2.Contact], request_id: str | None = None
) -> Call[list[certificates_pb2.Contact]]:
    """Build a SetContacts call, or a DeleteContacts call if the list is empty."""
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


def list_certificate_issuers(vault: str) -> Call[list[certificates_pb2.Issuer]]:
    request = message(certificates_pb2.ListIssuersRequest, vault=vault)
    return _call("ListIssuers", request, "read", lambda response: list(response.issuers))


def get_certificate_issuer(name: str) -> Call[certificates_pb2.Issuer]:
    request = message(certificates_pb2.GetIssuerRequest, name=name)
    return _call("GetIssuer", request, "read", lambda response: response.issuer)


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
    """Build a SetIssuer call; omitted fields are unchanged."""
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


def delete_certificate_issuer(name: str, request_id: str | None = None) -> Call[None]:
    request = message(
        certificates_pb2.DeleteIssuerRequest, name=name, request_id=request_id_or_new(request_id)
    )
    return _call("DeleteIssuer", request, "mutation", lambda _: None)
