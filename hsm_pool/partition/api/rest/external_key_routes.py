"""REST routes for the connection to an external key manager (EKM).

Source: Azure Key Vault REST API, EkmConnection, EkmProxyClientCertificateInfo, EkmProxyInfo.
"""

from __future__ import annotations

import base64
from collections.abc import Sequence
from typing import Any, Final

from hsm_pool.common.json_fields import JsonFields
from hsm_pool.errors import InvalidField
from hsm_pool.partition.api.rest import restrictions
from hsm_pool.partition.api.rest.call import Response, RestCall, Route
from hsm_pool.partition.core.model import ExternalKeyManagerRecord
from hsm_pool.partition.services.keys.external.external_keys import Connection
from hsm_pool.partition.services.registry import Services
from security_domain.encoding import decode_lenient

_SERVICE: Final = "/mhsm.external_keys.v1.ExternalKeyManagerService/"
_PUBLIC: Final = "Public"
_PRIVATE: Final = "PrivateEndpoint"


class ExternalKeyRoutes:
    def __init__(self, services: Services) -> None:
        self._external_keys = services.external_keys

    def routes(self) -> Sequence[Route]:
        return (
            Route("GET", "/ekm", _SERVICE + "GetEkmConnection", self._get),
            Route("POST", "/ekm/create", _SERVICE + "CreateEkmConnection", self._create),
            Route("PATCH", "/ekm", _SERVICE + "UpdateEkmConnection", self._update),
            Route("DELETE", "/ekm", _SERVICE + "DeleteEkmConnection", self._delete),
            Route("GET", "/ekm/certificate", _SERVICE + "GetEkmCertificate", self._certificate),
            Route("POST", "/ekm/check", _SERVICE + "CheckEkmConnection", self._check),
        )

    def _get(self, request: RestCall) -> Response:
        return Response(_document(self._external_keys.connection(request.call)))

    def _create(self, request: RestCall) -> Response:
        connection = _connection(request.fields(restrictions.EKM_CONNECTION))
        return Response(_document(self._external_keys.connect(request.call, connection)))

    def _update(self, request: RestCall) -> Response:
        """Change only the fields in the request body. An empty string clears an optional field."""
        given = request.fields(restrictions.EKM_CONNECTION)
        _connection(given)  # a malformed request is rejected before any state is read

        def merge(stored: ExternalKeyManagerRecord) -> Connection:
            return _connection(JsonFields({**_document(stored), **given.value}))

        return Response(_document(self._external_keys.update_connection(request.call, merge)))

    def _delete(self, request: RestCall) -> Response:
        return Response(_document(self._external_keys.disconnect(request.call)))

    def _certificate(self, request: RestCall) -> Response:
        certificate = self._external_keys.client_certificate(request.call)
        ca_certificates = list(map(_base64, certificate.ca_certificates))
        return Response(
            {"ca_certificates": ca_certificates, "subject_common_name": certificate.subject_common_name}
        )

    def _check(self, request: RestCall) -> Response:
        return Response(self._external_keys.check(request.call))


def _connection(body: JsonFields) -> Connection:
    mode = body.string("connectivity_mode")
    if mode not in {"", _PUBLIC, _PRIVATE}:
        raise InvalidField(f"connectivity_mode must be {_PUBLIC} or {_PRIVATE}", field="connectivity_mode")
    certificates = body.strings("server_ca_certificates") or []
    return Connection(
        body.string("host"),
        [_decode_certificate(text) for text in certificates],
        body.string("path_prefix"),
        body.string("server_subject_common_name"),
        mode == _PRIVATE,
    )


def _document(record: ExternalKeyManagerRecord) -> dict[str, Any]:
    optional = {
        "path_prefix": record.path_prefix,
        "server_subject_common_name": record.server_subject_common_name,
    }
    return {
        "host": record.host,
        "server_ca_certificates": list(map(_base64, record.server_ca_certificates)),
        "connectivity_mode": _PRIVATE if record.private_endpoint else _PUBLIC,
        **{name: text for name, text in optional.items() if text},
    }


def _base64(data: bytes) -> str:
    """Encode a certificate in standard base64, which Azure's external key manager API uses, not base64url."""
    return base64.b64encode(data).decode()


def _decode_certificate(text: str) -> bytes:
    try:
        return decode_lenient(text)
    except ValueError:
        raise InvalidField(
            "each item of server_ca_certificates must be a base64-encoded DER certificate",
            field="server_ca_certificates",
        ) from None
