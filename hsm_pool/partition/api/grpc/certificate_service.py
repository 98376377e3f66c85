"""gRPC adapter for :mod:`hsm_pool.partition.services.vaults.certificates`."""

from __future__ import annotations

import base64
import json
from collections.abc import Callable, Iterable, Mapping
from typing import Any, Final, TypeVar

from google.protobuf.message import Message

from hsm_pool import limits
from hsm_pool.common.json_fields import JsonFields
from hsm_pool.common.network.request_bounds import load_json
from hsm_pool.errors import CertificateNotFound, InvalidField
from hsm_pool.partition.api.grpc import convert
from hsm_pool.partition.api.grpc.contract_errors import contract_errors
from hsm_pool.partition.core.certificates import certificate_policy_fields
from hsm_pool.partition.core.certificates.certificate_issuers import VAULT_CA_PROVIDER, given_contacts
from hsm_pool.partition.core.commands import (
    DeletedObjectReply,
    Reply,
    SetIssuer,
    UpdateVault,
    VaultReply,
    VersionReply,
)
from hsm_pool.partition.core.objects.ids import ObjectKind
from hsm_pool.partition.services.admin.backups import Backups
from hsm_pool.partition.services.objects.objects import Objects
from hsm_pool.partition.services.pipeline import values
from hsm_pool.partition.services.pipeline.call import Call, ObjectReference
from hsm_pool.partition.services.pipeline.mutations import Request
from hsm_pool.partition.services.vaults.certificates import (
    CertificateOptions,
    Certificates,
    CertificateUpdate,
    CertificateVersion,
    FoundCertificate,
)
from hsm_pool.partition.services.vaults.vaults import checked_name
from mhsm.certificates.v1 import certificates_pb2 as pb
from security_domain import saved_json
from security_domain.errors import UnreadableFile

R = TypeVar("R", bound=Message)
_KIND: Final = ObjectKind.CERTIFICATE
_FIELD_LENGTH_MAX: Final = 80
"""Maximum number of characters of an unknown field's name that an error message includes."""
_STATES: Final = {
    "inProgress": pb.CertificateOperation.STATUS_IN_PROGRESS,
    "completed": pb.CertificateOperation.STATUS_COMPLETED,
    "cancelled": pb.CertificateOperation.STATUS_CANCELLED,
    "failed": pb.CertificateOperation.STATUS_FAILED,
}


