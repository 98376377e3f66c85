"""REST routes for the certificates in a vault.

Source: Azure Key Vault REST API, Certificates. A path without a version refers to the latest version.
"""

from __future__ import annotations

from collections.abc import Callable, Sequence
from typing import Final

from hsm_pool.errors import CertificateNotFound, InvalidField
from hsm_pool.partition.api.rest import certificate_documents as documents
from hsm_pool.partition.api.rest import restrictions
from hsm_pool.partition.api.rest.call import POLL_SOON, Response, RestCall, Route
from hsm_pool.partition.api.rest.object_routes import Document, ObjectRoutes
from hsm_pool.partition.core.certificates import certificate_issuers
from hsm_pool.partition.core.commands import (
    DeletedObjectReply,
    Reply,
    SetIssuer,
    UpdateVault,
    VaultReply,
    VersionReply,
)
from hsm_pool.partition.core.model import VaultRecord
from hsm_pool.partition.core.objects.ids import ObjectKind
from hsm_pool.partition.services.pipeline import values
from hsm_pool.partition.services.registry import Services

_CERTIFICATE: Final = "/certificates/<name>"
_PENDING: Final = f"{_CERTIFICATE}/pending"


class CertificateRoutes(ObjectRoutes):
    _kind = ObjectKind.CERTIFICATE

    def __init__(self, services: Services) -> None:
        super().__init__(services)
        self._certificates = services.certificates

    def routes(self) -> Sequence[Route]:
        versions = _CERTIFICATE, f"{_CERTIFICATE}/<version>"
        table: list[tuple[str, str, str, Callable[[RestCall], Response]]] = [
            ("PUT", "/certificates/contacts", "SetContacts", self._set_contacts),
            ("GET", "/certificates/contacts", "GetContacts", self._contacts),
            ("DELETE", "/certificates/contacts", "DeleteContacts", self._delete_contacts),
            ("GET", "/certificates/issuers", "ListIssuers", self._issuers),
            ("PUT", "/certificates/issuers/<name>", "SetIssuer", self._set_issuer),
            ("PATCH", "/certificates/issuers/<name>", "UpdateIssuer", self._update_issuer),
            ("GET", "/certificates/issuers/<name>", "GetIssuer", self._issuer),
            ("DELETE", "/certificates/issuers/<name>", "DeleteIssuer", self._delete_issuer),
            ("POST", f"{_CERTIFICATE}/create", "CreateCertificate", self._create),
            ("POST", f"{_CERTIFICATE}/import", "ImportCertificate", self._import),
            ("GET", f"{_CERTIFICATE}/policy", "GetCertificatePolicy", self._policy),
            ("PATCH", f"{_CERTIFICATE}/policy", "UpdateCertificatePolicy", self._update_policy),
            ("GET", _PENDING, "GetCertificateOperation", self._operation),
            ("PATCH", _PENDING, "UpdateCertificateOperation", self._cancel),
            ("DELETE", _PENDING, "DeleteCertificateOperation", self._delete_operation),
            ("POST", f"{_PENDING}/merge", "MergeCertificate", self._merge),
            *(("GET", path, "GetCertificate", self._get) for path in versions),
            *(("PATCH", path, "UpdateCertificate", self._update) for path in versions),
        ]
        return [*super().routes(), *(self._route(*row) for row in table)]

    def _bundle(self, request: RestCall, reply: Reply) -> Document:
        return documents.bundle(request, self._certificates.open_reply(reply))

    def _item(
        self, request: RestCall, found: VersionReply | DeletedObjectReply, *, with_version: bool
    ) -> Document | None:
        certificate = self._certificates.open_version(found)
        pending = not with_version and request.parameter("includePending").lower() == "true"
        if certificate.is_pending and not pending:
            return None
        is_deleted = isinstance(found, DeletedObjectReply)
        return documents.item(request, certificate, with_version=with_version, is_deleted=is_deleted)

    # -- reading -------------------------------------------------------------------------

    def _get(self, request: RestCall) -> Response:
        return Response(documents.bundle(request, self._certificates.get(request.call, self._named(request))))

    def _policy(self, request: RestCall) -> Response:
        return Response(documents.policy(request, self._certificates.get(request.call, self._named(request))))

    # -- creating ------------------------------------------------------------------------

    def _create(self, request: RestCall) -> Response:
        def render(reply: Reply) -> Document:
            # Say inProgress even if it is issued: Azure's clients read the certificate only after a poll.
            certificate = self._certificates.open_reply(reply)
            return documents.as_in_progress(documents.operation(request, certificate))

        options = documents.parse_request(request.fields(restrictions.CERTIFICATE))
        operation = self._certificates.create(
            request.call, self._named(request), options, request.mutation(render)
        )
        location = request.url(
            f"/certificates/{request.names['name']}/pending", request_id=operation["request_id"]
        )
        return Response(operation, 202, {"Location": location, **POLL_SOON})

    def _import(self, request: RestCall) -> Response:
        body = request.fields(restrictions.CERTIFICATE)
        value, password = body.string("value"), body.string("pwd")
        if not value:
            raise InvalidField(
                "the 'value' field is missing: it must contain the certificate to import", field="value"
            )
        mutation = self._mutation(request)
        options = documents.parse_request(body)
        document = self._certificates.import_certificate(
            request.call, self._named(request), value, password, options, mutation
        )
        return Response(document)

    def _merge(self, request: RestCall) -> Response:
        body = request.fields(restrictions.MERGE_CERTIFICATE)
        x5c = body.strings("x5c") or []
        if not x5c:
            raise InvalidField(
                "the 'x5c' field is missing: it must contain the certificate chain to merge", field="x5c"
            )
        merged = self._certificates.merge(
            request.call, self._named(request), x5c, documents.parse_request(body), self._mutation(request)
        )
        return Response(merged, 201, {"Location": str(merged["id"])})

    def _operation(self, request: RestCall) -> Response:
        certificate = self._certificates.operation(
            request.call, self._named(request), request.parameter("request_id")
        )
        document = documents.operation(request, certificate)
        return Response(document, 200, documents.POLL if document["status"] == "inProgress" else {})

    def _cancel(self, request: RestCall) -> Response:
        if not request.fields().flag("cancellation_requested"):
            raise InvalidField(
                "cancellation_requested must be true: cancelling is the only supported update",
                field="cancellation_requested",
            )
        mutation = request.mutation(self._operation_renderer(request))
        return Response(self._certificates.change_operation(request.call, self._named(request), mutation))

    def _delete_operation(self, request: RestCall) -> Response:
        mutation = request.mutation(self._operation_renderer(request))
        return Response(
            self._certificates.change_operation(request.call, self._named(request), mutation, forget=True)
        )

    # -- updating ------------------------------------------------------------------------

    def _update(self, request: RestCall) -> Response:
        certificate = self._named(request)
        change = documents.parse_update(request.fields(restrictions.CERTIFICATE))
        return Response(self._certificates.update(request.call, certificate, change, self._mutation(request)))

    def _update_policy(self, request: RestCall) -> Response:
        def render(reply: Reply) -> Document:
            return documents.policy(request, self._certificates.open_reply(reply))

        return Response(
            self._certificates.update_policy(
                request.call,
                self._named(request),
                request.fields(restrictions.CERTIFICATE_POLICY).value,
                request.mutation(render),
            )
        )

    # -- contacts and issuers ------------------------------------------------------------

    def _contacts(self, request: RestCall) -> Response:
        return Response(_contacts_document(request, self._certificates.vault(request.call)))

    def _set_contacts(self, request: RestCall) -> Response:
        given = certificate_issuers.given_contacts(request.fields())
        change = UpdateVault(request.call.vault, contacts=given)
        mutation = request.mutation(lambda _: documents.contacts(request, given))
        return Response(self._certificates.change_vault(request.call, change, mutation))

    def _delete_contacts(self, request: RestCall) -> Response:
        return self._delete_from_vault(
            request, UpdateVault(request.call.vault, contacts=""), _contacts_document
        )

    def _issuers(self, request: RestCall) -> Response:
        issuers = self._certificates.vault(request.call).issuers
        items = [documents.issuer_item(request, issuers[name]) for name in sorted(issuers)]
        return request.page("/certificates/issuers", items, "")

    def _issuer(self, request: RestCall) -> Response:
        return Response(_issuer_document(request, self._certificates.vault(request.call)))

    def _set_issuer(self, request: RestCall) -> Response:
        return self._store_issuer(request, values.object_name(request.names["name"], "name"), replace=True)

    def _update_issuer(self, request: RestCall) -> Response:
        return self._store_issuer(request, request.names["name"], replace=False)

    def _store_issuer(self, request: RestCall, name: str, *, replace: bool) -> Response:
        def render(reply: Reply) -> Document:
            assert isinstance(reply, VaultReply)
            assert reply.vault
            return documents.issuer(request, reply.vault, name)

        now_ms, vault = self._certificates.now_ms(), request.call.vault
        fields = request.fields(restrictions.ISSUER).value
        change = SetIssuer(now_ms, vault, name, fields, must_exist=not replace, replace=replace)
        return Response(self._certificates.change_vault(request.call, change, request.mutation(render)))

    def _delete_issuer(self, request: RestCall) -> Response:
        change = UpdateVault(request.call.vault, issuers={request.names["name"].lower(): ""})
        return self._delete_from_vault(request, change, _issuer_document)

    def _delete_from_vault(
        self, request: RestCall, change: UpdateVault, describe: Callable[[RestCall, VaultRecord], Document]
    ) -> Response:
        """Delete a vault's certificate contacts or one of its issuers, and return the deleted data."""
        deleted: Document = {}

        def prepare(vault: VaultRecord) -> UpdateVault:
            nonlocal deleted
            deleted = describe(request, vault)
            return change

        return Response(
            self._certificates.modify_vault(request.call, prepare, request.mutation(lambda _: deleted))
        )

    def _operation_renderer(self, request: RestCall) -> Callable[[Reply], Document]:
        return lambda reply: documents.operation(request, self._certificates.open_reply(reply))


def _contacts_document(request: RestCall, vault: VaultRecord) -> Document:
    if not vault.contacts:
        raise CertificateNotFound("Contacts not found", what="Contacts")
    return documents.contacts(request, vault.contacts)


def _issuer_document(request: RestCall, vault: VaultRecord) -> Document:
    name = request.names["name"]
    if name.lower() not in vault.issuers:
        raise CertificateNotFound("Issuer not found", what="CertificateIssuer")
    return documents.issuer(request, vault, name)
