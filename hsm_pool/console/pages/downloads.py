"""Downloads of public keys and certificates. No download contains a private key or a secret's value."""

from __future__ import annotations

from typing import Final

from cryptography.hazmat.primitives import serialization
from starlette.responses import Response

from hsm_pool.cli.certificates import certificate_files
from hsm_pool.console.clients import APPLICATION
from hsm_pool.console.forms import Action
from hsm_pool.console.objects import CERTIFICATE, KEY
from hsm_pool.console.pages.browse import select_vault
from hsm_pool.console.visit import Page, Visit
from hsm_pool.errors import InvalidField

_PEM: Final = "application/x-pem-file"
_CERTIFICATE_TYPES: Final = {"pem": _PEM, "der": "application/pkix-cert"}


def _attachment(content: bytes, file_name: str, media_type: str) -> Response:
    headers = {"Content-Disposition": f'attachment; filename="{file_name}"'}
    return Response(content, headers=headers, media_type=media_type)


def _public_key(visit: Visit) -> Response:
    vault, name = select_vault(visit, KEY), visit.name("name")
    key = visit.pool(APPLICATION).get_key(KEY.resource(vault, name, visit.name("version", required=False)))
    if not key.public_key_der:
        raise InvalidField(f"{name} is a symmetric key and has no public key")
    pem = serialization.load_der_public_key(key.public_key_der).public_bytes(
        serialization.Encoding.PEM, serialization.PublicFormat.SubjectPublicKeyInfo
    )
    return _attachment(pem, f"{name}.pub.pem", _PEM)


def _certificate(visit: Visit) -> Response:
    vault, name = select_vault(visit, CERTIFICATE), visit.name("name")
    file_format = visit.parameter("format") or "pem"
    if file_format not in _CERTIFICATE_TYPES:
        raise InvalidField("format must be pem or der", field="format")
    resource = CERTIFICATE.resource(vault, name, visit.name("version", required=False))
    found = visit.pool(APPLICATION).get_certificate(resource)
    if not found.certificate_der:
        raise InvalidField(f"{name} is not issued yet")
    content = certificate_files.encode(found.certificate_der, list(found.chain_der), b"", file_format, "")
    return _attachment(content, f"{name}.{file_format}", _CERTIFICATE_TYPES[file_format])


PAGES: Final[dict[str, Page]] = {
    f"{kind.path(vault, '{name}')}/download": page
    for kind, vault, page in (
        (KEY, "", _public_key),
        (KEY, "{vault}", _public_key),
        (CERTIFICATE, "{vault}", _certificate),
    )
}
ACTIONS: Final[dict[str, Action]] = {}