@contract_errors
class CertificateService:
    def __init__(self, certificates: Certificates, objects: Objects, backups: Backups) -> None:
        self._certificates = certificates
        self._objects = objects
        self._backups = backups

    # -- creating ------------------------------------------------------------------------

    def CreateCertificate(
        self, request: pb.CreateCertificateRequest, call: Call
    ) -> pb.CreateCertificateResponse:
        def render(reply: Reply) -> pb.CreateCertificateResponse:
            certificate = self._certificates.open_reply(reply)
            return pb.CreateCertificateResponse(
                certificate=_message(certificate), operation=_operation(certificate)
            )

        options = _options(request, keep_order=request.keep_order, policy_json=request.policy_json)
        mutation = convert.mutation(call, request, pb.CreateCertificateResponse, render)
        return self._certificates.create(
            call, convert.select_new_version(call, request.name, _KIND), options, mutation
        )

    def ImportCertificate(
        self, request: pb.ImportCertificateRequest, call: Call
    ) -> pb.ImportCertificateResponse:
        data = values.bounded_bytes(request.value, limits.CERTIFICATE_BYTES_MAX, "certificate", "value")
        return self._certificates.import_certificate(
            call,
            convert.select_new_version(call, request.name, _KIND),
            base64.b64encode(data).decode(),
            request.password,
            _options(request, keep_order=request.keep_order, policy_json=request.policy_json),
            self._mutation(call, request, pb.ImportCertificateResponse),
        )

    def MergeCertificate(
        self, request: pb.MergeCertificateRequest, call: Call
    ) -> pb.MergeCertificateResponse:
        if not request.certificates:
            raise InvalidField(
                "certificates must contain at least one certificate to merge", field="certificates"
            )
        return self._certificates.merge(
            call,
            _unversioned(call, request.name),
            [base64.b64encode(item).decode() for item in request.certificates],
            _options(request),
            self._mutation(call, request, pb.MergeCertificateResponse),
        )

    def GetCertificateOperation(
        self, request: pb.GetCertificateOperationRequest, call: Call
    ) -> pb.GetCertificateOperationResponse:
        certificate = self._certificates.operation(call, _unversioned(call, request.name))
        return pb.GetCertificateOperationResponse(operation=_operation(certificate))

    def UpdateCertificateOperation(
        self, request: pb.UpdateCertificateOperationRequest, call: Call
    ) -> pb.UpdateCertificateOperationResponse:
        def render(reply: Reply) -> pb.UpdateCertificateOperationResponse:
            return pb.UpdateCertificateOperationResponse(
                operation=_operation(self._certificates.open_reply(reply))
            )

        if not request.cancellation_requested:
            raise InvalidField(
                "cancellation_requested must be true: cancelling is the only supported update",
                field="cancellation_requested",
            )
        mutation = convert.mutation(call, request, pb.UpdateCertificateOperationResponse, render)
        return self._certificates.change_operation(call, _unversioned(call, request.name), mutation)

    def DeleteCertificateOperation(
        self, request: pb.DeleteCertificateOperationRequest, call: Call
    ) -> pb.DeleteCertificateOperationResponse:
        mutation = convert.empty_mutation(call, request, pb.DeleteCertificateOperationResponse)
        return self._certificates.change_operation(
            call, _unversioned(call, request.name), mutation, forget=True
        )

    # -- reading -------------------------------------------------------------------------

    def GetCertificate(self, request: pb.GetCertificateRequest, call: Call) -> pb.GetCertificateResponse:
        certificate = self._certificates.get(call, convert.select_in_vault(call, request.name, _KIND))
        return pb.GetCertificateResponse(certificate=_message(certificate))

    def ListCertificates(
        self, request: pb.ListCertificatesRequest, call: Call
    ) -> pb.ListCertificatesResponse:
        call.vault = convert.vault_field(request.vault)
        after = convert.page_position(request.page_token)
        page = self._objects.list_objects(call, request.page_size, after, _KIND)
        return pb.ListCertificatesResponse(
            certificates=self._listed(page.items, include_pending=request.include_pending),
            next_page_token=convert.page_token(page.last),
        )

    def ListCertificateVersions(
        self, request: pb.ListCertificateVersionsRequest, call: Call
    ) -> pb.ListCertificateVersionsResponse:
        certificate, after = _unversioned(call, request.name), convert.page_position(request.page_token)
        page = self._objects.list_versions(call, certificate, request.page_size, after)
        return pb.ListCertificateVersionsResponse(
            certificates=self._listed(page.items), next_page_token=convert.page_token(page.last)
        )

    def _listed(
        self, replies: Iterable[VersionReply], *, include_pending: bool = False
    ) -> list[pb.Certificate]:
        versions = map(self._certificates.open_version, replies)
        return [_item(item) for item in versions if include_pending or not item.is_pending]

    def GetCertificatePolicy(
        self, request: pb.GetCertificatePolicyRequest, call: Call
    ) -> pb.GetCertificatePolicyResponse:
        certificate = self._certificates.get(call, _unversioned(call, request.name))
        return pb.GetCertificatePolicyResponse(policy_json=certificate.shared.policy)

    # -- updating ------------------------------------------------------------------------

    def UpdateCertificate(
        self, request: pb.UpdateCertificateRequest, call: Call
    ) -> pb.UpdateCertificateResponse:
        change = CertificateUpdate(
            enabled=request.enabled if request.HasField("enabled") else None,
            tags=convert.updated_tags(
                request.tags, replace_tags=request.replace_tags, kind=ObjectKind.CERTIFICATE
            ),
        )
        mutation = self._mutation(call, request, pb.UpdateCertificateResponse)
        return self._certificates.update(
            call, convert.select_in_vault(call, request.name, _KIND), change, mutation
        )

    def UpdateCertificatePolicy(
        self, request: pb.UpdateCertificatePolicyRequest, call: Call
    ) -> pb.UpdateCertificatePolicyResponse:
        def render(reply: Reply) -> pb.UpdateCertificatePolicyResponse:
            policy_json = self._certificates.open_reply(reply).shared.policy
            return pb.UpdateCertificatePolicyResponse(policy_json=policy_json)

        mutation = convert.mutation(call, request, pb.UpdateCertificatePolicyResponse, render)
        given = _policy(request.policy_json) or {}
        return self._certificates.update_policy(call, _unversioned(call, request.name), given, mutation)

    def DeleteCertificate(
        self, request: pb.DeleteCertificateRequest, call: Call
    ) -> pb.DeleteCertificateResponse:
        mutation = self._mutation(call, request, pb.DeleteCertificateResponse)
        return self._objects.delete(call, _unversioned(call, request.name), mutation)

    def GetDeletedCertificate(
        self, request: pb.GetDeletedCertificateRequest, call: Call
    ) -> pb.GetDeletedCertificateResponse:
        deleted = self._objects.get_deleted(call, _unversioned(call, request.name))
        return pb.GetDeletedCertificateResponse(deleted_certificate=self._deleted(deleted, _message))

    def ListDeletedCertificates(
        self, request: pb.ListDeletedCertificatesRequest, call: Call
    ) -> pb.ListDeletedCertificatesResponse:
        call.vault = convert.vault_field(request.vault)
        after = convert.page_position(request.page_token)
        page = self._objects.list_deleted(call, request.page_size, after, _KIND)
        return pb.ListDeletedCertificatesResponse(
            deleted_certificates=[self._deleted(item, _item) for item in page.items],
            next_page_token=convert.page_token(page.last),
        )

    def RecoverDeletedCertificate(
        self, request: pb.RecoverDeletedCertificateRequest, call: Call
    ) -> pb.RecoverDeletedCertificateResponse:
        mutation = self._mutation(call, request, pb.RecoverDeletedCertificateResponse)
        return self._objects.recover(call, _unversioned(call, request.name), mutation)

    def PurgeDeletedCertificate(
        self, request: pb.PurgeDeletedCertificateRequest, call: Call
    ) -> pb.PurgeDeletedCertificateResponse:
        mutation = convert.empty_mutation(call, request, pb.PurgeDeletedCertificateResponse)
        return self._objects.purge(call, _unversioned(call, request.name), mutation)

    def BackupCertificate(
        self, request: pb.BackupCertificateRequest, call: Call
    ) -> pb.BackupCertificateResponse:
        backup = self._backups.backup_object(call, _unversioned(call, request.name))
        return pb.BackupCertificateResponse(backup=backup)

    def RestoreCertificate(
        self, request: pb.RestoreCertificateRequest, call: Call
    ) -> pb.RestoreCertificateResponse:
        call.vault = convert.vault_field(request.vault)
        mutation = self._mutation(call, request, pb.RestoreCertificateResponse)
        return self._objects.restore(call, request.backup, mutation, _KIND)

    # -- contacts and issuers ------------------------------------------------------------

    def GetContacts(self, request: pb.GetContactsRequest, call: Call) -> pb.GetContactsResponse:
        call.vault = convert.vault_field(request.vault)
        contacts = json.loads(self._certificates.vault(call).contacts or "[]")
        return pb.GetContactsResponse(contacts=[pb.Contact(**item) for item in contacts])

    def SetContacts(self, request: pb.SetContactsRequest, call: Call) -> pb.SetContactsResponse:
        call.vault = convert.vault_field(request.vault)
        given = [{"email": item.email, "name": item.name, "phone": item.phone} for item in request.contacts]
        change = UpdateVault(
            call.vault, contacts=given_contacts(JsonFields({"contacts": given})) if given else ""
        )
        mutation = convert.mutation(
            call, request, pb.SetContactsResponse, lambda _: pb.SetContactsResponse(contacts=request.contacts)
        )
        return self._certificates.change_vault(call, change, mutation)

    def DeleteContacts(self, request: pb.DeleteContactsRequest, call: Call) -> pb.DeleteContactsResponse:
        call.vault = convert.vault_field(request.vault)
        change = UpdateVault(call.vault, contacts="")
        mutation = convert.empty_mutation(call, request, pb.DeleteContactsResponse)
        return self._certificates.change_vault(call, change, mutation)

    def ListIssuers(self, request: pb.ListIssuersRequest, call: Call) -> pb.ListIssuersResponse:
        call.vault = convert.vault_field(request.vault)
        issuers = self._certificates.vault(call).issuers
        return pb.ListIssuersResponse(
            issuers=[_issuer(call.vault, issuers[name]) for name in sorted(issuers)]
        )

    def GetIssuer(self, request: pb.GetIssuerRequest, call: Call) -> pb.GetIssuerResponse:
        name = _issuer_name(call, request.name)
        issuer = self._certificates.vault(call).issuers.get(name.lower())
        if issuer is None:
            raise CertificateNotFound(f"issuer {name} was not found", what="CertificateIssuer")
        return pb.GetIssuerResponse(issuer=_issuer(call.vault, issuer))

    def SetIssuer(self, request: pb.SetIssuerRequest, call: Call) -> pb.SetIssuerResponse:
        return self._set_issuer(request, call, pb.SetIssuerResponse)

    def UpdateIssuer(self, request: pb.UpdateIssuerRequest, call: Call) -> pb.UpdateIssuerResponse:
        return self._set_issuer(request, call, pb.UpdateIssuerResponse)

    def _set_issuer(
        self, request: pb.SetIssuerRequest | pb.UpdateIssuerRequest, call: Call, response: type[R]
    ) -> R:
        given, name = request.issuer, _issuer_name(call, request.issuer.name)

        def render(reply: Reply) -> R:
            assert isinstance(reply, VaultReply)
            assert reply.vault
            return response(issuer=_issuer(reply.vault.name, reply.vault.issuers[name.lower()]))

        administrators = [
            {field.name: getattr(item, field.name) for field in item.DESCRIPTOR.fields}
            for item in given.administrators
        ]
        fields = {
            "provider": given.provider,
            "credentials": {"account_id": given.account_id} if given.account_id else None,
            "attributes": {"enabled": given.enabled if given.HasField("enabled") else None},
            "org_details": {"id": given.organization_id, "admin_details": administrators or None},
        }
        now_ms = self._certificates.now_ms()
        change = SetIssuer(now_ms, call.vault, name, fields, default_provider=VAULT_CA_PROVIDER)
        return self._certificates.change_vault(
            call, change, convert.mutation(call, request, response, render)
        )

    def DeleteIssuer(self, request: pb.DeleteIssuerRequest, call: Call) -> pb.DeleteIssuerResponse:
        name = _issuer_name(call, request.name)
        change = UpdateVault(call.vault, issuers={name.lower(): ""})
        return self._certificates.change_vault(
            call, change, convert.empty_mutation(call, request, pb.DeleteIssuerResponse)
        )

    # -- shared --------------------------------------------------------------------------

    def _mutation(self, call: Call, request: Message, response: type[R]) -> Request[R]:
        def render(reply: Reply) -> R:
            if isinstance(reply, DeletedObjectReply):
                return response(deleted_certificate=self._deleted(reply, _message))
            return response(certificate=_message(self._certificates.open_reply(reply)))

        return convert.mutation(call, request, response, render)

    def _deleted(
        self, reply: DeletedObjectReply, render: Callable[[FoundCertificate], pb.Certificate]
    ) -> pb.DeletedCertificate:
        return pb.DeletedCertificate(
            certificate=render(self._certificates.open_reply(reply)),
            deleted_time=convert.timestamp(reply.record.deleted_time_ms),
            scheduled_purge_time=convert.timestamp(reply.record.scheduled_purge_time_ms),
        )


