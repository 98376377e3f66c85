"""REST routes for the secrets in a vault.

Source: Azure Key Vault REST API, Secrets. A path without a version refers to the latest version.
"""

from __future__ import annotations

from collections.abc import Sequence
from typing import Final

from hsm_pool.errors import InvalidField
from hsm_pool.partition.api.rest import restrictions
from hsm_pool.partition.api.rest import secret_documents as documents
from hsm_pool.partition.api.rest.call import Response, RestCall, Route
from hsm_pool.partition.api.rest.object_routes import Document, ObjectRoutes
from hsm_pool.partition.core.certificates.certificate_policy import PEM, PKCS12
from hsm_pool.partition.core.commands import DeletedObjectReply, Reply, VersionReply
from hsm_pool.partition.core.objects.ids import ObjectKind
from hsm_pool.partition.services.registry import Services
from hsm_pool.partition.services.vaults import secrets

_SECRET: Final = "/secrets/<name>"  # noqa: S105
_VERSION: Final = f"{_SECRET}/<version>"


class SecretRoutes(ObjectRoutes):
    _kind = ObjectKind.SECRET

    def __init__(self, services: Services) -> None:
        super().__init__(services)
        self._secrets = services.secrets

    def routes(self) -> Sequence[Route]:
        return (
            *super().routes(),
            self._route("PUT", _SECRET, "SetSecret", self._set),
            *(self._route("GET", path, "GetSecret", self._get) for path in (_SECRET, _VERSION)),
            *(self._route("PATCH", path, "UpdateSecret", self._update) for path in (_SECRET, _VERSION)),
        )

    def _bundle(self, request: RestCall, reply: Reply) -> Document:
        assert isinstance(reply, VersionReply | DeletedObjectReply)
        return documents.bundle(request, reply)

    def _item(
        self, request: RestCall, found: VersionReply | DeletedObjectReply, *, with_version: bool
    ) -> Document:
        return documents.item(request, found, with_version=with_version)

    def _get(self, request: RestCall) -> Response:
        found, value = self._secrets.get(request.call, self._named(request))
        document = documents.bundle(request, found)
        requested = request.parameter("outContentType").lower()
        stored = found.version.secret.properties.content_type if found.managed else ""
        if requested and requested != stored:
            if (requested, stored) != (PEM, PKCS12):
                raise InvalidField(
                    f"The '{_format_name(stored)}' to '{_format_name(requested)}' transformation is "
                    "not supported. Only PFX to PEM transformation is supported.",
                    field="outContentType",
                )
            request.call.deadline.may_block()  # parsing a PFX takes about 10 ms
            value = secrets.as_pem(value)
            document["contentType"] = PEM
        return Response({"value": value.reveal().decode(), **document})

    def _set(self, request: RestCall) -> Response:
        body = request.fields(restrictions.SECRET)
        if body.value.get("value") is None:
            raise InvalidField("the 'value' field is missing", field="value")
        value = body.string("value")
        new = documents.new_version(self._named(request), body)

        def render(reply: Reply) -> Document:
            return {"value": value, **self._bundle(request, reply)}

        return Response(self._secrets.set(request.call, new, value.encode(), request.mutation(render)))

    def _update(self, request: RestCall) -> Response:
        attributes, change = documents.parse_update(request.fields(restrictions.SECRET))
        return Response(
            self._secrets.update(
                request.call, self._named(request), attributes, change, self._mutation(request)
            )
        )


def _format_name(content_type: str) -> str:
    return {PEM: "PEM", PKCS12: "PFX"}.get(content_type, "Unsupported")