def _unversioned(call: Call, name: str) -> ObjectReference:
    """Parse a certificate name that must not include a version, and add it to the audit record."""
    return convert.select_in_vault(call, name, _KIND, version_allowed=False)


def _issuer_name(call: Call, name: str) -> str:
    """Parse ``name`` as ``vaults/{vault}/issuers/{issuer}``, and return the issuer name.

    The vault's name is stored in ``call.vault``.
    """
    parts = name.split("/")
    if len(parts) != 4 or (parts[0], parts[2]) != ("vaults", "issuers"):
        raise InvalidField("name must have the form vaults/{vault}/issuers/{issuer}", field="name")
    call.vault = checked_name(parts[1])
    return values.object_name(parts[3], "name")


def _policy(policy_json: str) -> Mapping[str, Any] | None:
    """Parse ``policy_json``, or return None if it is empty. Its field values are validated later."""
    if not policy_json:
        return None
    try:
        document = load_json(policy_json.encode(), saved_json.load, "policy_json")
    except UnreadableFile as error:
        raise InvalidField(f"policy_json must be valid JSON: {error}", field="policy_json") from None
    if not isinstance(document, dict):
        raise InvalidField("policy_json must be a JSON object", field="policy_json")
    if unknown := next(certificate_policy_fields.unknown_fields(document), None):
        field = f"policy.{json.dumps(unknown[:_FIELD_LENGTH_MAX])[1:-1]}"
        raise InvalidField(f"{field} is not a field of a certificate policy", field=field)
    return document


def _options(
    request: pb.CreateCertificateRequest | pb.ImportCertificateRequest | pb.MergeCertificateRequest,
    *,
    policy_json: str = "",
    keep_order: bool = False,
) -> CertificateOptions:
    return CertificateOptions(
        policy=_policy(policy_json),
        enabled=request.enabled if request.HasField("enabled") else None,
        tags=values.tags(request.tags, ObjectKind.CERTIFICATE),
        keep_order=keep_order,
    )


def _message(found: FoundCertificate) -> pb.Certificate:
    message = _item(found)
    message.policy_json = found.shared.policy
    if found.chain:
        message.certificate_der = found.leaf
        message.chain_der.extend(found.chain)
    return message


def _item(found: CertificateVersion) -> pb.Certificate:
    """Build the summary message that represents a certificate version in list responses."""
    version = found.version
    attributes = pb.CertificateAttributes(
        enabled=version.enabled,
        created=convert.timestamp(version.created_ms),
        updated=convert.timestamp(version.updated_ms),
        recoverable_days=found.retention.recoverable_days,
    )
    message = pb.Certificate(
        name=f"{_path(found)}/versions/{version.version_id}",
        attributes=attributes,
        tags=version.tags,
        keep_order=version.certificate.keep_order,
    )
    if found.chain:
        message.subject = found.subject
        message.thumbprint = base64.urlsafe_b64decode(f"{found.thumbprint}=")
        message.attributes.not_before.CopyFrom(convert.timestamp(version.not_before_ms))
        message.attributes.expires.CopyFrom(convert.timestamp(version.expires_ms))
    return message


def _operation(found: FoundCertificate) -> pb.CertificateOperation:
    pending = found.shared.pending
    assert pending is not None
    return pb.CertificateOperation(
        name=_path(found),
        status=_STATES[pending.status],
        signing_request_der=found.request,
        issuer=json.loads(found.shared.policy)["issuer"]["name"],
        error=pending.error,
    )


def _path(found: CertificateVersion) -> str:
    object_id = found.version.object_id
    return f"vaults/{object_id.vault}/certificates/{object_id.name}"


def _issuer(vault: str, stored: str) -> pb.Issuer:
    issuer = json.loads(stored)
    organization, attributes = issuer.get("org_details", {}), issuer["attributes"]
    return pb.Issuer(
        name=f"vaults/{vault}/issuers/{issuer['name']}",
        provider=issuer["provider"],
        account_id=issuer.get("credentials", {}).get("account_id", ""),
        organization_id=organization.get("id", ""),
        administrators=[pb.IssuerAdministrator(**item) for item in organization.get("admin_details", ())],
        enabled=attributes["enabled"],
        created=convert.timestamp(attributes["created"] * 1000),
        updated=convert.timestamp(attributes["updated"] * 1000),
    )
